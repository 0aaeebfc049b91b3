//! `backup verify`: reads all of a backup, without a cluster.

use std::path::PathBuf;

use clap::Args;
use muster_config::ClusterConfig;
use muster_types::error::chain;
use serde::Serialize;

use super::open::open;
use super::view::BackupView;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::parse;
use crate::client::ApiClient;
use crate::output::{Printer, Render};

/// Open a backup, and check that etcd's data, every Secret and the configuration can be read; needs no cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl backup verify --identity prod/backup.key      the newest one in the cluster's bucket\n  \
    musterctl backup verify s3://backups/prod --identity prod/backup.key\n  \
    musterctl backup verify prod.backup --identity prod/backup.key")]
pub(super) struct Verify {
    /// A file, the URL of an object, or `s3://BUCKET/PREFIX` for the newest backup there [default: the cluster's bucket]
    #[arg(value_name = "BACKUP", value_parser = parse::path)]
    backup: Option<PathBuf>,
    /// The file with the backup's private key
    #[arg(long, value_name = "KEY", value_parser = parse::path)]
    identity: PathBuf,
}

#[derive(Debug, thiserror::Error)]
enum VerifyError {
    #[error("the backup cannot be restored: {0}\ntry: an earlier backup")]
    Unreadable(String),
    #[error("the backup can be read, but {0}\ntry: `musterctl health`, then another backup")]
    Unreliable(String),
}

impl CommandError for VerifyError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Unreadable(_) => ExitCode::Failed,
            Self::Unreliable(_) => ExitCode::NotReady,
        }
    }
}

impl Verify {
    pub(super) async fn run(
        self,
        api: Option<&mut ApiClient>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let opened = open((self.backup.as_deref(), &self.identity), api, out).await?;
        let (parts, etcd) = (&opened.backup.parts, &opened.backup.etcd);
        let secrets = etcd.read_secrets(&parts.secrets_keys());
        let secrets = secrets.map_err(|error| VerifyError::Unreadable(chain(&error)))?;
        ClusterConfig::parse(&parts.description.config_files.clone().into_iter().collect())
            .map_err(|error| VerifyError::Unreadable(error.to_string()))?;
        let view = Verified { backup: BackupView::new(&opened), secrets };
        out.show_before_verdict(&view)?;
        view.backup.problem.map_or(Ok(()), |problem| Err(VerifyError::Unreliable(problem).into()))
    }
}

#[derive(Debug, Serialize)]
struct Verified {
    #[serde(flatten)]
    backup: BackupView,
    /// Number of the Secrets that were decrypted.
    secrets: u64,
}

impl Render for Verified {
    fn text(&self) -> String {
        format!("{}\nSecrets    {} decrypted", self.backup.lines().join("\n"), self.secrets)
    }

    fn prose(&self) -> String {
        "The key opens the backup, and all of it can be read. It has no volumes and no images."
            .to_owned()
    }
}
