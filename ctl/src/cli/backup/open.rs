//! Opens a backup of a whole cluster, for every command that reads one.

use std::io::BufReader;
use std::path::Path;

use muster_backup::{ClusterBackup, OpenBackupError};
use muster_types::error::chain;

use super::source;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::files;
use crate::output::Printer;

/// Bytes of a file with keys of age.
pub(super) const MAX_KEY_FILE: usize = 64 << 10;

/// A backup that was read and checked completely.
#[derive(Debug)]
pub(crate) struct OpenedBackup {
    /// The absolute path of the file, or the URL of this one object.
    pub(crate) location: String,
    pub(crate) backup: ClusterBackup,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot use {location}: {}\nnothing was changed\ntry: {}", chain(cause), advice(cause))]
pub(super) struct UnusableBackup {
    pub(super) location: String,
    pub(super) cause: OpenBackupError,
}

impl CommandError for UnusableBackup {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

fn advice(error: &OpenBackupError) -> &'static str {
    match error {
        OpenBackupError::NoKey => "the file backup.key that `musterctl init` has written",
        OpenBackupError::OtherKeys => "the key that the cluster had at the time of the backup",
        OpenBackupError::NotSealed | OpenBackupError::OnlySnapshot => {
            "`musterctl etcd restore` takes snapshots; see docs/guide/etcd-snapshots.md"
        }
        OpenBackupError::Newer(_) => "a musterctl of that version or a later one",
        OpenBackupError::Etcd(muster_backup::BackupError::Temporary { .. }) => {
            "another directory in TMPDIR"
        }
        OpenBackupError::Damaged(_) | OpenBackupError::Etcd(_) | OpenBackupError::Secrets(_) => {
            "another copy, or an earlier backup"
        }
    }
}

/// Opens a file, an object, or the newest backup below a URL or in the bucket of the cluster of `api`. Needs no cluster.
pub(crate) async fn open(
    (object, identity): (Option<&Path>, &Path),
    api: Option<&mut ApiClient>,
    out: &mut Printer<'_>,
) -> Result<OpenedBackup, CommandFailure> {
    let keys = files::read(identity, MAX_KEY_FILE)?;
    let (location, file) = Box::pin(source::fetch_backup((object, &keys), api)).await?;
    out.note(&format!("Checking {location}"));
    match ClusterBackup::open(BufReader::new(file), &keys, &std::env::temp_dir()) {
        Ok(backup) => Ok(OpenedBackup { location, backup }),
        Err(cause) => Err(UnusableBackup { location, cause }.into()),
    }
}
