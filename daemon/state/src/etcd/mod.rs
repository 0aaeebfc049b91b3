//! The etcd plan: the etcd member of each control-plane node, and the next membership change.
//!
//! Founders start together from one list. A later node waits, becomes a learner, then a voter. A
//! member whose data is lost is removed and starts again with the next generation. Each step is a
//! command that is checked when applied (`change`), so a repeated or late one is harmless.
//! [`next_step`] decides the next step. No code here connects to etcd.

mod change;
pub(crate) mod report;
#[cfg(test)]
mod simulation;
mod step;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use muster_types::etcd::{EtcdGeneration, EtcdMemberId, EtcdPeer, InitialClusterState};
use muster_types::{ETCD_PEER_PORT, LogIndex, NodeId, Timeline};
use serde::{Deserialize, Serialize};

pub use change::EtcdChange;
pub use report::EtcdReport;
pub use step::{EtcdMembershipStep, EtcdObservation, next_step};

use super::quorum::Voters;
use super::{ApplyContext, ClusterState, Member};

/// The progress of a node towards a voting etcd member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EtcdMemberPhase {
    /// Part of the initial cluster, not seen in it yet.
    Founding,
    /// No etcd member yet.
    Waiting,
    /// Added, catching up.
    Learner {
        member_id: EtcdMemberId,
    },
    Voter {
        member_id: EtcdMemberId,
    },
    /// Its data is gone. Its member must be removed before the node can wait again. `member_id` is
    /// `None` if the member was never seen.
    Lost {
        member_id: Option<EtcdMemberId>,
    },
}

impl EtcdMemberPhase {
    /// The etcd member's id, if known.
    pub const fn member_id(self) -> Option<EtcdMemberId> {
        match self {
            Self::Founding | Self::Waiting => None,
            Self::Learner { member_id } | Self::Voter { member_id } => Some(member_id),
            Self::Lost { member_id } => member_id,
        }
    }

    /// Returns true for a member that votes, and has its data as far as the plan knows.
    pub const fn has_vote(self) -> bool {
        matches!(self, Self::Founding | Self::Voter { .. })
    }

    /// The word for it in messages to people.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Founding | Self::Waiting => "waiting",
            Self::Learner { .. } => "learner",
            Self::Voter { .. } => "voter",
            Self::Lost { .. } => "lost",
        }
    }
}

/// The plan for one control-plane node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdNodePlan {
    pub phase: EtcdMemberPhase,
    /// Increases with each replacement. Data of an earlier generation must not be
    /// used.
    pub generation: EtcdGeneration,
    /// Log index at which the phase was entered; the node that has waited longest is next.
    pub since_index: LogIndex,
    /// The name and peer URL of its member in etcd, now or once it is added. Stored, so that a
    /// later version may form new URLs in another way.
    pub peer: EtcdPeer,
    /// The recovery in which etcd continues from this member alone, until another one is added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Timeline>,
    /// The restore whose backup this member begins with, as the only member of a new etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<u64>,
}

impl EtcdNodePlan {
    fn new(at: ApplyContext, phase: EtcdMemberPhase, member: &Member) -> Self {
        let generation = EtcdGeneration::FIRST;
        let peer = EtcdPeer::new(member.name.clone(), &member.id, generation);
        Self { phase, generation, since_index: at.index, peer, recovery: None, restore: None }
    }

    /// Gives up the node's member and its data: it waits with the next generation. `None` if there is none.
    fn start_over(&mut self, at: ApplyContext, node: &NodeId) -> Option<()> {
        let generation = self.generation.next()?;
        let (phase, peer) =
            (EtcdMemberPhase::Waiting, EtcdPeer::new(self.peer.name.clone(), node, generation));
        *self =
            Self { phase, generation, since_index: at.index, peer, recovery: None, restore: None };
        Some(())
    }
}

/// The etcd member of a removed node, until etcd has removed it too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftoverMember {
    /// `None` if the node was removed before its member was seen.
    pub member_id: Option<EtcdMemberId>,
    pub generation: EtcdGeneration,
    pub peer: EtcdPeer,
    /// The member had no vote when its node was removed.
    #[serde(default)]
    pub learner: bool,
}

/// The plan for the whole cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EtcdPlan {
    /// The initial cluster, fixed by the birth certificate.
    founders: BTreeMap<NodeId, EtcdPeer>,
    nodes: BTreeMap<NodeId, EtcdNodePlan>,
    leftover_members: BTreeMap<NodeId, LeftoverMember>,
}

/// A node's task in the etcd plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdAssignment {
    /// Run no etcd: the node is a worker.
    Nothing,
    /// Do not run etcd yet. Data of an earlier generation must be set aside.
    Wait { generation: EtcdGeneration, reason: String },
    /// Start etcd and keep it running.
    Run {
        generation: EtcdGeneration,
        initial_state: InitialClusterState,
        initial_cluster: Vec<EtcdPeer>,
    },
}

