//! `config validate`: checks files without a cluster.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use super::files;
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
        let files = files::read_checked(&self.file)?;
        Ok(out.show(&Valid { files: files.into_keys().collect() })?)
    }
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
