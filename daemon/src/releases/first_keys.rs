//! Ends the keys for releases and for backups that `musterctl init` has chosen, once the configuration names keys.
//! Otherwise a key that the configuration has revoked would return with the removal of that list.

use std::time::Duration;

use anyhow::Context as _;
use muster_state::command::{SetBackupKey, SetFirstReleaseKeys};
use muster_state::feature_level::{BACKUPS, FIRST_RELEASE_KEYS};
use muster_state::{AuditActor, ClusterState, Command};

use crate::config::agreed;
use crate::controller::Controller;
use crate::raft::RaftGroup;

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct FirstKeysController(pub(crate) RaftGroup);

impl Controller for FirstKeysController {
    const NAME: &'static str = "release-keys";

    async fn round(&mut self) -> anyhow::Result<Duration> {
        if are_replaced(&self.0.state()) {
            let end = SetFirstReleaseKeys { keys: Vec::new(), by: AuditActor::Cluster };
            let outcome = self.0.propose(Command::SetFirstReleaseKeys(end)).await?;
            outcome.into_result().context("cannot end the first release keys")?;
        }
        if is_backup_key_replaced(&self.0.state()) {
            let end =
                SetBackupKey { recipient: None, only_as_first: false, by: AuditActor::Cluster };
            let outcome = self.0.propose(Command::SetBackupKey(end)).await?;
            outcome.into_result().context("cannot end the first key for backups")?;
        }
        Ok(INTERVAL)
    }
}

fn are_replaced(state: &ClusterState) -> bool {
    state.feature_level() >= FIRST_RELEASE_KEYS
        && state.first_release_keys().is_none_or(|keys| !keys.is_empty())
        && state.config_trial().is_none()
        && agreed::of_state(state).is_ok_and(|config| config.names_release_keys())
}

fn is_backup_key_replaced(state: &ClusterState) -> bool {
    state.feature_level() >= BACKUPS
        && (state.backup_key().is_some() || !state.had_backup_key())
        && state.config_trial().is_none()
        && agreed::of_state(state).is_ok_and(|config| config.backup_recipients().is_some())
}
