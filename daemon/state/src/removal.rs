//! Removal: the permanent end of a membership. [`decide_removal`] is the one decision: may this node
//! go, in what order, at what cost, or why not.
//!
//! It checks, in this order: the author's role; the node is or was a member; another control-plane
//! node remains; no other one holds the disruption slot; its reset, if any, runs; its etcd member is the known one;
//! a majority of Raft's remaining voters answers; a majority of etcd's does. Only the
//! last check can be forced, and not if that would end an etcd that could go on.
//!
//! It performs nothing: the node that an operator asked (daemon/src/operations/removal.rs) and
//! Raft's leader (daemon/src/raft/membership.rs) perform their steps of the plan, and
//! [`ClusterState::apply`] the last one.

mod etcd_quorum;
mod loss;
mod refusal;

use muster_messages::OperatorMethod;
use muster_types::etcd::EtcdMemberId;
use muster_types::{LogIndex, NodeId, NodeName};

use super::command::RemoveMember;
use super::feature_level::SLOT_HOLDS;
use super::rollout::RolloutPhase;
use super::{
    ApplyContext, AuditActor, ClusterState, CommandOutcome, CommandRefusal, PowerAction,
    QuorumEvidence, RefusalKind,
};
use etcd_quorum::EtcdQuorum;
pub use loss::RemovalLoss;
use refusal::{OR_REMOVE, at_risk, no_majority};

/// The steps of an allowed removal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovalPlan {
    pub node: NodeId,
    pub name: NodeName,
    /// In this order. [`RemovalStep::Commit`] is the last one.
    pub steps: Vec<RemovalStep>,
    /// The cost of a removal that needs force. `None` for any other.
    pub loss: Option<RemovalLoss>,
}

/// One step of a removal. Each may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemovalStep {
    /// Remove the node's member from etcd while it still answers: with two members left, etcd needs
    /// its vote for that. The member of a silent node is removed later, by the etcd plan.
    RemoveEtcdMember { member_id: EtcdMemberId },
    /// Elect another leader. If a leader removes its own vote and dies before the others have the
    /// change, a two-voter group can elect no leader.
    HandOverLeadership,
    /// Remove the node from Raft's voters. After the last step no member talks to it any more, so
    /// it must come before; otherwise the group could stay without a leader (two voters become one,
    /// and this change needs both votes).
    RemoveRaftVoter,
    /// Commit the removal to the registry: the node becomes a tombstone.
    Commit,
}

/// Decides if a node may be removed now, and in what order. Removing a removed node again is
/// allowed.
pub fn decide_removal(
    state: &ClusterState,
    evidence: &QuorumEvidence,
    remove: &RemoveMember,
) -> Result<RemovalPlan, CommandRefusal> {
    let (node, name) = (remove.node, state.check_membership(remove)?);
    if remove.by == AuditActor::Cluster && state.power_action_of(&node).is_some() {
        state.check_reset_runs(&node)?;
    }
    check_same_etcd_member(state, remove, &name)?;
    check_raft_voters(state, evidence, &node)?;
    let loss = check_etcd(state, evidence, remove, &name)?;
    let plan = state.etcd().node(&node).filter(|_| evidence.answers(&node));
    let etcd = plan.and_then(|plan| plan.phase.member_id());
    let votes = evidence.voters.contains(&node);
    let leads = votes && evidence.leader == node;
    let steps = [
        etcd.map(|member_id| RemovalStep::RemoveEtcdMember { member_id }),
        leads.then_some(RemovalStep::HandOverLeadership),
        votes.then_some(RemovalStep::RemoveRaftVoter),
        Some(RemovalStep::Commit),
    ];
    Ok(RemovalPlan { node, name, steps: steps.into_iter().flatten().collect(), loss })
}

/// Refuses the commit if the node has a member of etcd that the earlier steps did not know. Of two members, the
/// other could never remove it alone.
fn check_same_etcd_member(
    state: &ClusterState,
    remove: &RemoveMember,
    name: &NodeName,
) -> Result<(), CommandRefusal> {
    let plan = state.etcd().node(&remove.node).filter(|plan| plan.phase.member_id().is_some());
    if plan.zip(remove.decided_index).is_none_or(|(plan, decided)| plan.since_index <= decided) {
        return Ok(());
    }
    let message =
        format!("the etcd member of {name} has changed during its removal; repeat the command");
    Err(CommandRefusal::new(RefusalKind::NotNow, message))
}

/// Refuses a removal after which no majority of Raft's voters would answer: they could not commit
/// it, and elect no leader until others return.
fn check_raft_voters(
    state: &ClusterState,
    evidence: &QuorumEvidence,
    node: &NodeId,
) -> Result<(), CommandRefusal> {
    let voters = evidence.raft_voters();
    if voters.clone().can_spare(node) {
        return Ok(());
    }
    let (name, rest) = (state.name_or_id(node), voters.without(node));
    if rest.is_empty() {
        return Err(at_risk(format!(
            "{name} is the only voter of Raft; wait until `musterctl members` shows another one, \
             then try again"
        )));
    }
    let silent: Vec<_> = rest.silent().copied().collect();
    Err(no_majority(state, &name, "Raft", &rest, &silent, OR_REMOVE))
}

