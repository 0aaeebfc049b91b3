//! Gathers the inputs of the conditions that a control-plane node has in its memory.

use muster_gossip::{LivenessState, LivenessView};
use muster_state::ClusterState;
use openraft::rt::WatchReceiver as _;

use super::inputs::HealthInputs;
use crate::process::clock::cluster_now;
use crate::raft::RaftGroup;
use crate::status::StatusReader;

/// Returns the inputs of [`InputCost::Local`](super::inputs::InputCost::Local).
pub(crate) fn gather<'a>(
    state: &'a ClusterState,
    group: &RaftGroup,
    liveness: &LivenessView,
    status: &StatusReader,
) -> HealthInputs<'a> {
    let down = liveness.iter().filter(|(_, seen)| seen.state == LivenessState::Down);
    let leaderless = group.leader().is_none().then(|| {
        let seconds = group.leaderless_for().as_secs();
        format!("{} has had no leader for {seconds} s", state.name_or_id(&group.me()))
    });
    let metrics = group.metrics();
    let raft_voters = metrics.borrow_watched().membership_config.membership().voter_ids().collect();
    HealthInputs {
        rollout_time: group.deadline_time(),
        leaderless,
        raft_voters,
        silent: down.map(|(id, _)| *id).filter(|id| state.member(id).is_some()).collect(),
        has_listed_nodes: status.get(|node| node.kubernetes.has_listed_nodes),
        cordoned: status.get(|node| node.kubernetes.cordoned.clone()),
        shortages: status.get(|node| node.kubernetes.shortages.clone()),
        mass_failure: status.get(|node| node.kubernetes.mass_failure.clone()),
        ..HealthInputs::new(state, cluster_now(state))
    }
}
