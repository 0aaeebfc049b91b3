//! `config validate`: checks files without a cluster.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;

use crate::cli::config_files::{self as files, ConfigInputError};
use crate::cli::failure::CommandFailure;
use crate::output::{Printer, Render};

/// Check a file, or a directory of files, without a cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl config validate -f cluster.yaml")]
pub(crate) struct Validate {
    /// File, directory, or - for standard input
    #[arg(short, long, value_name = "PATH")]
    file: PathBuf,
}

impl Validate {
    pub(super) fn run(self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        Ok(out.show(&check(&self.file)?)?)
    }
}

/// Judges the files as a first version, for a cluster whose network is not known.
fn check(path: &Path) -> Result<Valid, ConfigInputError> {
    let files = files::read_checked(path)?;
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
            check(file.path())
        };
        with("event-ttl").unwrap();
        let refused = with("authorization-config").unwrap_err().to_string();
        assert!(refused.contains("authorization-config conflicts"), "{refused}");
    }
}
