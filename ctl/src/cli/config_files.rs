//! The files of a configuration on this machine: one file, a directory, or standard input.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use muster_config::{
    BLANK_VALUE, ClusterConfig, ConfigFilesError, MAX_BYTES, MAX_CONFIG_FILES, NODE_FILE,
    SourceNode, has_references, merge_patch, with_placeholders,
};
use muster_messages::operator::ConfigFile;
use muster_types::text::short_lines;
use muster_types::{ConfigFiles, Role};
use similar::TextDiff;

use crate::cli::failure::{CommandError, ExitCode};
use crate::cli::secret_sources::{ReferenceError, STDIN, SecretSources, identity, read_text};
use crate::cli::upload_file::{UploadError, UploadFile};
use crate::files::FileError;
use crate::output::print_notices;

/// Name of a configuration that is not a directory, so that the same text is always the same version.
pub(super) const SINGLE_FILE: &str = "cluster.yaml";

/// Subdirectory with manifests and archives of charts.
pub(super) const UPLOADS: &str = "uploads";

/// In a directory, the file with fields of `node.yaml`, which only a new cluster takes.
pub(super) const NODE_PATCH: &str = "node.yaml";

const WITHOUT_SETTINGS: &str = "try: to remove all of its settings, write {} and add --yes";

/// Error of reading the files.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigInputError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Upload(#[from] UploadError),
    #[error(transparent)]
    References(#[from] ReferenceError),
    #[error("{} and {} are the same upload; nothing was changed\ntry: remove one of them", .0.display(), .1.display())]
    UploadTwice(PathBuf, PathBuf),
    #[error("cannot read the directory {}", .0.display())]
    Directory(PathBuf, #[source] io::Error),
    #[error("{} has no file that ends in .yaml or .yml\n{WITHOUT_SETTINGS}", .0.display())]
    NoFiles(PathBuf),
    #[error(
        "{0} is empty, perhaps because the command that writes it has failed; nothing was changed\n\
         {WITHOUT_SETTINGS}"
    )]
    Empty(String),
    #[error(
        "{} has {}, at most {} are allowed; nothing was changed\ntry: name a directory with only these documents",
        .directory.display(), .found, .max
    )]
    TooMuch { directory: PathBuf, found: String, max: usize },
    #[error("a key has no value, perhaps because a variable is not set; nothing was changed\n{}", short_lines(.0))]
    Blanks(Vec<String>),
    #[error("the configuration has mistakes; nothing was changed\n{0}")]
    Invalid(ConfigFilesError),
    #[error(
        "this describes one machine, not the cluster; nothing was changed\n{0}\n\
         try: for a document of Talos, musterctl apply-config --nodes NODE --file FILE on a member, \
         or musterctl config import FILE for a new cluster; for node.yaml, musterd --check"
    )]
    MachineDocument(ConfigFilesError),
    #[error("these settings cannot be added to a cluster\n{0}")]
    RefusedAdditions(String),
}

impl CommandError for ConfigInputError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Invalid(_)
            | Self::References(_)
            | Self::MachineDocument(_)
            | Self::RefusedAdditions(_)
            | Self::TooMuch { .. }
            | Self::UploadTwice(..)
            | Self::Blanks(_) => ExitCode::Config,
            Self::Upload(error) => error.exit_code(),
            _ => ExitCode::Failed,
        }
    }
}

/// Reads the configuration at `path`, resolves its references, and checks it; `-` is the standard input.
pub(super) fn read_checked(
    path: &Path,
    sources: &mut SecretSources,
) -> Result<ConfigFiles, ConfigInputError> {
    read_completed(path, sources, &ConfigFiles::new(), |files| files)
}

/// Returns the manifests and charts that belong to the configuration at `path`.
pub(super) fn uploads(path: &Path) -> Result<Vec<PathBuf>, ConfigInputError> {
    let directory = path.join(UPLOADS);
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    let failed = |error| ConfigInputError::Directory(directory.clone(), error);
    let entries = directory.read_dir().map_err(failed)?.map(|entry| Ok(entry?.path()));
    let mut paths = entries.collect::<io::Result<Vec<_>>>().map_err(failed)?;
    paths.retain(|path| {
        !path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
    });
    paths.sort();
    Ok(paths)
}

