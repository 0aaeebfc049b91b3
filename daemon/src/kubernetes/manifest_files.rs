//! The manifests of a configuration, read from it and from this machine's files.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use muster_config::{Manifest, ManifestSource, split_manifest};
use muster_kubernetes::manifests::{DesiredObject, Manifests};
use muster_types::kubernetes::ObjectName;
use muster_types::limits::MAX_MANIFEST_FILE;
use muster_units::releases::ReleaseStore;

const MAX_FILE: u64 = MAX_MANIFEST_FILE as u64;

pub(super) const NOT_FETCHED: &str =
    "this node has not fetched it yet; if that lasts, repeat `musterctl config upload`";

/// Most objects of all manifests. The inventory, a Secret of at most 1 MiB, holds fewer.
const MAX_OBJECTS: usize = 8192;

/// Most manifests whose objects are remembered: more than one configuration has.
const MAX_PARSED: usize = 256;

/// The objects of one manifest, or its problem.
type Parsed = Result<Arc<[DesiredObject]>, String>;

/// The results of parsing, the one that was used last at the front. A source names its content, so none gets old.
/// Locked while a manifest is read, so that only one text is in memory.
static PARSED: Mutex<VecDeque<(ManifestSource, Parsed)>> = Mutex::new(VecDeque::new());

/// Reads the objects. Of two objects with one name the second is a problem. May block.
pub fn load(manifests: &[Manifest], uploads: &ReleaseStore) -> Manifests {
    let mut loaded = Manifests::default();
    let mut origins = BTreeMap::new();
    for Manifest { setting, source } in manifests {
        let objects = objects(source, uploads).unwrap_or_else(|why| {
            let is_unfetched = matches!(source, ManifestSource::Upload(digest) if fetched(digest, uploads).is_none());
            loaded.problems.add(setting, why, is_unfetched);
            Arc::default()
        });
        let count = loaded.objects.len() + objects.len();
        if count > MAX_OBJECTS {
            let why = format!(
                "with it the manifests have {count} objects, at most {MAX_OBJECTS} are allowed"
            );
            loaded.problems.add(setting, why, false);
            continue;
        }
        for object in objects.iter().cloned() {
            // A chart may have a hook and an object of one name.
            if object.is_hook {
                loaded.objects.push((setting.clone(), object));
            } else if let Some(first) = origins.get(&object.name) {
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

/// Returns the names of the objects that are applied, each with its manifest. Reads no text that it has parsed before. May block.
pub(crate) fn names(manifests: &[Manifest], uploads: &ReleaseStore) -> Vec<(String, ObjectName)> {
    let mut names = Vec::new();
    for Manifest { setting, source } in manifests {
        let known = PARSED
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .find(|(other, _)| other == source)
            .map(|(_, parsed)| parsed.clone());
        let all = known.unwrap_or_else(|| objects(source, uploads)).unwrap_or_default();
        names.extend(
            all.iter().filter(|one| !one.is_hook).map(|one| (setting.clone(), one.name.clone())),
        );
    }
    names
}

/// Returns the objects of one manifest, and checks that its file is there. May block.
pub(crate) fn objects(source: &ManifestSource, uploads: &ReleaseStore) -> Parsed {
    let mut known = PARSED.lock().unwrap_or_else(PoisonError::into_inner);
    let text = text(source, uploads)?;
    let at = known.iter().position(|(other, _)| other == source);
    let (source, parsed) = at.and_then(|at| known.remove(at)).unwrap_or_else(|| {
        let objects = split_manifest(&text).map(Vec::into_iter);
        (source.clone(), objects.map(|all| all.map(|one| DesiredObject::new(one, &text)).collect()))
    });
    known.push_front((source, parsed.clone()));
    let (mut objects, mut manifests) = (0, 0);
    known.retain(|(source, parsed)| {
        objects += parsed.as_ref().map_or(0, |all| all.len());
        // An inline one has its text here, in pieces of about an object's size.
        objects += if let ManifestSource::Inline(text) = source { text.len() >> 10 } else { 0 };
        manifests += 1;
        objects <= 2 * MAX_OBJECTS && manifests <= MAX_PARSED
    });
    parsed
}

/// Reads the text of a manifest, and verifies it. May block.
pub(super) fn text(source: &ManifestSource, uploads: &ReleaseStore) -> Result<String, String> {
    let bytes = match source {
        ManifestSource::Inline(text) => return Ok(text.to_string()),
        ManifestSource::Upload(digest) => {
            let path = fetched(digest, uploads).ok_or(NOT_FETCHED)?;
            read(&path).map_err(|error| format!("cannot read it: {error}"))?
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
            bytes
        }
    };
    muster_config::decode_text(&bytes).map_err(|error| error.to_string())
}

/// Returns the verified file of an upload. May block.
pub(super) fn fetched(digest: &str, uploads: &ReleaseStore) -> Option<PathBuf> {
    uploads.get(&digest.parse().ok()?)?.objects().ok()
}

fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    // A pipe would block.
    let found = path.metadata()?;
    if !found.is_file() || found.len() > MAX_FILE {
        return Err(std::io::Error::other(format!(
            "it is no regular file of at most {MAX_FILE} bytes"
        )));
    }
    let mut bytes = Vec::with_capacity(usize::try_from(found.len()).unwrap_or_default());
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

    #[test]
    fn a_manifest_is_parsed_once_and_its_file_is_still_checked() {
        const TEXT: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: once}}";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, TEXT).unwrap();
        let sha256 = HEXLOWER.encode(digest(&SHA256, TEXT.as_bytes()).as_ref());
        let source = ManifestSource::File { path: file.path().to_owned(), sha256 };
        let read = || objects(&source, &ReleaseStore::new("/nowhere".into(), 0));
        assert!(Arc::ptr_eq(&read().unwrap(), &read().unwrap()));
        drop(file);
        assert!(read().unwrap_err().contains("cannot read the file"));
    }
}
