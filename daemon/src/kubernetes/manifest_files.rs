//! The manifests of a configuration, read from it and from this machine's files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use muster_config::{Manifest, ManifestSource, split_manifest};
use muster_kubernetes::manifests::Manifests;
use muster_types::kubernetes::ManifestObject;
use muster_types::limits::MAX_MANIFEST_FILE;
use muster_units::releases::ReleaseStore;
use ring::digest::{SHA256, digest};

const MAX_FILE: u64 = MAX_MANIFEST_FILE as u64;

/// Reads the objects. Of two objects with one name the second is a problem. May block.
pub fn load(manifests: &[Manifest], uploads: &ReleaseStore) -> Manifests {
    let mut loaded = Manifests::default();
    let mut origins = BTreeMap::new();
    for Manifest { setting, source } in manifests {
        let objects = objects(source, uploads).unwrap_or_else(|why| {
            let is_unfetched = matches!(source, ManifestSource::Upload(digest) if fetched(digest, uploads).is_none());
            loaded.problems.add(setting, why, is_unfetched);
            Vec::new()
        });
        for object in objects {
            if let Some(first) = origins.get(&object.name) {
                let why = format!("{} is in {first} already", object.name);
                loaded.problems.add(setting, why, false);
            } else {
                origins.insert(object.name.clone(), setting);
                loaded.objects.push((setting.clone(), object));
            }
        }
    }
    loaded
}

/// Reads the objects of one manifest. May block.
pub(crate) fn objects(
    source: &ManifestSource,
    uploads: &ReleaseStore,
) -> Result<Vec<ManifestObject>, String> {
    match source {
        ManifestSource::Inline(text) => split_manifest(text),
        ManifestSource::Upload(digest) => {
            let path = fetched(digest, uploads).ok_or(
                "this node has not fetched it yet; if that lasts, repeat `musterctl config upload`",
            )?;
            split(&read(&path).map_err(|error| format!("cannot read it: {error}"))?)
        }
        ManifestSource::File { path, sha256 } => {
            let bytes = read(path).map_err(|error| {
                format!("cannot read the file: {error}; copy it to each control-plane node")
            })?;
            let found = HEXLOWER.encode(digest(&SHA256, &bytes).as_ref());
            if found != *sha256 {
                return Err(format!(
                    "the file on this node has the SHA-256 {found}, expected {sha256}"
                ));
            }
            split(&bytes)
        }
    }
}

fn fetched(digest: &str, uploads: &ReleaseStore) -> Option<PathBuf> {
    uploads.get(&digest.parse().ok()?)?.objects().ok()
}

fn split(file: &[u8]) -> Result<Vec<ManifestObject>, String> {
    split_manifest(&muster_config::decode_text(file).map_err(|error| error.to_string())?)
}

fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    // A pipe would block.
    let found = path.metadata()?;
    if !found.is_file() || found.len() > MAX_FILE {
        return Err(std::io::Error::other(format!(
            "it is no regular file of at most {MAX_FILE} bytes"
        )));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_other_file_and_a_repeated_object_are_problems() {
        const TEXT: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: a}}";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, TEXT).unwrap();
        let right = HEXLOWER.encode(digest(&SHA256, TEXT.as_bytes()).as_ref());
        let manifest = |setting: &str, path: &Path, sha256: &str| Manifest {
            setting: setting.to_owned(),
            source: ManifestSource::File { path: path.to_owned(), sha256: sha256.to_owned() },
        };
        let Manifests { objects, problems } = load(
            &[
                manifest("cannot read", Path::new("/dev/zero"), &right),
                manifest("expected 00", file.path(), "00"),
                manifest("first", file.path(), &right),
                manifest("is in first", file.path(), &right),
                Manifest {
                    setting: "not fetched".to_owned(),
                    source: ManifestSource::Upload(right.clone()),
                },
            ],
            &ReleaseStore::new("/nowhere".into(), 0),
        );
        assert_eq!((objects.len(), problems.lasting.len(), problems.passing.len()), (1, 3, 1));
        assert!(
            problems.lasting.iter().all(|(setting, why)| why.contains(setting)),
            "{problems:?}"
        );
    }
}