/// Lists the uploads of a directory in its files.
fn with_uploads(mut files: ConfigFiles, directory: &Path) -> Result<ConfigFiles, ConfigInputError> {
    let (paths, mut origins) = (uploads(directory)?, BTreeMap::new());
    check_amount(&directory.join(UPLOADS), &paths, (2 * MAX_CONFIG_FILES, usize::MAX))?;
    for path in paths {
        let upload = UploadFile::read(&path, None)?;
        let name = upload.name.clone().unwrap_or_default();
        let unusable = |_| {
            UploadError::Invalid(
                path.clone(),
                "needs a name of letters, digits, `-`, `_` and `.`".to_owned(),
            )
        };
        files = merge_patch(&files, &upload.entry(&name).map_err(unusable)?)
            .expect("an entry is a mapping");
        print_notices(upload.notice);
        if let Some(first) = origins.insert((upload.is_chart, name), path.clone()) {
            return Err(ConfigInputError::UploadTwice(first, path));
        }
    }
    Ok(files)
}

/// Returns true for a text that is no configuration, and has only fields of `node.yaml`.
fn is_node_patch(text: &str) -> bool {
    fn is_known(node: &SourceNode) -> bool {
        NODE_FILE.fields().any(|field| field.path() == node.place.path)
            || !node.pairs().is_empty() && node.pairs().iter().all(|(_, child)| is_known(child))
    }
    // Only a new cluster needs the secrets of this file.
    let Ok(text) = with_placeholders(text) else { return false };
    ClusterConfig::parse(&[(NODE_PATCH.to_owned(), text.clone())].into()).is_err()
        && SourceNode::read_all("", &text).is_ok_and(|documents| documents.iter().all(is_known))
}

/// Returns true for a file that SOPS has encrypted, unless it has settings. Those must not be left out in silence.
fn is_encrypted_secrets(text: &str) -> bool {
    SourceNode::read_all("", text).unwrap_or_default().first().is_some_and(|root| {
        root.at("sops.mac").is_some()
            && ["machine", "cluster", "patches"].iter().all(|section| root.at(section).is_none())
    })
}

/// Like [`read_checked`], for a copy of stored files. Those that are unchanged may be empty or have blanks. The text is
/// the cluster's, so no reference is resolved.
pub(super) fn read_changed(
    path: &Path,
    stored: &ConfigFiles,
) -> Result<ConfigFiles, ConfigInputError> {
    read_completed(path, &mut SecretSources::none(), stored, |files| files)
}

/// The same, for files that are valid only with what `complete` adds.
pub(super) fn read_completed(
    path: &Path,
    sources: &mut SecretSources,
    stored: &ConfigFiles,
    complete: impl FnOnce(ConfigFiles) -> ConfigFiles,
) -> Result<ConfigFiles, ConfigInputError> {
    let own = read(path, sources)?;
    // An edit of an invalid text would lose its lines.
    let is_yaml = own.values().all(|text| SourceNode::read_all("", text).is_ok());
    let files = if is_yaml { complete(with_uploads(own.clone(), path)?) } else { own.clone() };
    let shown = |name: &str| {
        if path.is_dir() { path.join(name) } else { path.to_owned() }.display().to_string()
    };
    let Err(mut error) = ClusterConfig::parse(&files) else {
        for (name, text) in own.iter().filter(|(name, text)| stored.get(*name) != Some(*text)) {
            check_new(&shown(name), text)?;
        }
        return Ok(files);
    };
    for (name, _) in &mut error.0 {
        *name = shown(name);
    }
    let mut documents = files.values().flat_map(|text| SourceNode::read_all("", text)).flatten();
    if documents.any(|one| one.at("machine.type").or(one.at("kind")).is_some()) {
        return Err(ConfigInputError::MachineDocument(error));
    }
    Err(ConfigInputError::Invalid(error))
}

/// Refuses what a failed template leaves of a valid file. jq and yq print `null` for a missing key.
pub(super) fn check_new(file: &str, text: &str) -> Result<(), ConfigInputError> {
    let documents = SourceNode::read_all(file, text).unwrap_or_default();
    if documents.is_empty() {
        let is_input = [STDIN, "/dev/stdin"].contains(&file);
        return Err(ConfigInputError::Empty(if is_input { "the input" } else { file }.to_owned()));
    }
    let blanks = muster_config::blanks(text);
    if !blanks.is_empty() {
        let lines = blanks.iter().map(|blank| format!("{file}:{blank}"));
        return Err(ConfigInputError::Blanks(lines.collect()));
    }
    Ok(())
}

