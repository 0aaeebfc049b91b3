//! Fills a directory with the components that a node runs: etcd, containerd, runc, Kubernetes and others.

mod binary;
mod download;
mod error;
pub(crate) mod layout;
pub(crate) mod list;
mod unpack;
pub(crate) mod upstream;

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{env, io};

use muster_release::version_rules::end_of_life;
use muster_release::{Architecture, ComponentName};
use serde::{Deserialize, Serialize};

use self::download::VerifiedFile;
pub(crate) use self::error::ComponentError;
use self::list::Component;
use crate::files::FileError;

/// File in the directory that lists its components.
const RECORD: &str = "components.json";

/// File next to it with the list that a choice of Kubernetes has given.
const LOCK: &str = "components.lock";

/// Directory next to it, with a file for each component.
const LICENSES: &str = "licenses";

/// Directory next to it for what is being unpacked.
const STAGING: &str = ".fetch";

/// Directory whose lock guards the cache. The cache itself may be the directory to fill, which is locked already.
const CACHE_LOCK: &str = "lock";

/// Returns the version with which a binary was fetched into a directory.
pub(crate) fn recorded_version(directory: &Path, binary: &str) -> Option<String> {
    let record = fs::read(directory.join(RECORD)).ok()?;
    let fetched: Vec<FetchedComponent> = serde_json::from_slice(&record).ok()?;
    fetched.into_iter().find(|one| one.files.contains(binary)).map(|one| one.version)
}

/// An entry of `components.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FetchedComponent {
    pub(crate) name: ComponentName,
    pub(crate) version: String,
    /// The first URL, without its query.
    source: String,
    /// Checksum of the download, not of the binaries.
    sha256: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sha512: Option<String>,
    pub(crate) license: String,
    pub(crate) files: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    rpath_removed: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    weak_symbols: Vec<String>,
}

impl FetchedComponent {
    fn new(component: &Component, sha256: String) -> Self {
        let source = component.download.urls.first().and_then(|url| url.split('?').next());
        Self {
            name: component.name.clone(),
            version: component.version.clone(),
            source: source.unwrap_or_default().to_owned(),
            sha256,
            sha512: component.download.sha512.clone(),
            license: component.license.clone(),
            files: component.files.keys().cloned().collect(),
            rpath_removed: component.remove_rpath,
            weak_symbols: component.weak_symbols.clone(),
        }
    }

    /// Returns true if it has the component's name and download.
    fn is_from(&self, component: &Component) -> bool {
        self.name == component.name
            && self.sha512.as_ref().unwrap_or(&self.sha256) == component.download.checksum()
            && self.rpath_removed == component.remove_rpath
            && self.weak_symbols == component.weak_symbols
    }
}

/// Returns `../lib/muster` from this program, where `musterd` finds the bundled components.
pub(crate) fn bundled_directory() -> Option<PathBuf> {
    let program = env::current_exe().and_then(fs::canonicalize).ok()?;
    Some(program.ancestors().nth(2)?.join("lib/muster"))
}

/// Returns the directory of the bundled components, or else a fetched one on the `PATH`, if it has Kubernetes.
pub(crate) fn find_kubernetes() -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut directories = bundled_directory().into_iter().chain(env::split_paths(&path));
    directories.find(|directory| {
        [RECORD, "kube-apiserver"].iter().all(|name| directory.join(name).is_file())
    })
}

/// Returns the directory for downloads.
pub(crate) fn cache_directory() -> Result<PathBuf, ComponentError> {
    let absolute = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME")?.join(".cache")));
    Ok(cache.ok_or(ComponentError::NoCache)?.join("muster/components"))
}

/// Writes the list with which `--from` repeats a fetch. Without one, deletes that of an earlier fetch.
pub(crate) fn write_lock(directory: &Path, list: Option<&str>) -> Result<(), ComponentError> {
    let path = directory.join(LOCK);
    let Some(list) = list else {
        fs::remove_file(path).ok(); // most directories have none
        return Ok(());
    };
    muster_files::replace(&path, list.as_bytes(), 0o644).map_err(FileError::from)?;
    fs::set_permissions(&path, Permissions::from_mode(0o644)).map_err(cannot_write(&path))
}

/// Returns a warning for each of these components that is past its end of life.
pub(crate) fn end_of_life_warnings(components: &[FetchedComponent]) -> Vec<String> {
    let warning = |program| {
        let version =
            components.iter().find(|one| one.files.contains(program))?.version.parse().ok()?;
        end_of_life(program, version, crate::clock::now().into())
    };
    ["kubelet", "etcd", "containerd"].into_iter().filter_map(warning).collect()
}

/// Brings the binaries that the directory lacks, or has from another download. Nothing in it changes until all are
/// verified and unpacked. Returns all that it has then.
pub(crate) fn fetch(
    (components, architecture): (Vec<Component>, Architecture),
    (directory, cache): (&Path, &Path),
    report: &mut dyn FnMut(&str),
) -> Result<Vec<FetchedComponent>, ComponentError> {
    let is_new = !directory.exists();
    create_directory(directory)?;
    let fetched = lock(directory).and_then(|_lock| {
        // Without a readable record, everything is fetched again.
        let record = fs::read(directory.join(RECORD)).unwrap_or_default();
        let mut record: Vec<FetchedComponent> = serde_json::from_slice(&record).unwrap_or_default();
        let missing = missing(components, &record, |name| directory.join(name).is_file());
        if !missing.is_empty() {
            let staging = directory.join(STAGING);
            let staged = stage((&missing, architecture), (&staging, cache), report);
            let done = staged.and_then(|new| commit(&missing, new, &mut record, directory));
            fs::remove_dir_all(staging).ok(); // the next fetch removes it
            done?;
        }
        Ok(record)
    });
    if fetched.is_err() && is_new {
        fs::remove_dir(directory).ok(); // only if it is empty
    }
    fetched
}

