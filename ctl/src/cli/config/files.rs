//! The files of a configuration on this machine: one file, a directory, or standard input.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use muster_config::{ClusterConfig, ConfigFilesError, MAX_BYTES, SourceNode};
use muster_messages::operator::ConfigFile;
use muster_types::ConfigFiles;
use similar::TextDiff;

use crate::cli::failure::{CommandError, ExitCode};
use crate::files::{self, FileError};
use crate::output::print_notice;

/// Name of a configuration that is not a directory, so that the same text is always the same version.
pub(super) const SINGLE_FILE: &str = "cluster.yaml";

/// Path that stands for the standard input.
pub(super) const STDIN: &str = "-";

/// Completes the place of a key of a patch without any text after it.
pub(super) const BLANK_REMOVES: &str =
    "has no value, which removes the setting; if that is meant, write null";

/// Error of reading the files.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigInputError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot read the directory {}", .0.display())]
    Directory(PathBuf, #[source] io::Error),
    #[error(
        "{} has no file that ends in .yaml or .yml\n\
         try: for a configuration without settings, an empty file cluster.yaml",
        .0.display()
    )]
    NoFiles(PathBuf),
    #[error(
        "the input is empty, perhaps because the command before the pipe has failed\n\
         try: for a configuration without settings, an empty file cluster.yaml"
    )]
    EmptyInput,
    #[error("the configuration has mistakes; nothing was changed\n{0}")]
    Invalid(ConfigFilesError),
    #[error(
        "this describes one machine, not the cluster; nothing was changed\n{0}\n\
         try: for a document of Talos, musterctl apply-config --nodes NODE --file FILE on a member, \
         or musterctl config import FILE for a new cluster; for node.yaml, musterd --check"
    )]
    MachineDocument(ConfigFilesError),
    #[error("these flags or labels cannot be added to a cluster\n{0}")]
    RefusedAdditions(String),
}

impl CommandError for ConfigInputError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Invalid(_) | Self::MachineDocument(_) | Self::RefusedAdditions(_) => {
                ExitCode::Config
            }
            _ => ExitCode::Failed,
        }
    }
}

/// Reads and checks the configuration at `path`; `-` is the standard input.
pub(super) fn read_checked(path: &Path) -> Result<ConfigFiles, ConfigInputError> {
    let files = read(path)?;
    let shown = |name: &str| {
        if path.is_dir() { path.join(name) } else { path.to_owned() }.display().to_string()
    };
    let Err(mut error) = ClusterConfig::parse(&files) else {
        for warning in files.iter().flat_map(|(name, text)| empty_values(&shown(name), text)) {
            print_notice(&warning);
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

/// Returns a warning for each empty value of a valid file that widens a selection or removes settings.
fn empty_values(file: &str, text: &str) -> Vec<String> {
    let documents = SourceNode::read_all(file, text).unwrap_or_default();
    let Some(root) = documents.first().filter(|root| !root.is_empty()) else {
        return vec![format!("{file} has no settings: any that it had before are removed")];
    };
    let mut warnings = Vec::new();
    let (patches, sections): (Vec<_>, Vec<_>) =
        root.pairs().iter().partition(|(key, _)| key == "patches");
    for place in sections.iter().flat_map(|(_, section)| section.blanks()) {
        warnings.push(format!("{place} has no value, so it is not set"));
    }
    for patch in patches.iter().flat_map(|(_, list)| list.items()) {
        let conditions = patch.at("match").into_iter().flat_map(SourceNode::pairs);
        let labels = patch.at("match.labels").into_iter().flat_map(SourceNode::pairs);
        for (_, empty) in conditions.chain(labels).filter(|(_, value)| value.is_empty()) {
            warnings.push(format!(
                "{} is empty, so the patch selects nodes regardless of it",
                empty.place
            ));
        }
        for place in patch.at("patch").into_iter().flat_map(SourceNode::blanks) {
            warnings.push(format!("{place} {BLANK_REMOVES}"));
        }
    }
    warnings
}

/// Returns the YAML files of a directory, and its subdirectories, each by name. Names every other file in a notice,
/// except hidden ones of editors and version control.
pub(super) fn list(directory: &Path) -> Result<(Vec<PathBuf>, Vec<PathBuf>), ConfigInputError> {
    let failed = |error| ConfigInputError::Directory(directory.to_owned(), error);
    let entries = directory.read_dir().map_err(failed)?.map(|entry| Ok(entry?.path()));
    let (mut files, mut directories) = (Vec::new(), Vec::new());
    for entry in entries.collect::<io::Result<BTreeSet<_>>>().map_err(failed)? {
        let is_yaml = entry.extension().is_some_and(|end| end == "yaml" || end == "yml");
        let is_hidden =
            entry.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        match (is_hidden, is_yaml) {
            (true, false) => {}
            (true, true) => skip(&entry, "it is hidden"),
            _ if entry.is_dir() => directories.push(entry),
            (false, true) => files.push(entry),
            (false, false) => skip(&entry, "its name does not end in .yaml or .yml"),
        }
    }
    Ok((files, directories))
}

pub(super) fn skip(path: &Path, why: &str) {
    print_notice(&format!("{} is skipped: {why}", path.display()));
}

fn read(path: &Path) -> Result<ConfigFiles, ConfigInputError> {
    if path == Path::new(STDIN) || !path.is_dir() {
        let text = read_text(path)?;
        // A failed command before a pipe must not remove all settings. jq and yq print `null` for a missing key.
        let is_pipe = path.metadata().is_ok_and(|found| found.file_type().is_fifo());
        let is_empty = text.split_whitespace().all(|word| ["---", "null"].contains(&word));
        if is_empty && (is_pipe || path == Path::new(STDIN)) {
            return Err(ConfigInputError::EmptyInput);
        }
        return Ok([(SINGLE_FILE.to_owned(), text)].into());
    }
    let (paths, directories) = list(path)?;
    for directory in directories {
        skip(&directory, "subdirectories are not read");
    }
    let mut files = ConfigFiles::new();
    for entry in paths {
        let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
        files.insert(name, read_text(&entry)?);
    }
    if files.is_empty() { Err(ConfigInputError::NoFiles(path.to_owned())) } else { Ok(files) }
}

/// Reads one file; `-` is the standard input.
pub(super) fn read_text(path: &Path) -> Result<String, FileError> {
    let text = if path == Path::new(STDIN) {
        files::read_stdin(MAX_BYTES)
    } else {
        files::read(path, MAX_BYTES)
    };
    text.map(|text| text.to_string())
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
    fn every_empty_value_that_widens_or_removes_is_named() {
        let text = "\
machine:
  sysctls:
patches:
  - match: {role: worker, name: null, labels: {zone: }}
    patch: {machine: {files: , nodeLabels: null}}";
        let warnings = empty_values("f", text);
        let places: Vec<_> = warnings.iter().filter_map(|line| line.split(' ').nth(1)).collect();
        let in_patch = ["match.name", "match.labels.zone", "patch.machine.files"];
        assert_eq!(places[0], "machine.sysctls");
        assert_eq!(places[1..], in_patch.map(|path| format!("patches[0].{path}")));
        assert!(empty_values("f", "# nothing\n---\n")[0].starts_with("f has no settings"));
    }
}
