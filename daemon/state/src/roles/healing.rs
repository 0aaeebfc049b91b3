//! The decision to replace a silent control-plane node by a standby.
//!
//! Silence never proves that a machine is off. So the node is demoted and not removed: its Node and its pods stay, and the
//! changes of Raft's and etcd's membership keep it from voting.

use std::collections::BTreeSet;

use muster_types::NodeId;

use super::{decide_role_change, promotion_obstacles};
use crate::command::ChangeRoles;
use crate::rollout::RolloutObservation;
use crate::{AuditActor, ClusterState, QuorumEvidence};

/// Returns the control-plane nodes that answer neither Raft's leader nor in etcd.
pub fn silent_voters(state: &ClusterState, evidence: &QuorumEvidence) -> BTreeSet<NodeId> {
    let has_member = |node: &NodeId| state.etcd().voters().all().any(|it| it == (*node, true));
    let mut nodes = state.control_plane_ids();
    nodes.retain(|node| {
        !evidence.answers(node) && (evidence.etcd_silent.contains(node) || !has_member(node))
    });
    nodes
}

/// Returns the reasons why a node that has been silent for the grace period is not replaced now.
pub fn healing_obstacles(
    state: &ClusterState,
    observed: &RolloutObservation,
    silent: NodeId,
) -> Vec<String> {
    let (by, decided_index) = (AuditActor::Cluster, state.index());
    let demotion = ChangeRoles { demote: Some(silent), promote: None, by, decided_index };
    let refusal = decide_role_change(state, &observed.evidence, &demotion).err();
    let mut found = promotion_obstacles(state, observed, Some(silent));
    found.extend(refusal.map(|refusal| refusal.message));
    if state.has_newer_data(&silent) || state.diverged().any(|(node, _)| *node == silent) {
        found.push("it may have newer data, which a demotion would erase".to_owned());
    }
    if state.standbys().next().is_none() {
        found.push("no standby is left".to_owned());
    }
    found
}
