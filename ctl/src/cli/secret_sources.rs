//! The variables and files of this machine from which references such as `!env NAME` take their values.

use std::collections::{BTreeMap, BTreeSet};
use std::env::{self, VarError};
use std::path::{Path, PathBuf};

use clap::Args;
use muster_config::{
    ConfigError, ConfigFilesError, MAX_BYTES, ValueSource, referenced_files, resolve_references,
    with_placeholders,
};

use crate::cli::failure::{CommandError, ExitCode};
use crate::files::{self, FileError};

/// Path that stands for the standard input.
pub(super) const STDIN: &str = "-";

/// Option of the commands that resolve references.
#[derive(Debug, Default, Args)]
pub(crate) struct SecretsOption {
    /// YAML file with the values of `!secret KEY`, or - for standard input
    #[arg(long, value_name = "PATH")]
    secrets_file: Option<PathBuf>,
}

impl SecretsOption {
    pub(crate) fn sources(&self) -> SecretSources {
        let secrets_file = self.secrets_file.clone();
        SecretSources { mode: Mode::Values, secrets_file, ..SecretSources::none() }
    }
}

/// The references that have no usable value.
#[derive(Debug, thiserror::Error)]
#[error("cannot resolve the references; nothing was changed\n{0}")]
pub(crate) struct ReferenceError(pub(super) ConfigFilesError);

impl ReferenceError {
    pub(super) fn in_file(name: &str, error: ConfigError) -> Self {
        Self(ConfigFilesError(vec![(name.to_owned(), error)]))
    }
}

impl CommandError for ReferenceError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Config
    }
}

/// What takes the place of a reference.
enum Mode {
    Nothing,
    Placeholders,
    Values,
}

/// The sources of one command.
pub(crate) struct SecretSources {
    mode: Mode,
    secrets_file: Option<PathBuf>,
    /// The result for each file, by its [`identity`]. A pipe, as `sops exec-file` makes it, can be read only once.
    read: BTreeMap<PathBuf, Result<String, String>>,
}

impl SecretSources {
    /// For a text that may come from the cluster. Its references stay, so the parser refuses them.
    pub(crate) fn none() -> Self {
        Self { mode: Mode::Nothing, secrets_file: None, read: BTreeMap::new() }
    }

    /// For a check without secrets. Reads no variable and no file.
    pub(super) fn placeholders() -> Self {
        Self { mode: Mode::Placeholders, ..Self::none() }
    }

    /// Returns the text with the values of its references. `file` has the text, unless it is an argument.
    pub(super) fn resolve(
        &mut self,
        text: &str,
        file: Option<&Path>,
    ) -> Result<String, ConfigError> {
        match self.mode {
            Mode::Nothing => Ok(text.to_owned()),
            Mode::Placeholders => with_placeholders(text),
            Mode::Values => resolve_references(text, |source| self.value(source, file)),
        }
    }

    /// Returns the [`identity`] of each file that has secrets for these texts.
    pub(super) fn files_of(&self, texts: &BTreeMap<PathBuf, String>) -> BTreeSet<PathBuf> {
        let named = texts.iter().flat_map(|(file, text)| {
            referenced_files(text).into_iter().map(move |path| locate(&path, Some(file)))
        });
        named.chain(self.secrets_file.clone()).map(|path| identity(&path)).collect()
    }

    /// Keeps the text of a file that the caller has read.
    pub(super) fn remember(&mut self, path: &Path, text: String) {
        self.read.insert(identity(path), Ok(text));
    }

    fn value(&mut self, source: ValueSource<'_>, file: Option<&Path>) -> Result<String, String> {
        let path = match source {
            ValueSource::Variable(name) => {
                return env::var(name).map_err(|error| match error {
                    VarError::NotPresent => format!("{source} is not set; export it"),
                    // The error's own text has the value.
                    VarError::NotUnicode(_) => format!("{source} is not UTF-8"),
                });
            }
            ValueSource::File(path) => locate(path, file),
            ValueSource::SecretsFile => {
                self.secrets_file.clone().ok_or("!secret needs a file; add --secrets-file PATH")?
            }
        };
        let read = || {
            read_text(&path).map_err(|error| match &error {
                FileError::Read(_, cause) => format!("{error}: {cause}"),
                _ => error.to_string(),
            })
        };
        self.read.entry(identity(&path)).or_insert_with(read).clone()
    }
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

/// Returns the same path for all names of a file. A file that is missing, or an unnamed pipe, keeps its name.
pub(super) fn identity(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Returns the file that a reference in `file` names. A text from a pipe has no directory, so it has the current one.
fn locate(path: &str, file: Option<&Path>) -> PathBuf {
    if let Some((below, home)) = path.strip_prefix("~/").zip(env::home_dir()) {
        return home.join(below);
    }
    let is_descriptor =
        |file: &Path| ["/dev/stdin", "/dev/fd"].iter().any(|at| file.starts_with(at));
    let directory =
        file.filter(|file| file.is_file() && !is_descriptor(file)).and_then(Path::parent);
    // With `.`, a file named `-` is not the standard input.
    directory.filter(|one| !one.as_os_str().is_empty()).unwrap_or(Path::new(".")).join(path)
}