impl EtcdPlan {
    /// Every control-plane node in the plan.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = (&NodeId, &EtcdNodePlan)> {
        self.nodes.iter()
    }

    /// The plan for this node.
    pub fn node(&self, node: &NodeId) -> Option<&EtcdNodePlan> {
        self.nodes.get(node)
    }

    /// Removed nodes whose etcd members are not removed yet.
    pub fn leftover_members(&self) -> impl ExactSizeIterator<Item = (&NodeId, &LeftoverMember)> {
        self.leftover_members.iter()
    }

    /// The initial cluster; never changes.
    pub fn founders(&self) -> Vec<EtcdPeer> {
        let mut peers: Vec<_> = self.founders.values().cloned().collect();
        peers.sort();
        peers
    }

    /// The node's task in the etcd plan.
    pub fn assignment(&self, node: &NodeId) -> EtcdAssignment {
        let Some(node_plan) = self.nodes.get(node) else { return EtcdAssignment::Nothing };
        let generation = node_plan.generation;
        let wait = |reason| EtcdAssignment::Wait { generation, reason };
        match node_plan.phase {
            EtcdMemberPhase::Waiting => wait(self.queue_before(node_plan)),
            EtcdMemberPhase::Lost { .. } => {
                wait("the leader to remove its lost etcd member".to_owned())
            }
            EtcdMemberPhase::Founding
            | EtcdMemberPhase::Learner { .. }
            | EtcdMemberPhase::Voter { .. } => {
                let founding =
                    generation == EtcdGeneration::FIRST && self.founders.contains_key(node);
                let (initial_state, initial_cluster) = if node_plan.restore.is_some() {
                    (InitialClusterState::New, vec![node_plan.peer.clone()])
                } else if founding {
                    (InitialClusterState::New, self.founders())
                } else {
                    (InitialClusterState::Existing, self.peers())
                };
                EtcdAssignment::Run { generation, initial_state, initial_cluster }
            }
        }
    }

    /// Describes the nodes that come before a waiting one: the learner, or those that have waited
    /// longer.
    fn queue_before(&self, waiting: &EtcdNodePlan) -> String {
        if let Some(learner) = self.learner().and_then(|node| self.nodes.get(node)) {
            return format!("its turn to join etcd, after {}, which is joining", learner.peer.name);
        }
        let is_before = |other: &&EtcdNodePlan| {
            other.phase == EtcdMemberPhase::Waiting && other.since_index < waiting.since_index
        };
        let mut before: Vec<_> = self.nodes.values().filter(is_before).collect();
        before.sort_by_key(|other| other.since_index);
        let Some(first) = before.first() else { return "the leader to add it to etcd".to_owned() };
        let others = match before.len() - 1 {
            0 => String::new(),
            others => format!(" and {others} more"),
        };
        format!(
            "its turn to join etcd, after {}{others}; a node that does not answer is passed over",
            first.peer.name
        )
    }

    /// Every etcd member, as far as the plan knows.
    fn peers(&self) -> Vec<EtcdPeer> {
        let held = self.nodes.values().filter(|r| !matches!(r.phase, EtcdMemberPhase::Waiting));
        let mut peers: Vec<_> = held.map(|r| r.peer.clone()).collect();
        peers.extend(self.leftover_members.values().map(|d| d.peer.clone()));
        peers.sort();
        peers
    }

    /// The node that is a learner; at most one.
    pub fn learner(&self) -> Option<&NodeId> {
        let mut nodes = self.nodes.iter();
        nodes
            .find(|(_, r)| matches!(r.phase, EtcdMemberPhase::Learner { .. }))
            .map(|(node, _)| node)
    }

    /// Makes a founder a member of the initial cluster.
    pub(super) fn add_founder(&mut self, at: ApplyContext, founder: &Member) {
        let node_plan = EtcdNodePlan::new(at, EtcdMemberPhase::Founding, founder);
        self.founders.insert(founder.id, node_plan.peer.clone());
        self.nodes.insert(founder.id, node_plan);
    }

    /// Puts a new control-plane node at the end of the queue.
    pub(super) fn add_node(&mut self, at: ApplyContext, member: &Member) {
        self.nodes.insert(member.id, EtcdNodePlan::new(at, EtcdMemberPhase::Waiting, member));
    }

    /// Like [`Self::add_node`], for a node whose `former` member may have had a generation.
    pub(super) fn add_node_after(
        &mut self,
        at: ApplyContext,
        member: &Member,
        former: Option<EtcdGeneration>,
    ) {
        self.add_node(at, member);
        if let Some((generation, node_plan)) = former.zip(self.nodes.get_mut(&member.id)) {
            node_plan.generation = generation;
            node_plan.start_over(at, &member.id);
        }
    }

    /// Takes a removed node out of the plan and schedules the removal of its etcd member, if any. A
    /// waiting node that had a member before leaves its name, in case that member still exists.
    /// Below feature level 7, that name `counts_as_voter`.
    pub(super) fn remove_node(&mut self, node: &NodeId, counts_as_voter: bool) {
        let Some(node_plan) = self.nodes.remove(node) else { return };
        if matches!(node_plan.phase, EtcdMemberPhase::Waiting)
            && node_plan.generation == EtcdGeneration::FIRST
        {
            return;
        }
        let has_no_vote = match node_plan.phase {
            EtcdMemberPhase::Waiting => !counts_as_voter,
            phase => matches!(phase, EtcdMemberPhase::Learner { .. }),
        };
        let removal = LeftoverMember {
            member_id: node_plan.phase.member_id(),
            generation: node_plan.generation,
            peer: node_plan.peer,
            learner: has_no_vote,
        };
        self.leftover_members.insert(*node, removal);
    }

    /// Makes the member of `source` the only one. The other nodes wait to be added again.
    pub(super) fn recover(&mut self, at: ApplyContext, source: &NodeId, timeline: Timeline) {
        self.leftover_members.clear();
        for (node, node_plan) in &mut self.nodes {
            if node == source {
                node_plan.recovery = Some(timeline);
            } else if node_plan.phase != EtcdMemberPhase::Waiting {
                node_plan.start_over(at, node);
            }
        }
    }

    /// Gives up every member. `source` founds a new etcd, and the other nodes wait to be added to it.
    pub(super) fn restore(&mut self, at: ApplyContext, source: &NodeId, id: u64) {
        self.leftover_members.clear();
        for (node, node_plan) in &mut self.nodes {
            // Also a waiting one: a late change from the old etcd is stale then.
            node_plan.start_over(at, node);
            if node == source {
                (node_plan.phase, node_plan.restore) = (EtcdMemberPhase::Founding, Some(id));
            }
        }
    }

    /// Returns true for the peer URL of a founder, or of a member that the plan has now.
    pub(super) fn has_peer_url(&self, url: &str) -> bool {
        let present = self.nodes.values().map(|node_plan| &node_plan.peer);
        present.chain(self.founders.values()).any(|peer| peer.url == url)
    }

    /// The voters by the plan. Lost members and those of removed nodes do not answer.
    pub(super) fn voters(&self) -> Voters<NodeId> {
        let planned = self.nodes.iter().filter_map(|(node, node_plan)| match node_plan.phase {
            EtcdMemberPhase::Founding | EtcdMemberPhase::Voter { .. } => Some((*node, true)),
            EtcdMemberPhase::Lost { .. } => Some((*node, false)),
            EtcdMemberPhase::Waiting | EtcdMemberPhase::Learner { .. } => None,
        });
        let removed = self.leftover_members.iter().filter(|(_, removal)| !removal.learner);
        planned.chain(removed.map(|(node, _)| (*node, false))).collect()
    }

    /// Returns the names of the voters that never answer: lost members, and those of removed nodes.
    pub fn absent_voters(&self) -> Vec<String> {
        let peer = |node: &NodeId| {
            let leftover = || Some(&self.leftover_members.get(node)?.peer);
            self.nodes.get(node).map(|node_plan| &node_plan.peer).or_else(leftover)
        };
        self.voters().silent().filter_map(peer).map(|peer| peer.name.to_string()).collect()
    }

    /// The voters by the plan, of which those answer that have their data and for which `answers` holds.
    pub(super) fn observed_voters(&self, answers: impl Fn(&NodeId) -> bool) -> Voters<NodeId> {
        self.voters().all().map(|(node, has_data)| (node, has_data && answers(&node))).collect()
    }

    /// Returns true if the nodes for which `answers` holds are a majority of etcd's voters.
    pub fn has_majority(&self, answers: impl Fn(&NodeId) -> bool) -> bool {
        self.observed_voters(answers).has_quorum()
    }
}

impl ClusterState {
    /// The etcd plan.
    pub fn etcd(&self) -> &EtcdPlan {
        &self.etcd
    }

    /// Every etcd peer and the address at which its node is now.
    pub fn etcd_peers(&self) -> impl Iterator<Item = (&EtcdPeer, SocketAddr)> {
        self.etcd.nodes.iter().filter_map(|(node, node_plan)| {
            let address = self.member(node)?.addresses.first()?;
            Some((&node_plan.peer, SocketAddr::new(address.ip(), ETCD_PEER_PORT)))
        })
    }
}
