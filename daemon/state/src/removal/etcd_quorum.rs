//! etcd's quorum after a removal. etcd removes a member only with a quorum, so the member of a node
//! that was removed without one still counts.

use muster_types::{NodeId, NodeName};

use super::loss::RemovalLoss;
use super::refusal::{at_risk, no_majority};
use crate::quorum::Voters;
use crate::{ClusterState, CommandRefusal};

/// State of etcd once a node is removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum EtcdQuorum {
    /// A majority of the remaining voters answers, or the node has no vote.
    Holds,
    /// No majority until silent members answer again. `works`: it has one with the node.
    Stops { remaining: Voters<NodeId>, silent: Vec<NodeId>, works: bool },
    /// Too few members with data remain: never a majority again.
    Ends,
    /// The others would be a majority, but etcd cannot remove the silent node's member without its vote.
    NeedsVote,
}

impl EtcdQuorum {
    /// Determines the state of etcd without `node`. `answers` reports which nodes' etcd answers now.
    pub(super) fn without(
        node: &NodeId,
        state: &ClusterState,
        answers: impl Fn(&NodeId) -> bool,
    ) -> Self {
        let now = state.etcd().observed_voters(answers);
        if now.clone().can_spare(node) {
            return Self::Holds;
        }
        let later = state.etcd().observed_voters(|id| id != node);
        if !later.has_quorum() {
            return Self::Ends;
        }
        let (works, remaining) = (now.has_quorum(), now.without(node));
        let has_data = |id: &&NodeId| !later.silent().any(|lost| lost == *id);
        let silent = remaining.silent().filter(has_data).copied().collect();
        Self::Stops { remaining, silent, works }
    }

    /// The refusal of a removal, with the next step. `None` if etcd keeps its quorum.
    pub(super) fn refusal(&self, state: &ClusterState, name: &NodeName) -> Option<CommandRefusal> {
        match self {
            Self::Holds => None,
            Self::Stops { remaining, silent, works } => {
                // Without a majority, the removal of a silent member first is refused as well.
                Some(no_majority(state, name.as_str(), "etcd", remaining, silent, *works))
            }
            Self::NeedsVote => Some(at_risk(format!(
                "etcd has no majority without {name}, so it cannot remove that member; start {name} \
                 again, or if it is lost, see `musterctl recover`"
            ))),
            Self::Ends => Some(at_risk(format!(
                "without {name}, etcd could never have a majority again; wait until `musterctl \
                 etcd members` shows the other control-plane nodes as voters, then try again"
            ))),
        }
    }

    /// The cost of a forced removal. `None` if etcd keeps its quorum.
    pub(super) fn loss(&self) -> Option<RemovalLoss> {
        match self {
            Self::Holds => None,
            Self::Stops { silent, .. } => {
                Some(RemovalLoss::Outage(silent.iter().copied().collect()))
            }
            Self::NeedsVote => Some(RemovalLoss::Recovery),
            Self::Ends => Some(RemovalLoss::Data),
        }
    }
}