/// Refuses what a cluster would not take as its first version. Its network is not known.
pub(super) fn check_first_version(files: &ConfigFiles) -> Result<ClusterConfig, ConfigInputError> {
    let config = ClusterConfig::parse(files).map_err(ConfigInputError::Invalid)?;
    let empty = ClusterConfig::default();
    config.check_additions(&empty, None).map_err(ConfigInputError::RefusedAdditions)?;
    config.check_unit_files_alone().map_err(ConfigInputError::RefusedAdditions)?;
    let mut lines = config.new_idle_deletions(&empty);
    // The role of a named node is not known either.
    let as_worker = config.merge_problems(&config.sample_nodes(Role::Worker));
    let as_control_plane = config.merge_problems(&config.sample_nodes(Role::ControlPlane));
    lines.extend(as_worker.intersection(&as_control_plane).cloned());
    if lines.is_empty() {
        Ok(config)
    } else {
        Err(ConfigInputError::RefusedAdditions(short_lines(lines)))
    }
}

/// Refuses the keys of patches without any text after them.
pub(super) fn reject_blanks<'a>(
    patches: impl IntoIterator<Item = &'a SourceNode>,
) -> Result<(), ConfigInputError> {
    let places = patches.into_iter().flat_map(SourceNode::blanks);
    let lines: Vec<_> = places.map(|place| format!("{place}: {BLANK_VALUE}")).collect();
    if lines.is_empty() { Ok(()) } else { Err(ConfigInputError::Blanks(lines)) }
}

