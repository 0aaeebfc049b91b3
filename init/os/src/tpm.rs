//! The TPM: the phase in which it unseals, and a key that identifies the machine. The commands and their structures are
//! those of the TPM 2.0 Library specification, parts 2 and 3.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::sync::LazyLock;

use anyhow::{Context as _, Result, anyhow};
use aws_lc_rs::digest::{SHA256, digest};

use crate::image::is_signed;
use crate::run::copy;
use crate::run::read_text;

pub(crate) const DEVICE: &str = "/dev/tpmrm0";

const CREATE_PRIMARY: u32 = 0x131;
const SIGN: u32 = 0x15D;
const PCR_EXTEND: u32 = 0x182;

/// The PCR with the UKI and the phases of its boot.
const IMAGE_PCR: [u8; 4] = [0, 0, 0, 11];

/// The start of a list with one digest, for the only bank that has a signed policy.
const ONE_SHA256: [u8; 6] = [0, 0, 0, 1, 0, 0x0B];

/// The hierarchy whose keys stay the same when the TPM is cleared.
const ENDORSEMENT: [u8; 4] = [0x40, 0, 0, 0x0B];

/// An authorization area with the empty password.
const NO_PASSWORD: [u8; 13] = [0, 0, 0, 9, 0x40, 0, 0, 9, 0, 0, 0, 0, 0];

/// The start of a key's public area: ECC, named by SHA-256; fixed to this TPM, for signing; no policy and no cipher;
/// ECDSA with SHA-256 on P-256; no KDF. A change would give each machine another key.
const TEMPLATE: [u8; 20] =
    [0, 0x23, 0, 0x0B, 0, 4, 4, 0x72, 0, 0, 0, 0x10, 0, 0x18, 0, 0x0B, 0, 3, 0, 0x10];
const LABEL: &[u8] = b"muster-os machine 1";

/// The key's own scheme, and the empty ticket.
const SIGN_OPTIONS: [u8; 10] = [0, 0x10, 0x80, 0x24, 0x40, 0, 0, 7, 0, 0];

/// Bytes of a header, and of a coordinate on P-256.
const HEADER: usize = 10;
const NUMBER: usize = 32;

pub(crate) fn is_present() -> bool {
    Path::new(DEVICE).exists()
}

/// Returns true if the boot loader or the UKI has measured something from outside of the signed image.
pub(crate) fn has_foreign_input() -> bool {
    read_text("/sys/class/tpm/tpm0/pcr-sha256/12").contains(|digit| digit != '0')
}

/// systemd-pcrextend would do nothing without an EFI variable, which a thief can hide.
fn enter_phase(name: &str) -> Result<()> {
    let digests = [&ONE_SHA256[..], digest(&SHA256, name.as_bytes()).as_ref()].concat();
    call(&mut open()?, PCR_EXTEND, IMAGE_PCR, &digests).map(drop)
}

/// Enters the only phase for which deploy/os/media.sh signs a policy.
pub(crate) fn begin_unsealing() -> Result<()> {
    enter_phase("enter-initrd")
}

/// After it, nobody can unseal until the next boot. It is needed without encryption too: a thief may boot the image
/// from a disk of their own. Further calls repeat the result.
pub fn end_unsealing() -> Result<()> {
    static ENDED: LazyLock<Result<()>> = LazyLock::new(|| {
        if is_signed() && is_present() { enter_phase("leave-initrd") } else { Ok(()) }
    });
    ENDED.as_ref().copied().map_err(copy)
}

fn open() -> Result<File> {
    File::options().read(true).write(true).open(DEVICE).context("cannot open the TPM")
}

/// A key that only this TPM can sign with. It is derived anew each time.
#[derive(Debug)]
pub struct MachineKey {
    tpm: File,
    handle: [u8; 4],
    /// The point, uncompressed.
    pub public: Vec<u8>,
}

impl MachineKey {
    pub fn load() -> Result<Self> {
        let mut tpm = open()?;
        let public = sized(&[&TEMPLATE[..], &sized(LABEL), &sized(&[])].concat());
        // No secret before the template; no outside data and no PCRs after it.
        let parameters = [&sized(&[0; 4])[..], &public, &[0; 6]].concat();
        let reply = call(&mut tpm, CREATE_PRIMARY, ENDORSEMENT, &parameters)?;
        // The handle, two sizes, then the template with the point.
        let point = reply.get(4 + 4 + 2 + TEMPLATE.len()..).and_then(two_numbers);
        let (handle, point) = reply.first_chunk().zip(point).context("the TPM has sent no key")?;
        Ok(Self { tpm, handle: *handle, public: [&[4], &point[..]].concat() })
    }

    /// Returns `r` and `s` of an ECDSA signature.
    pub fn sign(&mut self, message: &[u8]) -> Result<Vec<u8>> {
        let parameters = [&sized(digest(&SHA256, message).as_ref())[..], &SIGN_OPTIONS].concat();
        let reply = call(&mut self.tpm, SIGN, self.handle, &parameters)?;
        // A size and two algorithms come first.
        let signature = reply.get(4 + 2 + 2..).and_then(two_numbers);
        signature.context("the TPM has sent no signature")
    }
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    let size = u16::try_from(bytes.len()).expect("the parameters are short");
    [&size.to_be_bytes(), bytes].concat()
}

/// Reads two numbers, each after its size, and pads them.
fn two_numbers(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let mut numbers = Vec::new();
    for _ in 0..2 {
        let (size, rest) = bytes.split_first_chunk()?;
        let (number, rest) = rest.split_at_checked(u16::from_be_bytes(*size).into())?;
        numbers.extend(std::iter::repeat_n(&0, NUMBER.checked_sub(number.len())?).chain(number));
        bytes = rest;
    }
    Some(numbers)
}

/// Returns the reply without its header.
fn call(tpm: &mut File, command: u32, handle: [u8; 4], parameters: &[u8]) -> Result<Vec<u8>> {
    let body = [&handle[..], &NO_PASSWORD, parameters].concat();
    let size = u32::try_from(HEADER + body.len()).expect("the parameters are short");
    let request = [&[0x80, 2][..], &size.to_be_bytes(), &command.to_be_bytes(), &body].concat();
    let mut reply = vec![0; 4096];
    let size = tpm
        .write_all(&request)
        .and_then(|()| tpm.read(&mut reply))
        .context("cannot use the TPM")?;
    match reply[..size].split_first_chunk::<HEADER>() {
        Some(([.., 0, 0, 0, 0], rest)) => Ok(rest.to_vec()),
        Some(([.., high, low], _)) => Err(anyhow!("the TPM answers with 0x{high:x}{low:02x}")),
        None => Err(anyhow!("the TPM does not answer")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn short_numbers_are_padded_and_long_ones_refused() {
        let numbers = two_numbers(&[0, 1, 7, 0, 2, 8, 9, 0xFF]).unwrap();
        assert_eq!(numbers, [&[0; 31][..], &[7], &[0; 30], &[8, 9]].concat());
        assert_eq!(two_numbers(&[sized(&[1; 33]), sized(&[1])].concat()), None);
    }

    proptest! {
        #[test]
        fn any_reply_gives_two_whole_numbers_or_none(bytes in prop::collection::vec(0..3_u8, 0..80)) {
            prop_assert!(two_numbers(&bytes).is_none_or(|numbers| numbers.len() == 2 * NUMBER));
        }
    }
}