/// Refuses a removal after which no majority of etcd's voters would answer. By force it is allowed
/// and the cost returned, unless the node has the data that a majority will need.
fn check_etcd(
    state: &ClusterState,
    evidence: &QuorumEvidence,
    remove: &RemoveMember,
    name: &NodeName,
) -> Result<Option<RemovalLoss>, CommandRefusal> {
    if state.is_removed(&remove.node) {
        return Ok(None);
    }
    let answers = |node: &NodeId| {
        evidence.etcd_answers(node) && (*node == remove.node || !state.is_etcd_held(node))
    };
    let mut etcd = EtcdQuorum::without(&remove.node, state, answers);
    let has_data = || state.etcd().voters().all().any(|voter| voter == (remove.node, true));
    // The member of a silent node is not removed first, so it still counts.
    if etcd == EtcdQuorum::Holds
        && !evidence.answers(&remove.node)
        && has_data()
        && !state.etcd().observed_voters(|node| *node != remove.node).has_quorum()
    {
        etcd = EtcdQuorum::NeedsVote;
    }
    let ends_etcd = etcd == EtcdQuorum::Ends && evidence.answers(&remove.node) && has_data();
    match etcd.refusal(state, name) {
        Some(refusal) if !remove.force || ends_etcd => Err(refusal),
        Some(_) | None => Ok(etcd.loss()),
    }
}

impl ClusterState {
    /// Returns the node that a removal names: a member, or by its id a removed node.
    pub fn find_for_removal(&self, text: &str) -> Result<NodeId, CommandRefusal> {
        let removed = text.parse().ok().filter(|id| self.is_removed(id));
        removed.map_or_else(|| self.find(text).map(|member| member.id), Ok)
    }

    /// Refuses to remove a node for a reset that an operator has paused or aborted since the decision.
    pub fn check_reset_runs(&self, node: &NodeId) -> Result<(), CommandRefusal> {
        let runs = self.rollout().is_some_and(|rollout| rollout.phase == RolloutPhase::Running);
        if runs && self.power_action_of(node).is_some() {
            return Ok(());
        }
        let name = self.name_or_id(node);
        let message = format!("no reset of {name} runs; see `musterctl rollout status`");
        Err(CommandRefusal::new(RefusalKind::NotNow, message))
    }

    pub(super) fn remove(
        &mut self,
        at: ApplyContext,
        remove: &RemoveMember,
    ) -> Result<CommandOutcome, CommandRefusal> {
        let (node, name) = (remove.node, self.check_membership(remove)?);
        if self.members.get(&node).is_some() {
            self.check_etcd_keeps_quorum(remove, &name)?;
            // An operator's own removal of that node keeps its data.
            let reset = self.power_action_of(&node).filter(|_| remove.by == AuditActor::Cluster);
            self.remove_member(at, &node, reset);
            if remove.erases_keys {
                self.members.order_erasure(&node);
            }
        }
        Ok(CommandOutcome::Removed { node, name })
    }

    /// Only the leader knows which nodes answer, and all replicas must decide alike. So every node counts as answering.
    fn check_etcd_keeps_quorum(
        &self,
        remove: &RemoveMember,
        name: &NodeName,
    ) -> Result<(), CommandRefusal> {
        let answers = |node: &NodeId| *node == remove.node || !self.is_etcd_held(node);
        let refusal = EtcdQuorum::without(&remove.node, self, answers).refusal(self, name);
        refusal.filter(|_| !remove.force).map_or(Ok(()), Err)
    }

    /// Checks that the control plane can do without a node that stays a member.
    pub(super) fn check_departure(
        &self,
        remove: &RemoveMember,
        decided_index: LogIndex,
    ) -> Result<(), CommandRefusal> {
        let name = self.check_membership(remove)?;
        let decided = RemoveMember { decided_index: Some(decided_index), ..remove.clone() };
        check_same_etcd_member(self, &decided, &name)?;
        self.check_etcd_keeps_quorum(remove, &name)
    }

    /// Makes a member a tombstone, without any check.
    pub(super) fn remove_member(
        &mut self,
        at: ApplyContext,
        node: &NodeId,
        reset: Option<PowerAction>,
    ) {
        self.add_key_holder(node);
        self.etcd.remove_node(node, self.feature_level() < crate::feature_level::ONE_HISTORY);
        self.checkpoints.remove(node);
        self.roles.forget(node);
        self.fencing.forget(node);
        self.members.remove(node, at, reset);
        // Afterwards: this may begin the next phase of a rollout, with the members of that moment.
        self.remove_from_rollout(at, node, reset.is_some());
    }

    /// Checks the author's role, and that the node is or was a member and not the last
    /// control-plane node. Returns its name.
    fn check_membership(&self, remove: &RemoveMember) -> Result<NodeName, CommandRefusal> {
        self.authorize_actor(&remove.by, OperatorMethod::RemoveNode)?;
        if let Some(tombstone) = self.members.tombstone(&remove.node) {
            return Ok(tombstone.name.clone());
        }
        let Some(member) = self.members.get(&remove.node) else {
            return Err(CommandRefusal::new(
                RefusalKind::NotAMember,
                format!(
                    "no member has the node id {}; see `musterctl members`",
                    remove.node.short()
                ),
            ));
        };
        if member.is_control_plane() && self.members().filter(|m| m.is_control_plane()).count() < 2
        {
            return Err(CommandRefusal::new(
                RefusalKind::LastControlPlane,
                format!(
                    "{} is the last control-plane node and the cluster needs one; join another \
                     one first",
                    member.name
                ),
            ));
        }
        self.check_slot(&remove.node)?;
        // The cluster decides a removal only for a reset. A forced abort may have taken its slot since.
        let is_reset = remove.by == AuditActor::Cluster && remove.decided_index.is_some();
        if is_reset && self.feature_level() >= SLOT_HOLDS {
            self.check_reset_runs(&remove.node)?;
        }
        Ok(member.name.clone())
    }
}

#[cfg(test)]
mod tests;
