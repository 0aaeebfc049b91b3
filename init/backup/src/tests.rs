//! The samples are of one etcd 3.4.23, packed by the tools that their names give. It had 40 keys `kN`, a deleted
//! Secret under the key `old`, and one under `aescbc`.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use crypto_secretbox::XSalsa20Poly1305;
use crypto_secretbox::aead::{Aead as _, KeyInit as _};
use muster_fuzz::{FuzzVerdict, refused, target};

use crate::{
    BackupError, EtcdBackup, check_secrets, forget_cluster, raise_revision, read_applied,
    read_revision,
};

const PACKED: [&str; 5] =
    ["snapshot.gz", "snapshot.zst", "snapshot.pzstd", "snapshot.zip", "data-dir.tar.gz"];

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("samples").join(name)
}

fn snapshot() -> Vec<u8> {
    let (packed, mut bytes) = (fs::read(sample(PACKED[0])).unwrap(), Vec::new());
    flate2::read::GzDecoder::new(packed.as_slice()).read_to_end(&mut bytes).unwrap();
    bytes
}

fn database() -> Vec<u8> {
    snapshot().split_last_chunk::<32>().unwrap().0.to_vec()
}

fn open(bytes: &[u8]) -> Result<EtcdBackup, BackupError> {
    open_as("backup.db", bytes, crate::ChecksumRule::Optional)
}

fn open_strictly(name: &str, bytes: &[u8]) -> Result<EtcdBackup, BackupError> {
    open_as(name, bytes, crate::ChecksumRule::Required)
}

fn open_as(name: &str, bytes: &[u8], rule: crate::ChecksumRule) -> Result<EtcdBackup, BackupError> {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join(name), bytes).unwrap();
    EtcdBackup::open(&directory.path().join(name), directory.path(), rule)
}

fn padded(bytes: &[u8]) -> Vec<u8> {
    [bytes, &vec![0; (1 << 20) - bytes.len()]].concat()
}

fn tar(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        archive.append_data(&mut header, name, *bytes).unwrap();
    }
    archive.into_inner().unwrap()
}

#[test]
fn every_form_of_a_backup_has_the_same_contents() {
    let (plain, bare) = (open(&snapshot()).unwrap(), open(&database()).unwrap());
    assert_eq!((plain.has_checksum, bare.has_checksum, bare.digest), (true, false, plain.digest));
    let contents = plain.contents;
    assert_eq!((contents.revision, contents.keys, &*contents.etcd_version), (44, 41, "3.4.0"));
    assert_eq!(contents.peer_urls, ["http://localhost:2380"]);
    assert_eq!(contents.encrypted_samples, [b"k8s:enc:aescbc:v1:key1:text"]);
    for name in PACKED {
        assert_eq!(open(&fs::read(sample(name)).unwrap()).unwrap().contents, contents, "{name}");
    }
    let leftover = tar(&[("member/snap/db.tmp.1", &database()), ("member/snap/db", &database())]);
    assert_eq!(open(&leftover).unwrap().contents, contents);
}

#[test]
fn a_bad_backup_is_refused_with_its_cause() {
    let whole = snapshot();
    let (mut flipped, mut zeroed) = (whole.clone(), database());
    flipped[9000] ^= 1;
    zeroed[8192..].fill(0);
    let mut cases = vec![
        (Vec::new(), "empty"),
        (b"<html>403</html>".to_vec(), "no etcd snapshot"),
        (b"age-encryption.org/v1".to_vec(), "age --decrypt"),
        (flipped, "checksum"),
        (tar(&[("db", &zeroed)]), "overwritten"),
        ([&whole[..], b"Snapshot saved\n"].concat(), "appended"),
        (tar(&[("a", &whole), ("b", &whole)]), "several"),
        (tar(&[("a", b"text")]), "contains no"),
        (tar(&[("a", &whole)])[..9216].to_vec(), "truncated"),
    ];
    for end in [30, 4096, 12288, 12288 + 32, whole.len() - 1] {
        cases.push((whole[..end].to_vec(), "truncated"));
    }
    for name in PACKED {
        let mut packed = fs::read(sample(name)).unwrap();
        cases.push((packed[..packed.len() - 3].to_vec(), "truncated"));
        let middle = packed.len() / 2;
        packed[middle] ^= 0x55;
        cases.push((packed, "corrupt"));
    }
    for (number, (bytes, cause)) in cases.into_iter().enumerate() {
        let error = open(&bytes).unwrap_err().to_string();
        assert!(error.contains(cause), "case {number}: {error}");
    }
}

