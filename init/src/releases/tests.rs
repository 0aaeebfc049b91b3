use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;

use muster_release::{
    Architecture, CHUNK, ChunkHasher, MinisignSignature, ReleaseComponent, ReleaseManifest,
    TrustedKeys, Version,
};
use muster_types::FeatureLevel;

use super::*;

/// A release with two programs of three chunks, its bytes, and the key that signed it.
struct Built {
    signed: SignedManifest,
    chunks: Vec<Vec<u8>>,
    trusted: TrustedKeys,
}

fn build() -> Built {
    let programs = [("musterd", vec![1; CHUNK + 5]), ("etcd", vec![2; 7])];
    let components = programs.iter().map(|(name, bytes)| {
        let mut hasher = ChunkHasher::default();
        hasher.update(bytes);
        ReleaseComponent::new(name.parse().unwrap(), hasher)
    });
    let of = (Version::new(0, 2, 0), Architecture::X86_64);
    let manifest =
        ReleaseManifest::new(of, FeatureLevel(2), Version::new(0, 1, 0), components.collect());
    let mut signed = SignedManifest::unsigned(manifest).unwrap();
    let key = minisign::KeyPair::generate_unencrypted_keypair().unwrap();
    let signature = minisign::sign(None, &key.sk, signed.as_bytes(), None, None).unwrap();
    signed.add(MinisignSignature::parse(signature.into_string().as_bytes()).unwrap()).unwrap();
    let chunks = programs.iter().flat_map(|(_, bytes)| bytes.chunks(CHUNK)).map(<[u8]>::to_vec);
    let trusted = TrustedKeys::new(vec![key.pk.to_base64().parse().unwrap()], 1).unwrap();
    Built { chunks: chunks.collect(), signed, trusted }
}

fn store(directory: &Path) -> ReleaseStore {
    let store = ReleaseStore::new(directory.join("releases"), 0);
    store.load().unwrap();
    store
}

#[test]
fn a_release_is_continued_after_a_restart_and_used_only_when_complete() {
    let directory = tempfile::tempdir().unwrap();
    let Built { signed, chunks, trusted } = build();
    let release = store(directory.path()).create(&signed).unwrap();
    release.write(1, &chunks[1]).unwrap();
    assert!(matches!(release.write(0, &chunks[1]), Err(ReleaseError::WrongChunk(0))));
    assert!(matches!(release.write(3, &chunks[1]), Err(ReleaseError::WrongChunk(3))));
    assert!(release.program("musterd", &trusted).is_err());
    // What an interrupted creation leaves is deleted.
    let left = directory.path().join("releases/.x.new");
    fs::create_dir(&left).unwrap();

    let again = store(directory.path());
    assert!(!left.exists());
    let release = again.get(&signed.digest()).unwrap();
    assert_eq!(release.held().missing().collect::<Vec<_>>(), [0, 2]);
    assert_eq!((release.held_bytes(), release.is_complete()), (5, false));
    release.write(0, &chunks[0]).unwrap();
    release.write(2, &chunks[2]).unwrap();
    assert!(release.is_complete() && release.read(0).unwrap() == chunks[0]);
    let program = release.program("musterd", &trusted).unwrap();
    assert!(fs::read(program).unwrap() == chunks[..2].concat());
    assert!(matches!(release.program("musterctl", &trusted), Err(ReleaseError::NoProgram(_))));
    assert!(matches!(release.program("etcd", &build().trusted), Err(ReleaseError::NotTrusted(_))));
    assert!(store(directory.path()).get(&signed.digest()).unwrap().is_complete());

    again.remove(&signed.digest()).unwrap();
    assert!(again.get(&signed.digest()).is_none());
    assert_eq!(fs::read_dir(directory.path().join("releases")).unwrap().count(), 0);
}

/// A flipped bit on the disk reaches neither another node nor an upgrade.
#[test]
fn a_chunk_that_the_disk_damaged_is_missing() {
    let directory = tempfile::tempdir().unwrap();
    let Built { signed, chunks, trusted } = build();
    let release = store(directory.path()).create(&signed).unwrap();
    for (number, chunk) in chunks.iter().enumerate() {
        release.write(number, chunk).unwrap();
    }
    let program = release.program("etcd", &trusted).unwrap();
    OpenOptions::new().write(true).open(program).unwrap().write_all_at(b"x", 3).unwrap();
    assert!(matches!(release.program("etcd", &trusted), Err(ReleaseError::Incomplete(_))));
    assert!(!release.is_complete());
    assert_eq!(release.held().missing().collect::<Vec<_>>(), [2]);
    release.write(2, &chunks[2]).unwrap();
    assert!(release.is_complete() && release.program("etcd", &trusted).is_ok());
}

