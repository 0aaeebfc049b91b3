//! Why a backup cannot be used, and what to try.

use muster_backup::OpenBackupError;
use muster_types::error::chain;

use crate::cli::failure::{CommandError, ExitCode};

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
