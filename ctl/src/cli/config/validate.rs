//! `config validate`: checks files without a cluster.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;

use crate::cli::config_files::{self as files, ConfigInputError};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::secret_sources::{ReferenceError, SecretSources, SecretsOption};
use crate::output::{Printer, Render};

/// Check a file, or a directory of files, without a cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config validate -f cluster.yaml\n  \
    musterctl config validate -f settings --no-secrets   in the CI of a public repository")]
pub(crate) struct Validate {
    /// File, directory, or - for standard input
    #[arg(short, long, value_name = "PATH")]
    file: PathBuf,
    #[command(flatten)]
    secrets: SecretsOption,
    /// Read no variable and no file for references such as `!env NAME`, and check everything else
    #[arg(long, conflicts_with = "secrets_file")]
    no_secrets: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}\ntry: where the secrets are not at hand, add --no-secrets")]
struct WithoutSecrets(ReferenceError);

impl CommandError for WithoutSecrets {
    fn exit_code(&self) -> ExitCode {
        self.0.exit_code()
    }
}

impl Validate {
    pub(super) fn run(self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let mut sources =
            if self.no_secrets { SecretSources::placeholders() } else { self.secrets.sources() };
        match check(&self.file, &mut sources) {
            Err(ConfigInputError::References(error)) if !self.no_secrets => {
                Err(WithoutSecrets(error).into())
            }
            checked => Ok(out.show(&checked?)?),
        }
    }
}

/// Judges the files as a first version, for a cluster whose network is not known.
fn check(path: &Path, sources: &mut SecretSources) -> Result<Valid, ConfigInputError> {
    let files = files::read_checked(path, sources)?;
    files::check_first_version(&files)?;
    Ok(Valid { files: files.into_keys().collect() })
}

#[derive(Debug, Serialize)]
struct Valid {
    files: Vec<String>,
}

impl Render for Valid {
    fn prose(&self) -> String {
        "The configuration is valid.".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: the file was valid, and `config apply` refused it.
    #[test]
    fn a_flag_that_conflicts_with_those_of_muster_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let with = |flag: &str| {
            let text = format!("cluster: {{apiServer: {{extraArgs: {{{flag}: a}}}}}}");
            std::fs::write(file.path(), text).unwrap();
            check(file.path(), &mut SecretSources::none())
        };
        with("event-ttl").unwrap();
        let refused = with("authorization-config").unwrap_err().to_string();
        assert!(refused.contains("authorization-config conflicts"), "{refused}");
    }
}
