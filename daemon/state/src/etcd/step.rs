//! The decision on the next change of etcd's membership ([`next_step`]): record, update, remove,
//! promote or add. One at a time, and never at the cost of the quorum.
//!
//! A learner is promoted when it is healthy, has started, and the voters have a quorum with it. etcd
//! itself refuses while the learner lags. daemon/src/etcd/membership.rs performs the
//! step.

use std::collections::BTreeSet;

use muster_types::etcd::{EtcdGeneration, EtcdMember, EtcdMemberId, EtcdPeer};
use muster_types::{NodeId, NodeName};

use super::{EtcdChange, EtcdMemberPhase, EtcdNodePlan, EtcdPlan};
use crate::ClusterState;
use crate::quorum::Voters;

/// The observed state of etcd, read **after** the replicated state, from a member that has
/// just answered a read that needs a quorum: etcd 3.4 answers a plain list from memory, however
/// old. With an older list, a healthy member could be taken for removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdObservation {
    /// etcd's own list.
    pub members: Vec<EtcdMember>,
    /// Members whose client endpoint answered the last probe.
    pub healthy: BTreeSet<EtcdMemberId>,
    /// Nodes that answer Raft's leader ([`crate::QuorumEvidence`]). Any other is silent.
    pub answering: BTreeSet<NodeId>,
    /// The learner's etcd has not answered for a while.
    pub is_learner_stalled: bool,
}

/// One step. The caller observes etcd again before the next one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdMembershipStep {
    /// Propose this change: etcd has made it already and the plan does not have it.
    Record(EtcdChange),
    /// `member update`: etcd has a peer URL that the plan did not give it.
    Update { member_id: EtcdMemberId, peer_url: String },
    /// `member remove`. `of`: then [`EtcdChange::Removed`] for that node and generation.
    Remove { member_id: EtcdMemberId, of: Option<(NodeId, EtcdGeneration)> },
    /// `member promote`, then [`EtcdChange::Promoted`]. etcd refuses while the learner lags: retry.
    Promote { node: NodeId, generation: EtcdGeneration, member_id: EtcdMemberId },
    /// `member add` as learner, then [`EtcdChange::Added`].
    Add { node: NodeId, generation: EtcdGeneration, peer_url: String },
}

/// Returns the next step from the plan and the observed state of etcd. `None` once they agree, if
/// nothing can be done safely, or if the observed list is empty.
pub fn next_step(state: &ClusterState, observed: &EtcdObservation) -> Option<EtcdMembershipStep> {
    if observed.members.is_empty() {
        return None;
    }
    let planner = Planner { plan: state.etcd(), observed };
    if planner.observes_replaced_etcd() {
        return None;
    }
    // A removal takes the member from etcd before it takes the node from the plan.
    let undoes_removal = |step: &EtcdMembershipStep| matches!(step, EtcdMembershipStep::Add { node, .. } if state.is_leaving_etcd(node));
    planner
        .record_change()
        .or_else(|| planner.update())
        .or_else(|| planner.remove())
        .or_else(|| planner.promote())
        .or_else(|| planner.add().filter(|step| !undoes_removal(step)))
}

struct Planner<'a> {
    plan: &'a EtcdPlan,
    observed: &'a EtcdObservation,
}

