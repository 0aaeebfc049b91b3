//! Ends the trial of a configuration whose time is over. The state decides.

use std::time::Duration;

use anyhow::Context as _;
use muster_state::command::EndTrial;
use muster_state::{ClusterState, Command};
use tracing::info;

use crate::controller::{Controller, UNTIL_CHANGED};
use crate::raft::RaftGroup;

/// Interval of the check during a trial.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct TrialController(pub(crate) RaftGroup);

impl Controller for TrialController {
    const NAME: &'static str = "config-trial";

    async fn round(&mut self) -> anyhow::Result<Duration> {
        let state = self.0.state();
        let Some(trial) = state.config_trial() else { return Ok(UNTIL_CHANGED) };
        if trial.ends_at <= self.0.deadline_time() {
            let version = state.config_version();
            let end = Command::EndTrial(EndTrial { version });
            self.0.propose(end).await.context("cannot end the trial of the configuration")?;
            info!(%version, "no operator confirmed the configuration; it is reverted");
        }
        Ok(POLL_INTERVAL)
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        state.config_trial().is_some()
    }
}