/// The bug: under the name `db`, they passed with their changed value.
#[test]
fn a_damaged_snapshot_is_refused_also_if_it_is_cut_or_padded() {
    let mut damaged = snapshot();
    let value = damaged.windows(9).position(|bytes| bytes == b"key1:text").unwrap();
    damaged[value + 5] ^= 1;
    let cut = &damaged[..damaged.len() - 32];
    for bytes in [cut.to_vec(), padded(cut), padded(&damaged)] {
        for form in [tar(&[("member/snap/db", &bytes)]), bytes] {
            let error = open_strictly("db", &form).unwrap_err();
            assert!(matches!(error, BackupError::NoChecksum | BackupError::Checksum), "{error}");
        }
    }
    assert!(matches!(open(&padded(&damaged)), Err(BackupError::Checksum)));
    let (intact, plain) = (open(&padded(&snapshot())).unwrap(), open(&snapshot()).unwrap());
    assert_eq!((intact.has_checksum, intact.digest), (true, plain.digest));
}

#[test]
fn the_db_file_of_a_data_directory_is_accepted_only_on_request() {
    let mut real = Vec::new();
    let mut backup = open(&fs::read(sample("data-dir.tar.gz")).unwrap()).unwrap();
    backup.database().unwrap().read_to_end(&mut real).unwrap();
    for bytes in [&real, &padded(&real)] {
        assert_eq!(open(bytes).unwrap().contents, backup.contents);
        assert!(matches!(open_strictly("db", bytes), Err(BackupError::NoChecksum)));
    }
    let copy = tempfile::NamedTempFile::new().unwrap();
    crate::copy_with_checksum(database().as_slice(), copy.as_file()).unwrap();
    assert_eq!(fs::read(&copy).unwrap(), snapshot());
}

#[test]
fn a_revision_only_rises_and_the_keys_stay() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, database()).unwrap();
    for (wanted, expected) in [(7, 44), (1000, 1000), (1000, 1000), (500, 1000)] {
        raise_revision(file.path(), wanted).unwrap();
        assert_eq!(read_revision(file.path()).unwrap(), expected);
    }
    open(&fs::read(&file).unwrap()).unwrap().write_snapshot(file.path(), Some(2000)).unwrap();
    let EtcdBackup { has_checksum, contents, .. } = open(&fs::read(&file).unwrap()).unwrap();
    assert!(has_checksum && contents.peer_urls.is_empty());
    assert_eq!((contents.revision, contents.keys), (2000, 41));
}

#[test]
fn a_database_forgets_its_cluster_and_keeps_its_keys() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, database()).unwrap();
    assert!(read_applied(file.path()).unwrap().index >= 44);
    forget_cluster(file.path()).unwrap();
    assert_eq!(read_applied(file.path()).unwrap().index, 0);
    let contents = open(&fs::read(&file).unwrap()).unwrap().contents;
    assert_eq!((contents.revision, contents.keys, contents.peer_urls.len()), (44, 41, 0));
}

#[test]
fn secrets_need_the_key_under_its_stored_name() {
    let (key, nonce) = ([1; 32], [2; 24]);
    let sealed = XSalsa20Poly1305::new(&key.into()).encrypt(&nonce.into(), &b"text"[..]).unwrap();
    let is_readable = |prefix: &str, name: &str, key: &[u8]| {
        let value = [prefix.as_bytes(), &nonce, &sealed].concat();
        check_secrets(&[value], &[(name.to_owned(), key)]).is_ok()
    };
    assert!(is_readable("k8s:enc:secretbox:v1:key1:", "key1", &key));
    assert!(!is_readable("k8s:enc:secretbox:v1:key1:", "key1", &[3; 32]));
    assert!(!is_readable("k8s:enc:secretbox:v1:key2:", "key1", &key));
    assert!(!is_readable("k8s:enc:aescbc:v1:key1:", "key1", &key));
}

/// The input is a list of changes to a real database: three bytes each, for a place and a value.
#[test]
fn etcd_database() {
    let (whole, file) = (database(), tempfile::NamedTempFile::new().unwrap());
    let used: Vec<_> = (0..whole.len()).filter(|at| at % 4096 < 128 || whole[*at] != 0).collect();
    let seeds = [vec![0, 100, 1], vec![2, 0, 255, 3, 0, 255]];
    target("etcd_database").seeds(seeds).memory(4 << 20, 1).tries(300).run(move |changes| {
        let mut bytes = whole.clone();
        for [high, low, value] in changes.as_chunks().0 {
            bytes[used[usize::from(u16::from_be_bytes([*high, *low])) % used.len()]] = *value;
        }
        let mut backup = match open(&bytes) {
            Ok(backup) => backup,
            Err(error) => return refused(error),
        };
        backup.write_snapshot(file.path(), Some(1000)).unwrap();
        assert_eq!(open(&fs::read(&file).unwrap()).unwrap().contents.keys, backup.contents.keys);
        read_applied(file.path()).map_or_else(refused, |_| FuzzVerdict::Accepted)
    });
}
