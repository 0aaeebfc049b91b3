//! The files of a configuration on this machine: one file, a directory, or standard input.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use muster_config::{ClusterConfig, ConfigFilesError, MAX_BYTES};
use muster_messages::operator::ConfigFile;
use muster_types::ConfigFiles;
use similar::TextDiff;

use crate::cli::failure::{CommandError, ExitCode};
use crate::files::{self, FileError};

/// Name of a configuration that is not a directory, so that the same text is always the same version.
pub(super) const SINGLE_FILE: &str = "cluster.yaml";

/// Path that stands for the standard input.
pub(super) const STDIN: &str = "-";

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
         try: musterctl config import FILE for a document of Talos, musterd --check for node.yaml"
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
    let Err(mut error) = ClusterConfig::parse(&files) else { return Ok(files) };
    for (name, _) in &mut error.0 {
        *name =
            if path.is_dir() { path.join(&name) } else { path.to_owned() }.display().to_string();
    }
    let mut problems = error.0.iter().flat_map(|(_, error)| &error.problems);
    if problems.any(|problem| problem.path == "machine.type") {
        return Err(ConfigInputError::MachineDocument(error));
    }
    Err(ConfigInputError::Invalid(error))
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
    let failed = |error| ConfigInputError::Directory(path.to_owned(), error);
    let mut files = ConfigFiles::new();
    for entry in path.read_dir().map_err(failed)? {
        let entry = entry.map_err(failed)?.path();
        let is_yaml = entry.extension().is_some_and(|end| end == "yaml" || end == "yml");
        let name = entry.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if is_yaml && !name.starts_with('.') {
            files.insert(name.to_owned(), read_text(&entry)?);
        }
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
