//! The key that backups are sealed for, unless the configuration names others.
//!
//! It is not in the configuration, because `config apply` of the owner's files would remove it.

use muster_messages::OperatorMethod;
use serde::{Deserialize, Serialize};

use crate::command::SetBackupKey;
use crate::{ClusterState, CommandOutcome, CommandRefusal, RefusalKind};

/// Bytes of a public key. A post-quantum one has 1,959.
const MAX_RECIPIENT: usize = 4096;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct BackupKey {
    recipient: Option<String>,
    /// A context that still has the key of `init` must not bring it back.
    was_set: bool,
}

impl BackupKey {
    pub(super) const fn set_to(recipient: Option<String>) -> Self {
        Self { recipient, was_set: true }
    }
}

impl ClusterState {
    /// The public key. Whoever knows it can forge a backup, so it is not shown.
    pub fn backup_key(&self) -> Option<&str> {
        self.backup_key.recipient.as_deref()
    }

    /// Returns true if the cluster has, or has had, such a key.
    pub const fn had_backup_key(&self) -> bool {
        self.backup_key.was_set
    }

    pub(super) fn set_backup_key(
        &mut self,
        set: &SetBackupKey,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&set.by, OperatorMethod::SetBackupKey)?;
        if set.recipient.as_ref().is_some_and(|key| key.len() > MAX_RECIPIENT) {
            let message = format!("a public key has at most {MAX_RECIPIENT} bytes");
            return Err(CommandRefusal::new(RefusalKind::Invalid, message));
        }
        let new = BackupKey::set_to(set.recipient.clone());
        if new == self.backup_key || set.only_as_first && self.had_backup_key() {
            return Ok(CommandOutcome::Unchanged);
        }
        self.backup_key = new;
        Ok(CommandOutcome::Done)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::Command;
    use crate::fixtures::{ADMIN, OPERATOR, by};
    use crate::tests::key_holders::cluster;

    pub(crate) fn set(recipient: Option<&str>, only_as_first: bool, operator: u8) -> Command {
        let recipient = recipient.map(str::to_owned);
        Command::SetBackupKey(SetBackupKey { recipient, only_as_first, by: by(operator) })
    }

    #[test]
    fn only_an_admin_sets_the_key_and_the_first_one_does_not_return() {
        let mut replica = cluster(7);
        let refusal = replica.refused(set(Some("age1thief"), false, OPERATOR));
        assert_eq!(refusal.kind, RefusalKind::NotAllowed);
        replica.done(set(Some("age1first"), true, ADMIN));
        for later in [Some("age1second"), None] {
            replica.done(set(later, false, ADMIN));
            assert_eq!(replica.run(set(Some("age1first"), true, ADMIN)), CommandOutcome::Unchanged);
            assert_eq!(replica.restored().backup_key(), later);
        }
        assert!(replica.state.audit().all(|entry| !entry.subject.contains("age1")));
        assert_eq!(cluster(6).refused(set(None, false, ADMIN)).kind, RefusalKind::NotEnabled);
    }
}