/// Reduces the components to the binaries that must be written. One that an operator has replaced stays.
fn missing(
    mut components: Vec<Component>,
    record: &[FetchedComponent],
    exists: impl Fn(&str) -> bool,
) -> Vec<Component> {
    for component in &mut components {
        if let Some(known) = record.iter().find(|known| known.is_from(component)) {
            component.files.retain(|name, _| !(known.files.contains(name) && exists(name)));
        }
    }
    components.retain(|component| !component.files.is_empty());
    components
}

fn stage(
    (components, architecture): (&[Component], Architecture),
    (staging, cache): (&Path, &Path),
    report: &mut dyn FnMut(&str),
) -> Result<Vec<FetchedComponent>, ComponentError> {
    fs::remove_dir_all(staging).ok(); // left by a killed fetch
    create_directory(&staging.join(LICENSES))?;
    fs::create_dir_all(cache.join(CACHE_LOCK)).map_err(cannot_write(cache))?;
    let lock = lock(&cache.join(CACHE_LOCK))?;
    let downloads = components.iter().map(|one| download::obtain(one, cache, report));
    let downloads = downloads.collect::<Result<Vec<_>, _>>()?;
    drop(lock);
    let mut staged = Vec::new();
    for (component, VerifiedFile { path, sha256 }) in components.iter().zip(downloads) {
        report(&format!("Unpacking {} {}", component.name, component.version));
        stage_one(component, architecture, &path, staging).map_err(|error| {
            match error.raw_os_error() {
                Some(_) => ComponentError::Write(staging.to_owned(), error),
                None => ComponentError::Unusable(component.name.clone(), error),
            }
        })?;
        staged.push(FetchedComponent::new(component, sha256));
    }
    muster_files::sync_tree(staging).map_err(FileError::from)?;
    Ok(staged)
}

fn stage_one(
    component: &Component,
    architecture: Architecture,
    download: &Path,
    staging: &Path,
) -> io::Result<()> {
    let texts = unpack::unpack(component, download, staging)?;
    for path in component.files.keys().map(|name| staging.join(name)) {
        binary::check_architecture(&path, architecture)?;
        if component.remove_rpath {
            binary::remove_rpath(&path)?;
        }
        if !component.weak_symbols.is_empty() {
            binary::weaken_symbols(&path, &component.weak_symbols)?;
        }
    }
    let path = staging.join(license_path(component));
    fs::write(&path, [component.license.as_bytes(), b"\n\n", &texts].concat())?;
    fs::set_permissions(path, Permissions::from_mode(0o644))
}

/// Renames the staged files into place. The record omits them meanwhile, so the next fetch completes an interrupted one.
fn commit(
    components: &[Component],
    staged: Vec<FetchedComponent>,
    record: &mut Vec<FetchedComponent>,
    directory: &Path,
) -> Result<(), ComponentError> {
    for known in &mut *record {
        known.files.retain(|name| !list::supplies(components, name));
    }
    record.retain(|known| !known.files.is_empty());
    create_directory(&directory.join(LICENSES))?;
    write_record(directory, record)?;
    for (component, mut new) in components.iter().zip(staged) {
        for name in component.files.keys().chain([&license_path(component)]) {
            let to = directory.join(name);
            fs::rename(directory.join(STAGING).join(name), &to).map_err(cannot_write(&to))?;
        }
        match record.iter_mut().find(|known| known.is_from(component)) {
            Some(known) => known.files.append(&mut new.files),
            None => record.push(new),
        }
    }
    record.sort_by(|one, other| one.name.cmp(&other.name));
    write_record(directory, record)
}

fn license_path(component: &Component) -> String {
    format!("{LICENSES}/{}.txt", component.name)
}

fn write_record(directory: &Path, record: &[FetchedComponent]) -> Result<(), ComponentError> {
    let text = serde_json::to_string_pretty(record).expect("it has only strings as keys") + "\n";
    let path = directory.join(RECORD);
    muster_files::replace(&path, text.as_bytes(), 0o644).map_err(FileError::from)?;
    fs::set_permissions(&path, Permissions::from_mode(0o644)).map_err(cannot_write(&path))
}

/// Creates the missing directories of a path so that every user can enter them, whatever the umask.
fn create_directory(path: &Path) -> Result<(), ComponentError> {
    let is_missing = |one: &&Path| !one.exists() && !one.as_os_str().is_empty();
    let new: Vec<_> = path.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(path)
        .and_then(|()| {
            new.iter().try_for_each(|one| fs::set_permissions(one, Permissions::from_mode(0o755)))
        })
        .map_err(cannot_write(path))
}

/// Waits for another fetch that uses the directory.
fn lock(directory: &Path) -> Result<File, ComponentError> {
    let handle = File::open(directory).map_err(cannot_write(directory))?;
    handle.lock().map_err(cannot_write(directory))?;
    Ok(handle)
}

fn cannot_write(path: &Path) -> impl FnOnce(io::Error) -> ComponentError {
    move |error| ComponentError::Write(path.to_owned(), error)
}