/// The bug: one failed read deleted the release.
#[test]
fn an_unreadable_release_is_deleted_only_if_it_stays_so() {
    let directory = tempfile::tempdir().unwrap();
    let (signed, root) = (build().signed, directory.path().join("releases"));
    store(directory.path()).create(&signed).unwrap();
    let head = root.join(signed.digest().to_string()).join("head.tar");
    let (aside, store) = (directory.path().join("aside"), ReleaseStore::new(root.clone(), 0));
    // A loop of links stands for an I/O error.
    let make_unreadable = || {
        fs::rename(&head, &aside).unwrap();
        std::os::unix::fs::symlink(&head, &head).unwrap();
    };
    make_unreadable();
    assert!(store.load().is_err());
    fs::rename(&aside, &head).unwrap();
    store.load().unwrap();
    assert!(store.get(&signed.digest()).is_some());

    make_unreadable();
    assert!((0..MAX_FAILED_LOADS).any(|_| store.load().is_ok()));
    assert_eq!(fs::read_dir(root).unwrap().count(), 0);
}

/// The bug: no chunk was missing, so the release stayed incomplete until a restart, and held back the rollout.
#[test]
fn a_release_whose_sync_has_failed_lacks_a_chunk() {
    let directory = tempfile::tempdir().unwrap();
    let Built { signed, chunks, .. } = build();
    let release = store(directory.path()).create(&signed).unwrap();
    let obstacle = directory.path().join(format!("releases/{}/link", signed.digest()));
    std::os::unix::fs::symlink("nowhere", &obstacle).unwrap();
    let written =
        chunks.iter().enumerate().map(|(number, chunk)| release.write(number, chunk).is_ok());
    assert_eq!(written.collect::<Vec<_>>(), [true, true, false]);
    assert_eq!(release.held().missing().collect::<Vec<_>>(), [2]);
    fs::remove_file(obstacle).unwrap();
    release.write(2, &chunks[2]).unwrap();
    assert!(release.is_complete());
}

#[test]
fn a_release_that_does_not_fit_on_the_disk_is_not_begun() {
    let directory = tempfile::tempdir().unwrap();
    let store = ReleaseStore::new(directory.path().join("releases"), 1 << 60);
    let signed = build().signed;
    assert!(matches!(store.create(&signed), Err(ReleaseError::NotLoaded)));
    store.load().unwrap();
    let error = store.create(&signed).unwrap_err();
    assert!(error.to_string().contains("MiB free, and the release needs"), "{error}");
    assert_eq!(fs::read_dir(directory.path().join("releases")).unwrap().count(), 0);
}

#[test]
fn an_archive_of_images_is_copied_from_its_upload_and_stays_imported() {
    let directory = tempfile::tempdir().unwrap();
    let (path, bytes) = (directory.path().join("upload"), vec![3; CHUNK + 5]);
    let mut hasher = ChunkHasher::default();
    hasher.update(&bytes);
    let signed = SignedManifest::unsigned(ReleaseManifest::of_images(hasher)).unwrap();
    let archive = store(directory.path()).create(&signed).unwrap();
    let copy = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        archive.copy_images(&fs::File::open(&path).unwrap())
    };
    assert!(matches!(copy(&vec![4; bytes.len()]), Err(ReleaseError::WrongChunk(0))));
    assert!(copy(&bytes[..CHUNK]).is_err() && archive.images().is_err());
    copy(&bytes).unwrap();
    assert!(archive.is_complete() && !archive.is_imported());
    archive.set_imported(true).unwrap();

    let archive = store(directory.path()).get(&signed.digest()).unwrap();
    assert_eq!(fs::read(archive.images().unwrap()).unwrap(), bytes);
    assert!(archive.is_imported());
    archive.set_imported(false).unwrap();
    assert!(!archive.is_imported());
    let as_release = archive.program("images", &build().trusted);
    assert!(matches!(as_release, Err(ReleaseError::NotTrusted(_))));
}

/// The bug: after a failed deletion, that release could not be fetched until a restart.
#[test]
fn a_directory_that_the_store_has_forgotten_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let (signed, forgetful) = (build().signed, store(directory.path()));
    store(directory.path()).create(&signed).unwrap();
    forgetful.create(&signed).unwrap();
}

/// The bug: after a change of the trusted keys, an import with a new signature succeeded and had no effect.
#[test]
fn a_known_release_takes_new_signatures() {
    let directory = tempfile::tempdir().unwrap();
    let (first, second, running) = (build(), build(), store(directory.path()));
    running.create(&first.signed).unwrap();
    running.create(&second.signed).unwrap();
    for store in [running, store(directory.path())] {
        store.get(&first.signed.digest()).unwrap().signed().verify(&second.trusted).unwrap();
    }
}

/// The bug: the node then had no releases, and fetched none.
#[test]
fn an_entry_that_cannot_be_deleted_does_not_fail_the_store() {
    // Not even root can delete an entry of procfs.
    ReleaseStore::new("/proc/self/ns".into(), 0).load().unwrap();
}
