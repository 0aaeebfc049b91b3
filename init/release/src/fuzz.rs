//! Fuzz targets of a release's parts. See `muster_fuzz`.

use muster_fuzz::{FuzzVerdict, refused, target};

use crate::testing::{PROGRAMS, archive, key, manifest, sign};
use crate::{ArchiveReader, MinisignKey, MinisignSignature, ReleaseManifest};

#[test]
fn release_manifest() {
    let seed = manifest(&PROGRAMS).to_bytes().unwrap();
    target("release_manifest").seed(seed).run(|bytes| match ReleaseManifest::parse(bytes) {
        Ok(manifest) => {
            let again = ReleaseManifest::parse(&manifest.to_bytes().expect("it was accepted"));
            assert_eq!(again.expect("just encoded"), manifest);
            let sizes: u64 = manifest.chunks().map(|chunk| chunk.size as u64).sum();
            assert_eq!(sizes, manifest.size());
            FuzzVerdict::Accepted
        }
        Err(error) => refused(muster_types::error::chain(&error)),
    });
}

/// Keys and signatures in the text forms of minisign.
#[test]
fn release_signature() {
    let key = key(1);
    let seeds = [key.public().as_str().to_owned(), sign(&key, b"x").as_str().to_owned()];
    let seeds = seeds.map(String::into_bytes);
    target("release_signature").longest(1 << 10).seeds(seeds).run(move |bytes| {
        let text = std::str::from_utf8(bytes).unwrap_or_default();
        if let Ok(key) = text.parse::<MinisignKey>() {
            assert_eq!(key.as_str(), text);
            return FuzzVerdict::Accepted;
        }
        match MinisignSignature::parse(bytes) {
            Ok(signature) => {
                // Any bytes of a signature can be tried.
                assert!(!key.public().verifies(b"y", &signature));
                FuzzVerdict::Accepted
            }
            Err(error) => refused(error),
        }
    });
}

#[test]
fn release_file() {
    let seeds = [archive(&PROGRAMS, &[]), archive(&PROGRAMS, &[1, 2])];
    target("release_file").longest(8 << 10).memory(2 << 20, 64).seeds(seeds).run(|bytes| {
        let mut reader = match ArchiveReader::new(bytes) {
            Ok(reader) => reader,
            Err(error) => return refused(error),
        };
        let mut chunk = Vec::new();
        loop {
            match reader.next_chunk(&mut chunk) {
                Ok(Some(_)) => {}
                Ok(None) => return FuzzVerdict::Accepted,
                Err(error) => return refused(error),
            }
        }
    });
}
