//! Nodes on which a release fails after it was accepted. They keep the upgrade from further nodes.

use muster_types::NodeId;
use muster_types::text::short_list;

use super::{Disruption, NodeProgress, Rollout, RolloutObservation};
use crate::ClusterState;
use crate::command::RolloutStep;

/// Number of upgraded nodes that stay under observation. The first ones have run the release for the longest time.
const MAX_WATCHED: usize = 24;

impl Rollout {
    /// Returns the nodes that have accepted the release of this upgrade, and are still observed.
    pub fn watched(&self) -> impl Iterator<Item = NodeId> {
        let count =
            if matches!(self.disruption, Disruption::Upgrade { .. }) { MAX_WATCHED } else { 0 };
        let done = self.nodes.iter().filter(|node| node.progress == NodeProgress::Done);
        done.map(|node| node.node).take(count)
    }
}

/// Pauses the rollout if a node reports a failure of the release that it had accepted.
pub(super) fn halt(
    state: &ClusterState,
    rollout: &Rollout,
    observed: &RolloutObservation,
) -> Option<RolloutStep> {
    let (node, why) = observed.denied.iter().find(|(node, _)| {
        rollout.watched().any(|watched| watched == **node)
            || rollout.is_past_first_stage() && state.is_control_plane(node)
    })?;
    let reason = format!(
        "the release has failed on {}: {why}; run `musterctl rollback`, or abort the rollout and upgrade with \
         --retry-failed",
        state.name_or_id(node)
    );
    Some(RolloutStep::Halt { reason })
}

/// Returns a reason to wait if half of the upgraded nodes of a role are silent: they may be unable to fall back.
/// A few machines that are off do not hold a large cluster back.
pub(super) fn silence(
    state: &ClusterState,
    rollout: &Rollout,
    observed: &RolloutObservation,
) -> Option<String> {
    let members = rollout.watched().filter(|node| state.member(node).is_some());
    let (control_plane, workers): (Vec<_>, Vec<_>) =
        members.partition(|node| state.is_control_plane(node));
    [control_plane, workers].into_iter().find_map(|nodes| {
        let silent = nodes.iter().filter(|node| !observed.nodes.contains_key(node));
        let silent: Vec<_> = silent.map(|node| state.name_or_id(node)).collect();
        (!silent.is_empty() && 2 * silent.len() >= nodes.len()).then(|| {
            format!(
                "{} got the release and must answer again (`musterctl status`, `musterctl rollback`)",
                short_list(&silent)
            )
        })
    })
}
