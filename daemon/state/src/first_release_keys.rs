//! The keys for releases that `musterctl init` has chosen. They count until the configuration names keys, and never again.
//!
//! They are not in the configuration, because `config apply` of the owner's files would remove them.

use muster_messages::OperatorMethod;
use muster_release::MinisignKey;
use muster_types::limits::MAX_RELEASE_KEYS;

use crate::command::SetFirstReleaseKeys;
use crate::{ClusterState, CommandOutcome, CommandRefusal, RefusalKind};

impl ClusterState {
    /// `None` until the cluster has got them, and empty once they have ended.
    pub fn first_release_keys(&self) -> Option<&[MinisignKey]> {
        self.first_release_keys.as_deref()
    }

    pub(super) fn set_first_release_keys(
        &mut self,
        set: &SetFirstReleaseKeys,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&set.by, OperatorMethod::TrustFirstReleaseKeys)?;
        if set.keys.len() > MAX_RELEASE_KEYS {
            let message = format!("a cluster trusts at most {MAX_RELEASE_KEYS} release keys");
            return Err(CommandRefusal::new(RefusalKind::Invalid, message));
        }
        let is_allowed = match self.first_release_keys() {
            None => true,
            Some(present) => set.keys.is_empty() && !present.is_empty(),
        };
        if !is_allowed {
            return Ok(CommandOutcome::Unchanged);
        }
        self.first_release_keys = Some(set.keys.clone());
        Ok(CommandOutcome::Done)
    }
}

impl SetFirstReleaseKeys {
    /// For the audit log.
    pub(super) fn describe(&self) -> String {
        if self.keys.is_empty() {
            return "only those of cluster.releases.keys".to_owned();
        }
        self.keys.iter().map(MinisignKey::to_string).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::Command;
    use crate::fixtures::{ADMIN, by};
    use crate::tests::key_holders::cluster;

    pub(crate) const KEY: &str = "RWQf6LRCGA9i53mlYecO4IzT51TGPpvWucNSCh1CBM0QTaLn73Y7GFO3";

    pub(crate) fn set(keys: &[&str]) -> Command {
        let keys = keys.iter().map(|key| key.parse().unwrap()).collect();
        Command::SetFirstReleaseKeys(SetFirstReleaseKeys { keys, by: by(ADMIN) })
    }

    #[test]
    fn the_keys_are_set_once_and_do_not_return_after_their_end() {
        let mut replica = cluster(7);
        replica.done(set(&[KEY]));
        assert_eq!(replica.run(set(&[KEY, KEY])), CommandOutcome::Unchanged);
        assert_eq!(replica.restored().first_release_keys().map(<[_]>::len), Some(1));
        replica.done(set(&[]));
        assert_eq!(replica.run(set(&[KEY])), CommandOutcome::Unchanged);
        assert_eq!(replica.restored().first_release_keys(), Some(&[][..]));
        assert_eq!(cluster(6).refused(set(&[KEY])).kind, RefusalKind::NotEnabled);
    }
}
