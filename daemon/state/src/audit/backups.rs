//! The entries of the commands about backups.

use super::AuditAction;
use crate::{AuditActor, Command};

/// Describes a command of backups or of a rebuild for the audit log; `None` for any other.
pub(super) fn describe(command: &Command) -> Option<(AuditActor, AuditAction, String)> {
    Some(match command {
        Command::SetBackupKey(set) => {
            let subject = match set.recipient {
                Some(_) if set.only_as_first => "the key of init",
                Some(_) => "a new key",
                None => "only those of cluster.backup.recipients",
            };
            (set.by, AuditAction::SetBackupKey, subject.to_owned())
        }
        Command::BeginRebuild(begin) => {
            let time = begin.backup.taken_at.to_rfc3339();
            let subject =
                format!("the backup of the cluster {} at {time}", begin.cluster_id.short());
            (begin.by, AuditAction::Rebuild, subject)
        }
        Command::FinishRebuild(finish) => (finish.by, AuditAction::Rebuild, "finished".to_owned()),
        _ => return None,
    })
}
