//! Secure Boot: its state, and what the firmware would say to a UKI. The lists are those of the UEFI specification
//! ("Signature Database"), and the digest is that of Authenticode.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use anyhow::{Context as _, Result, anyhow};
use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::BASE64_MIME;
use muster_files::PRIVATE_MODE;

use crate::paths::RUN;
use crate::run::{run, write_file};

const GLOBAL: &str = "8be4df61-93ca-11d2-aa0d-00e098032b8c";
const DATABASES: &str = "d719b2cb-3d3a-4596-a3bc-dad00e67656f";

/// The types of lists, as they are stored.
const CERTIFICATES: [u8; 16] = *b"\xa1\x59\xc0\xa5\xe4\x94\xa7\x4a\x87\xb5\xab\x15\x5c\x2b\xf0\x72";
const DIGESTS: [u8; 16] = *b"\x26\x16\xc4\xc1\x4c\x50\x92\x40\xac\xa9\x41\xf9\x36\x93\x43\x28";

/// Bytes of a list's header, and of the owner before each entry.
const LIST_HEADER: usize = 28;
const OWNER: usize = 16;

/// Returns a variable without its attributes; nothing if it is missing.
fn variable(name: &str, vendor: &str) -> Vec<u8> {
    let bytes = fs::read(format!("/sys/firmware/efi/efivars/{name}-{vendor}")).unwrap_or_default();
    bytes.get(4..).unwrap_or_default().to_vec()
}

/// Returns true if the firmware enforces signatures.
pub fn is_enabled() -> bool {
    static ENABLED: LazyLock<bool> = LazyLock::new(|| variable("SecureBoot", GLOBAL) == [1]);
    *ENABLED
}

fn number_at(bytes: &[u8], at: usize) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?)).ok()
}

/// Returns the entries of one type in a database. `None` if that is damaged.
fn entries(mut database: &[u8], kind: [u8; 16]) -> Option<Vec<&[u8]>> {
    let mut found = Vec::new();
    while !database.is_empty() {
        let (list, rest) = database.split_at_checked(number_at(database, 16)?)?;
        let all = list.get(LIST_HEADER + number_at(list, 20)?..)?;
        let size = number_at(list, 24).filter(|size| *size > OWNER)?;
        if list.starts_with(&kind) {
            found.extend(all.chunks_exact(size).map(|entry| &entry[OWNER..]));
        }
        database = rest;
    }
    Some(found)
}

/// Returns the digest of a PE32+ file whose sections have no gaps: all but its checksum and its signatures.
fn digest(file: &[u8]) -> Option<Vec<u8>> {
    let optional_header = number_at(file, 0x3C)? + 24;
    let (checksum, directory) = (optional_header + 64, optional_header + 144);
    let end = number_at(file, directory).map(|at| if at == 0 { file.len() } else { at })?;
    let mut context = Context::new(&SHA256);
    for range in [0..checksum, checksum + 4..directory, directory + 8..end] {
        context.update(file.get(range)?);
    }
    Some(context.finish().as_ref().to_vec())
}

/// Returns the reason why a firmware with these databases refuses a file. Pure, apart from `has_signed`.
fn refusal(
    file: &[u8],
    [db, dbx]: [&[u8]; 2],
    has_signed: impl Fn(&[u8]) -> bool,
) -> Option<&'static str> {
    let digest = digest(file).unwrap_or_default();
    let is_in = |database| {
        let of = |kind| entries(database, kind).unwrap_or_default();
        of(DIGESTS).contains(&&digest[..]) || of(CERTIFICATES).into_iter().any(&has_signed)
    };
    if is_in(dbx) {
        Some("its dbx revokes it; build another")
    } else if is_in(db) {
        None
    } else {
        Some("no key in its db has signed it; build it with --secure-boot and this machine's keys")
    }
}

/// Refuses a UKI that the firmware would not start.
pub fn check_uki(path: &Path) -> Result<()> {
    if !is_enabled() {
        return Ok(());
    }
    let file = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let has_signed = |der: &[u8]| {
        // Two checks may run at once.
        let name = format!("{RUN}/{}.crt", muster_boot::Digest::of(der));
        let text = BASE64_MIME.encode(der);
        let pem = format!("-----BEGIN CERTIFICATE-----\n{text}-----END CERTIFICATE-----\n");
        let written = write_file(&name, pem, PRIVATE_MODE);
        written.and_then(|()| run("sbverify", &["--cert", &name, &path.to_string_lossy()])).is_ok()
    };
    let [db, dbx] = ["db", "dbx"].map(|name| variable(name, DATABASES));
    let why = refusal(&file, [&db, &dbx], has_signed);
    why.map_or(Ok(()), |why| Err(anyhow!("the firmware would refuse the image: {why}")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn list(kind: [u8; 16], entry: &[u8]) -> Vec<u8> {
        let sizes = [LIST_HEADER + OWNER + entry.len(), 0, OWNER + entry.len()];
        let sizes = sizes.map(|size| u32::try_from(size).unwrap().to_le_bytes()).concat();
        [&kind[..], &sizes, &[0; OWNER], entry].concat()
    }

    #[test]
    fn the_db_admits_and_the_dbx_overrules_it() {
        let file = vec![0; 512];
        let by_digest = list(DIGESTS, &digest(&file).unwrap());
        let other = list(CERTIFICATES, b"other");
        let by_key = [other.clone(), list(CERTIFICATES, b"owner")].concat();
        let verdict = |db: &[u8], dbx: &[u8]| refusal(&file, [db, dbx], |der| der == b"owner");
        assert_eq!(verdict(&by_key, &other), None);
        assert_eq!(verdict(&by_digest, &[]), None);
        assert!(verdict(&other, &[]).unwrap().contains("no key"));
        assert!(verdict(&by_key, &by_digest).unwrap().contains("revokes"));
        assert!(verdict(&by_digest, &by_key).unwrap().contains("revokes"));
    }

    proptest! {
        #[test]
        fn damaged_lists_and_files_end_in_a_refusal(
            bytes in prop::collection::vec(prop_oneof![4 => Just(0), 1 => any::<u8>()], 0..400),
        ) {
            let database = [&CERTIFICATES[..], &bytes].concat();
            prop_assert!(refusal(&bytes, [&database, &database], |_| false).is_some());
        }
    }
}