/// The entries of a directory, each kind by name, without the hidden ones of editors and version control.
#[derive(Default)]
struct Listing {
    yaml_files: Vec<PathBuf>,
    directories: Vec<PathBuf>,
    /// Each with the reason.
    skipped: Vec<(PathBuf, &'static str)>,
}

impl Listing {
    fn of(directory: &Path) -> Result<Self, ConfigInputError> {
        let failed = |error| ConfigInputError::Directory(directory.to_owned(), error);
        let entries = directory.read_dir().map_err(failed)?.map(|entry| Ok(entry?.path()));
        let mut listing = Self::default();
        for entry in entries.collect::<io::Result<BTreeSet<_>>>().map_err(failed)? {
            let is_yaml = entry.extension().is_some_and(|end| end == "yaml" || end == "yml");
            let is_hidden =
                entry.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
            match (is_hidden, is_yaml) {
                (true, false) => {}
                (true, true) => listing.skipped.push((entry, "it is hidden")),
                _ if entry.is_dir() => listing.directories.push(entry),
                (false, true) => listing.yaml_files.push(entry),
                (false, false) => {
                    listing.skipped.push((entry, "its name does not end in .yaml or .yml"));
                }
            }
        }
        Ok(listing)
    }
}

/// Returns the YAML files of a directory, and its subdirectories. Names every other file in a notice.
pub(super) fn list(directory: &Path) -> Result<(Vec<PathBuf>, Vec<PathBuf>), ConfigInputError> {
    let Listing { yaml_files, directories, skipped } = Listing::of(directory)?;
    print_notices(skipped.iter().map(|(path, why)| skipping(path, why)));
    Ok((yaml_files, directories))
}

/// Returns the notice for a file that is not read.
pub(super) fn skipping(path: &Path, why: &str) -> String {
    format!("{} is skipped: {why}", path.display())
}

/// Refuses more files or bytes than these limits, before any file is read.
pub(super) fn check_amount(
    directory: &Path,
    files: &[PathBuf],
    (max_files, max_bytes): (usize, usize),
) -> Result<(), ConfigInputError> {
    let refuse =
        |found, max| Err(ConfigInputError::TooMuch { directory: directory.to_owned(), found, max });
    if files.len() > max_files {
        return refuse(format!("{} YAML files", files.len()), max_files);
    }
    let bytes: u64 = files.iter().filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    // UTF-16 has twice the bytes of the text that counts.
    if bytes / 2 > max_bytes as u64 {
        return refuse(format!("{bytes} bytes of YAML"), max_bytes);
    }
    Ok(())
}

/// Returns the texts with the values of their references.
fn read(path: &Path, sources: &mut SecretSources) -> Result<ConfigFiles, ConfigInputError> {
    let is_directory = path != Path::new(STDIN) && path.is_dir();
    let texts = if is_directory {
        read_directory(path, sources)?
    } else {
        [(path.to_owned(), read_text(path)?)].into()
    };
    let (mut files, mut errors) = (ConfigFiles::new(), Vec::new());
    for (file, text) in texts {
        let own_name = file.file_name().unwrap_or_default().to_string_lossy();
        let name = if is_directory { own_name.as_ref() } else { SINGLE_FILE };
        if name == NODE_PATCH && is_node_patch(&text) {
            continue;
        }
        match sources.resolve(&text, Some(&file)) {
            Ok(text) => drop(files.insert(name.to_owned(), text)),
            Err(error) => errors.push((file.display().to_string(), error)),
        }
    }
    if errors.is_empty() { Ok(files) } else { Err(ReferenceError(ConfigFilesError(errors)).into()) }
}

/// Returns the YAML files of a directory as they were written, without those that have its secrets.
fn read_directory(
    path: &Path,
    sources: &mut SecretSources,
) -> Result<BTreeMap<PathBuf, String>, ConfigInputError> {
    let Listing { yaml_files, directories, mut skipped } = Listing::of(path)?;
    check_amount(path, &yaml_files, (MAX_CONFIG_FILES, MAX_BYTES))?;
    let mut texts = BTreeMap::new();
    for file in yaml_files {
        let text = read_text(&file)?;
        sources.remember(&file, text.clone());
        texts.insert(file, text);
    }
    let secret_files = sources.files_of(&texts);
    let has_secrets = |entry: &Path| {
        let entry = identity(entry);
        secret_files.iter().any(|file| file.starts_with(&entry))
    };
    // A file that refers to itself must not vanish.
    texts.retain(|file, text| {
        has_references(text) || !(has_secrets(file) || is_encrypted_secrets(text))
    });

    let (uploads, others): (Vec<_>, Vec<_>) =
        directories.into_iter().partition(|below| below.ends_with(UPLOADS));
    skipped.extend(
        others.into_iter().map(|below| (below, "of the subdirectories only `uploads` is read")),
    );
    let is_of_sops = |entry: &Path| {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        name.contains(".sops.") || name.contains(".enc.")
    };
    skipped.retain(|(entry, _)| !has_secrets(entry) && !is_of_sops(entry));
    print_notices(skipped.iter().map(|(entry, why)| skipping(entry, why)));
    if texts.is_empty() && uploads.is_empty() {
        return Err(ConfigInputError::NoFiles(path.to_owned()));
    }
    Ok(texts)
}

pub(super) fn from_messages(files: Vec<ConfigFile>) -> ConfigFiles {
    files.into_iter().map(|file| (file.name, file.text)).collect()
}

pub(super) fn to_messages(files: ConfigFiles) -> Vec<ConfigFile> {
    files.into_iter().map(|(name, text)| ConfigFile { name, text }).collect()
}

/// Unified diffs of the files that differ.
pub(super) fn diff(before: &ConfigFiles, after: &ConfigFiles) -> String {
    let names: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let mut text = String::new();
    for name in names {
        let [old, new] = [before, after].map(|files| files.get(name).map_or("", String::as_str));
        if old != new {
            let diff = TextDiff::from_lines(old, new);
            text.push_str(&diff.unified_diff().header(name, name).to_string());
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_a_failed_template_leaves_is_refused_also_in_a_directory() {
        let directory = tempfile::tempdir().unwrap();
        let (file, root) = (directory.path().join("b.yaml"), directory.path());
        std::fs::write(root.join("a.yaml"), "machine: {nodeLabels: {a: b}}").unwrap();
        let patch = |selector: &str, value: &str| {
            format!(
                "patches: [{{match: {{role: worker, name: {selector}}}, patch: {{machine: {{files: {value}}}}}}}]"
            )
        };
        let empty = [
            "",
            " \n\t\n",
            "# nothing\r\n",
            "\u{feff}",
            "\u{feff}---\n...\n",
            "null\n",
            "---\n~\n---\n",
        ];
        for text in empty.map(str::to_owned).into_iter().chain([patch("", "[]"), patch("a", "")]) {
            std::fs::write(&file, &text).unwrap();
            for path in [file.as_path(), root] {
                let error = read_checked(path, &mut SecretSources::none()).unwrap_err();
                let is_named =
                    matches!(error, ConfigInputError::Empty(_) | ConfigInputError::Blanks(_));
                assert!(is_named && error.to_string().contains("b.yaml"), "{text:?}: {error}");
            }
            read_changed(root, &read(root, &mut SecretSources::none()).unwrap()).unwrap();
        }
        for text in ["{}".to_owned(), patch("a", "null")] {
            std::fs::write(&file, text).unwrap();
            read_checked(root, &mut SecretSources::none()).unwrap();
        }
    }
}
