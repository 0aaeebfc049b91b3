//! Ends the trial of a configuration whose time is over, while this node leads. The state decides.

use std::time::Duration;

use muster_state::Command;
use muster_state::command::EndTrial;
use muster_types::error::chain;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::raft::RaftGroup;

/// Interval of the check.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until `stop`.
pub async fn run(group: RaftGroup, stop: CancellationToken) {
    while stop.run_until_cancelled(group.sleep_as_leader(POLL_INTERVAL)).await.is_some() {
        let state = group.state();
        let is_over = |ends_at| ends_at <= group.deadline_time();
        if !group.is_leader() || !state.config_trial().is_some_and(|trial| is_over(trial.ends_at)) {
            continue;
        }
        let version = state.config_version();
        let end = group.propose(Command::EndTrial(EndTrial { version }));
        match stop.run_until_cancelled(end).await {
            Some(Ok(_)) => {
                info!(%version, "no operator confirmed the configuration; it is reverted");
            }
            Some(Err(error)) => {
                debug!(error = chain(&error), "cannot end the trial of the configuration");
            }
            None => return,
        }
    }
}
