//! Evidence for decisions that depend on a quorum: the control-plane nodes that answer at this
//! moment. One type for every such decision: removal, Raft's voters, etcd's growth, failure
//! tolerance.

use std::collections::BTreeSet;

use muster_types::NodeId;

use super::quorum::Voters;

/// The nodes that acknowledged Raft's leader, as the leader found them just before a decision. A
/// node that is not among them counts as silent, regardless of the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumEvidence {
    /// Raft's leader, which collected the evidence.
    pub leader: NodeId,
    /// Raft's voters; those of both sets while a change is half done.
    pub voters: BTreeSet<NodeId>,
    /// Nodes that acknowledged the leader: voters and learners.
    pub acknowledged: BTreeSet<NodeId>,
    /// Nodes whose etcd was asked too, and did not answer.
    pub etcd_silent: BTreeSet<NodeId>,
}

impl QuorumEvidence {
    /// Returns whether this node answers: it leads, or acknowledged the leader.
    pub fn answers(&self, node: &NodeId) -> bool {
        *node == self.leader || self.acknowledged.contains(node)
    }

    /// All nodes that answer.
    pub fn answering(&self) -> BTreeSet<NodeId> {
        self.acknowledged.iter().copied().chain([self.leader]).collect()
    }

    /// Returns whether this node answers, and its etcd is not known to be silent.
    pub fn etcd_answers(&self, node: &NodeId) -> bool {
        self.answers(node) && !self.etcd_silent.contains(node)
    }

    /// Returns whether a majority of these nodes answers: as voters, they could commit a change.
    pub fn has_majority_of(&self, voters: &BTreeSet<NodeId>) -> bool {
        self.among(voters).has_quorum()
    }

    /// Raft's voters, each with whether it answers.
    pub(super) fn raft_voters(&self) -> Voters<NodeId> {
        self.among(&self.voters)
    }

    fn among(&self, voters: &BTreeSet<NodeId>) -> Voters<NodeId> {
        voters.iter().map(|node| (*node, self.answers(node))).collect()
    }
}
