//! `backup`: backups of the whole cluster.

mod credentials;
mod download;
mod error;
mod key;
mod list;
pub(super) mod open;
pub(super) mod source;
mod take;
mod verify;
pub(super) mod view;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::failure::CommandFailure;
use super::parse;
use crate::client::ApiClient;
use crate::context::ContextError;
use crate::output::Printer;

/// Take a backup of the whole cluster, to its bucket or to FILE
///
/// A backup has etcd's data, the keys of Kubernetes, the operators, the configuration and its uploads. It has no volumes
/// and no images. A node seals it for the cluster's backup key, so the role `backup` cannot read it.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  \
    musterctl backup                  to the bucket\n  \
    musterctl backup prod.backup\n  \
    musterctl backup verify prod.backup --identity prod/backup.key"
)]
pub(crate) struct Backup {
    /// Path of the new file; `-` for standard output [default: the cluster's bucket]
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<BackupCommand>,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    List(list::List),
    Verify(verify::Verify),
    Key(key::Key),
}

impl Backup {
    pub(crate) async fn run(
        self,
        api: impl FnOnce() -> Result<ApiClient, ContextError>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self.command {
            None => take::run(self.file, &mut api()?, out).await,
            Some(BackupCommand::List(list)) => list.run(api().ok().as_mut(), out).await,
            Some(BackupCommand::Verify(verify)) => verify.run(api().ok().as_mut(), out).await,
            Some(BackupCommand::Key(key)) => key.run(&mut api()?, out).await,
        }
    }
}
