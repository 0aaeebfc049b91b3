//! Failure tolerance: the number of control-plane nodes that may fail before Raft or etcd has no
//! majority. Reports only; [`super::decide_removal`] decides.

use muster_messages::operator as wire;
use muster_types::NodeId;

use super::quorum::Voters;
use super::{ClusterState, QuorumEvidence};

/// Returns the failure tolerance now, or after the removal of `removed`.
pub fn failure_tolerance(
    state: &ClusterState,
    evidence: &QuorumEvidence,
    removed: Option<&NodeId>,
) -> wire::FailureTolerance {
    let stays = |node: &NodeId| Some(node) != removed;
    let raft: Voters<NodeId> =
        evidence.raft_voters().all().filter(|(node, _)| stays(node)).collect();
    let etcd = state.etcd().observed_voters(|node| evidence.etcd_answers(node));
    let etcd: Voters<NodeId> = etcd.all().filter(|(node, _)| stays(node)).collect();
    let tolerance =
        if etcd.is_empty() { raft.tolerance() } else { raft.tolerance().min(etcd.tolerance()) };
    let only_etcd = etcd.silent().filter(|node| evidence.answers(node));
    let only_etcd = only_etcd.map(|node| format!("the etcd of {}", state.name_or_id(node)));
    let silent: Vec<_> =
        raft.silent().map(|node| state.name_or_id(node)).chain(only_etcd).collect();
    let has_majority = raft.has_quorum() && (etcd.is_empty() || etcd.has_quorum());
    let number = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    wire::FailureTolerance {
        control_planes: number(raft.len()),
        answering: number(raft.answering()),
        tolerance: number(tolerance),
        warning: warning(raft.len(), has_majority.then_some(tolerance), &silent),
    }
}

impl ClusterState {
    /// Returns the voters that count for etcd's quorum, each with true unless it is lost or removed.
    pub fn etcd_voters(&self) -> impl Iterator<Item = (NodeId, bool)> {
        self.etcd().voters().all()
    }
}

/// Returns the warning for a cluster that no failure may hit, or that has a useless voter. `tolerance`:
/// `None` without a majority.
fn warning(control_planes: usize, tolerance: Option<usize>, silent: &[String]) -> String {
    let nodes = match control_planes {
        1 => "1 control-plane node".to_owned(),
        number => format!("{number} control-plane nodes"),
    };
    let mut warnings = Vec::new();
    match (tolerance, silent) {
        (None, [_, ..]) => {
            warnings.push(format!("no answer from {}: that leaves no majority", silent.join(", ")));
        }
        (None | Some(0), []) => warnings.push(format!("{nodes}: if one fails, the cluster stops")),
        (Some(0), silent) => {
            let silent = silent.join(", ");
            warnings.push(format!("no answer from {silent}: if one more fails, the cluster stops"));
        }
        (_, _) => {}
    }
    if control_planes > 0 && control_planes.is_multiple_of(2) {
        let one_less = control_planes - 1;
        warnings.push(format!(
            "{control_planes} tolerate no more failures than {one_less}: use an odd number"
        ));
    }
    warnings.join("; ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use muster_pki::identity::node_id;
    use muster_types::PublicKey;

    use super::*;

    /// The tolerance and the warning, with this many voters of which some are down.
    fn of(voters: u8, down: u8, removed: Option<u8>) -> (u32, String) {
        let id = |number: u8| node_id(&PublicKey::from_bytes([number; 32]));
        let evidence = QuorumEvidence {
            leader: id(voters - 1),
            voters: (0..voters).map(id).collect(),
            acknowledged: (down..voters).map(id).collect(),
            etcd_silent: BTreeSet::new(),
        };
        let removed = removed.map(id);
        let told = failure_tolerance(&ClusterState::default(), &evidence, removed.as_ref());
        assert_eq!(told.answering, told.control_planes - u32::from(down));
        (told.tolerance, told.warning)
    }

    #[test]
    fn a_cluster_that_no_failure_may_hit_is_warned_of() {
        assert_eq!(of(3, 0, None), (1, String::new()));
        assert_eq!(of(5, 1, None), (1, String::new()));
        assert_eq!(of(5, 0, None), (2, String::new()));
        let (tolerance, warning) = of(1, 0, None);
        assert_eq!(tolerance, 0);
        assert_eq!(warning, "1 control-plane node: if one fails, the cluster stops");
        let (tolerance, warning) = of(3, 0, Some(2));
        assert_eq!(tolerance, 0);
        assert_eq!(
            warning,
            "2 control-plane nodes: if one fails, the cluster stops; 2 tolerate no more failures \
             than 1: use an odd number"
        );
        assert_eq!(
            of(4, 0, None),
            (1, "4 tolerate no more failures than 3: use an odd number".to_owned())
        );
        let (tolerance, warning) = of(3, 1, None);
        assert!(tolerance == 0 && warning.contains(": if one more fails"), "{warning}");
    }

    /// The bug: it said "if one more fails" although etcd had stopped.
    #[test]
    fn a_lost_majority_of_etcd_is_stated() {
        use crate::fixtures::{TestReplica, id};
        let state = TestReplica::with_etcd(3).state;
        let voters = state.control_plane_ids();
        let (acknowledged, etcd_silent) = (voters.clone(), [id(2)].into());
        let evidence = QuorumEvidence { leader: id(1), voters, acknowledged, etcd_silent };
        let warning =
            |removed: Option<&NodeId>| failure_tolerance(&state, &evidence, removed).warning;
        assert!(warning(None).contains("if one more fails"));
        let after = warning(Some(&id(3)));
        assert!(after.contains("the etcd of node-2: that leaves no majority"), "{after}");
    }
}
