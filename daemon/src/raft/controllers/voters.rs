//! Reconciles Raft's membership with the registry's control-plane nodes, while this node leads. One
//! change is in flight at a time. A failed change is retried indefinitely.

use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::raft::RaftGroup;
use crate::raft::voters::next_change;
use muster_state::{ClusterState, QuorumEvidence};
use muster_types::error::chain;

/// Interval at which the leader checks the membership.
const LEADER_INTERVAL: Duration = Duration::from_millis(200);

/// Time limit for one change, after which it is evaluated again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until `stop`.
pub async fn run(group: RaftGroup, stop: CancellationToken) {
    let next = |state: &ClusterState, evidence: &QuorumEvidence| {
        let have = group.raft_membership();
        state.birth().and_then(|_| next_change(&state.control_plane_ids(), &have, evidence))
    };
    while stop.run_until_cancelled(group.sleep_as_leader(LEADER_INTERVAL)).await.is_some() {
        if !group.is_leader() || next(&group.state(), &group.recent_evidence()).is_none() {
            continue;
        }
        // Decides again, with the membership lock held, an up-to-date state and new evidence.
        let Ok((membership_lock, state)) = group.lock_membership().await else { continue };
        let is_enough = |evidence: &_| next(&state, evidence).is_some();
        let Ok(evidence) = group.collect_evidence(is_enough).await else { continue };
        let Some(change) = next(&state, &evidence) else { continue };
        info!(?change, "changing Raft membership");
        match timeout(CHANGE_TIMEOUT, membership_lock.perform(change)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                warn!(error = chain(&error), "Raft membership change failed; retrying");
            }
            Err(_) => warn!("Raft membership change timed out; retrying"),
        }
    }
}