impl Planner<'_> {
    /// Returns true if the list is that of the etcd before a restore, which answers until its nodes stop it.
    fn observes_replaced_etcd(&self) -> bool {
        self.plan.nodes().any(|(_, node_plan)| {
            node_plan.restore.is_some()
                && node_plan.phase == EtcdMemberPhase::Founding
                && !self.observed.members.iter().any(|m| m.peer_urls.contains(&node_plan.peer.url))
        })
    }

    /// Records a change that etcd has made and the plan does not have yet.
    fn record_change(&self) -> Option<EtcdMembershipStep> {
        let nodes =
            self.plan.nodes().find_map(|(node, node_plan)| self.unrecorded_change(node, node_plan));
        let removal = || {
            self.plan.leftover_members().find_map(|(node, removal)| {
                let seen = match removal.member_id {
                    Some(member_id) => self.member(member_id),
                    None => self.unassigned(&removal.peer.name),
                };
                let (node, generation) = (*node, removal.generation);
                seen.is_none().then_some(EtcdChange::Removed { node, generation })
            })
        };
        nodes.or_else(removal).map(EtcdMembershipStep::Record)
    }

    fn unrecorded_change(&self, node: &NodeId, node_plan: &EtcdNodePlan) -> Option<EtcdChange> {
        let (node, generation) = (*node, node_plan.generation);
        let removed = EtcdChange::Removed { node, generation };
        match node_plan.phase {
            EtcdMemberPhase::Founding => Some(match self.unassigned(&node_plan.peer.name) {
                Some(seen) => EtcdChange::Started { node, generation, member_id: seen.id },
                None => removed,
            }),
            EtcdMemberPhase::Waiting => {
                if self.plan.learner().is_some() {
                    return None;
                }
                let unstarted = |m: &&EtcdMember| m.learner && m.name.is_empty();
                let mut unknown_members = self.unknown_members().filter(unstarted);
                let seen = unknown_members.find(|m| m.peer_urls.contains(&node_plan.peer.url))?;
                Some(EtcdChange::Added { node, generation, member_id: seen.id })
            }
            EtcdMemberPhase::Learner { member_id } => match self.member(member_id) {
                None => Some(removed),
                Some(seen) if !seen.learner => {
                    Some(EtcdChange::Promoted { node, generation, member_id })
                }
                Some(_) => None,
            },
            EtcdMemberPhase::Voter { member_id }
            | EtcdMemberPhase::Lost { member_id: Some(member_id) } => {
                self.member(member_id).is_none().then_some(removed)
            }
            EtcdMemberPhase::Lost { member_id: None } => {
                self.unassigned(&node_plan.peer.name).is_none().then_some(removed)
            }
        }
    }

    /// Corrects a peer URL that was changed by hand: other members could not reach it.
    fn update(&self) -> Option<EtcdMembershipStep> {
        self.plan.nodes().find_map(|(_, node_plan)| {
            let member_id = self.member(node_plan.phase.member_id()?)?.id;
            let peer_url = node_plan.peer.url.clone();
            let is_missing = !self.observed.members.iter().any(|m| m.peer_urls.contains(&peer_url));
            is_missing.then_some(EtcdMembershipStep::Update { member_id, peer_url })
        })
    }

    /// Removes a member that should not exist, if the quorum holds without it.
    fn remove(&self) -> Option<EtcdMembershipStep> {
        let removal = self.plan.leftover_members().filter_map(|(node, removal)| {
            let member_id = match removal.member_id {
                Some(member_id) => member_id,
                None => self.unassigned(&removal.peer.name)?.id,
            };
            Some((member_id, Some((*node, removal.generation))))
        });
        let lost = self.plan.nodes().filter_map(|(node, node_plan)| {
            let EtcdMemberPhase::Lost { member_id } = node_plan.phase else { return None };
            let seen = || self.unassigned(&node_plan.peer.name).map(|m| m.id);
            Some((member_id.or_else(seen)?, Some((*node, node_plan.generation))))
        });
        let unknown_members = self.unknown_members().map(|m| (m.id, None));
        removal
            .chain(lost)
            .chain(unknown_members)
            .chain(self.stalled_learner())
            .find(|(member_id, _)| self.is_removable(*member_id))
            .map(|(member_id, of)| EtcdMembershipStep::Remove { member_id, of })
    }

    /// A learner whose etcd stays silent while another node waits. It goes back to the end of the
    /// queue.
    fn stalled_learner(&self) -> Option<(EtcdMemberId, Option<(NodeId, EtcdGeneration)>)> {
        let node = self.plan.learner()?;
        let node_plan = self.plan.node(node)?;
        let stalled = self.observed.is_learner_stalled && self.next_waiting().is_some();
        stalled.then_some((node_plan.phase.member_id()?, Some((*node, node_plan.generation))))
    }

    fn promote(&self) -> Option<EtcdMembershipStep> {
        let node = *self.plan.learner()?;
        let node_plan = self.plan.node(&node)?;
        let member_id = node_plan.phase.member_id()?;
        let seen = self.member(member_id)?;
        let generation = node_plan.generation;
        let safe = self.voters().with(member_id).has_quorum();
        let is_healthy = self.observed.healthy.contains(&member_id);
        (is_healthy && !seen.name.is_empty() && safe).then_some(EtcdMembershipStep::Promote {
            node,
            generation,
            member_id,
        })
    }

    fn add(&self) -> Option<EtcdMembershipStep> {
        if self.plan.learner().is_some() || self.observed.members.iter().any(|m| m.learner) {
            return None;
        }
        let (node, node_plan) = self.next_waiting()?;
        // A member does not start next to another of its name: etcd takes both for one.
        if self.observed.members.iter().any(|m| m.name == node_plan.peer.name.as_str()) {
            return None;
        }
        let peer_url = node_plan.peer.url.clone();
        Some(EtcdMembershipStep::Add { node: *node, generation: node_plan.generation, peer_url })
    }

    /// The node that has waited longest, of those that answer.
    fn next_waiting(&self) -> Option<(&NodeId, &EtcdNodePlan)> {
        self.plan
            .nodes()
            .filter(|(node, r)| {
                r.phase == EtcdMemberPhase::Waiting && self.observed.answering.contains(node)
            })
            .min_by_key(|(_, r)| r.since_index)
    }

    fn member(&self, member_id: EtcdMemberId) -> Option<&EtcdMember> {
        self.observed.members.iter().find(|m| m.id == member_id)
    }

    /// A voter of this name that the plan has assigned to no node yet.
    fn unassigned(&self, name: &NodeName) -> Option<&EtcdMember> {
        self.observed
            .members
            .iter()
            .find(|m| !m.learner && m.name == name.as_str() && !self.is_assigned(m.id))
    }

    /// Members that are not in the plan. A learner that never started was added by a leader that
    /// died before recording it. Any other was wrongly recorded as removed: its node has stopped it
    /// and waits to be added again, which the old member's name prevents.
    fn unknown_members(&self) -> impl Iterator<Item = &EtcdMember> {
        let unknown = |m: &&EtcdMember| !self.is_assigned(m.id) && !self.is_known_by_name(m);
        self.observed.members.iter().filter(unknown)
    }

    /// Returns whether this is a voter that the plan knows by its name only.
    fn is_known_by_name(&self, member: &EtcdMember) -> bool {
        let named = |peer: &EtcdPeer| peer.name.as_str() == member.name;
        let by_name = |phase: EtcdMemberPhase| {
            matches!(phase, EtcdMemberPhase::Founding | EtcdMemberPhase::Lost { member_id: None })
        };
        !member.learner
            && (self.plan.nodes().any(|(_, r)| by_name(r.phase) && named(&r.peer))
                || self
                    .plan
                    .leftover_members()
                    .any(|(_, d)| d.member_id.is_none() && named(&d.peer)))
    }

    fn is_assigned(&self, member_id: EtcdMemberId) -> bool {
        self.plan.nodes().any(|(_, r)| r.phase.member_id() == Some(member_id))
            || self.plan.leftover_members().any(|(_, d)| d.member_id == Some(member_id))
    }

    /// The voters by etcd's list. One that is about to be removed counts as silent.
    fn voters(&self) -> Voters<EtcdMemberId> {
        let voters = self.observed.members.iter().filter(|m| !m.learner);
        voters
            .map(|m| (m.id, self.observed.healthy.contains(&m.id) && !self.is_leaving(m)))
            .collect()
    }

    fn is_leaving(&self, member: &EtcdMember) -> bool {
        if self.unknown_members().any(|unknown| unknown.id == member.id) {
            return true;
        }
        let lost = self.plan.nodes().any(|(_, r)| match r.phase {
            EtcdMemberPhase::Lost { member_id: Some(member_id) } => member_id == member.id,
            EtcdMemberPhase::Lost { member_id: None } => r.peer.name.as_str() == member.name,
            _ => false,
        });
        lost || self.plan.leftover_members().any(|(_, d)| match d.member_id {
            Some(member_id) => member_id == member.id,
            None => d.peer.name.as_str() == member.name && !self.is_assigned(member.id),
        })
    }

    /// Returns whether etcd has this member and can spare it.
    fn is_removable(&self, member_id: EtcdMemberId) -> bool {
        self.member(member_id).is_some() && self.voters().can_spare(&member_id)
    }
}
