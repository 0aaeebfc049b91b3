//! The decision of one control-plane node after a comparison with the others. Pure.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use muster_state::command::RecoverCluster;
use muster_state::feature_level::ONE_HISTORY;
use muster_state::{AuditActor, ClusterState, LogEnd, RolesVersion};
use muster_types::etcd::EtcdGeneration;
use muster_types::{LogIndex, NodeId, NodeName, Timeline, UnixMillis};
use serde::{Deserialize, Serialize};

use super::witness::Memory;
use crate::status::history::Epoch;

/// Where a control-plane node stands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub(super) struct Position {
    pub(super) log: LogEnd,
    pub(super) roles: RolesVersion,
    pub(super) is_leader: bool,
    pub(super) has_leader: bool,
    /// It knows a node with another history.
    pub(super) has_fork: bool,
    /// Set while its disk counts as gone back: its timeline when it learned that.
    pub(super) went_back: Option<Timeline>,
    /// Its etcd has stopped, and stays so. Its position then changes only by a repair.
    pub(super) is_held: bool,
    /// The end of its etcd's data.
    pub(super) etcd: Option<(EtcdGeneration, LogEnd)>,
    pub(super) etcd_serves: bool,
    /// Its etcd has data that cannot be read. They may be the newest.
    pub(super) is_unreadable: bool,
}

/// Changes that somebody would miss. Elections and reports are none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Changes {
    pub(super) etcd_writes: usize,
    pub(super) actions: usize,
}

impl Changes {
    pub(super) fn is_empty(self) -> bool {
        self == Self::default()
    }
}

/// What only this node has, and what only the other one has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Fork {
    pub(super) own: Changes,
    pub(super) other: Changes,
}

/// A control-plane node that has answered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) name: Option<NodeName>,
    pub(super) position: Position,
    /// The timeline of its whole log.
    pub(super) timeline: Timeline,
    pub(super) memory: Memory,
    pub(super) fork: Option<Fork>,
}

/// A step that the cluster has made without this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Missed {
    /// It has replaced etcd, and this node has no leader to tell it so.
    Restore,
    /// An operator has recovered it, and so has begun this epoch.
    Recovery(Epoch),
}

/// Everything that the decision reads.
#[derive(Debug)]
pub(super) struct Facts<'a> {
    pub(super) me: NodeId,
    /// The state with this node's whole log.
    pub(super) state: &'a ClusterState,
    /// Raft's voters; two sets while they change.
    pub(super) voters: Vec<BTreeSet<NodeId>>,
    pub(super) own: Position,
    /// The end of this node's log after all answers. It may have grown since `own`, and with it what the others remember.
    pub(super) reached: LogIndex,
    /// A node with another history has replaced this node's side, and has not given up since.
    pub(super) is_replaced: bool,
    pub(super) peers: &'a BTreeMap<NodeId, Peer>,
    pub(super) workers: &'a BTreeMap<NodeId, Option<Memory>>,
    /// Nodes that are too old to say whether they lead.
    pub(super) old: &'a BTreeSet<NodeId>,
    /// This node takes no part in Raft.
    pub(super) is_out: bool,
    /// The roles when this node was promoted, and so began with an empty log.
    pub(super) promoted: RolesVersion,
    /// The roles that its membership file has from a history that it has given up.
    pub(super) given_up: Option<RolesVersion>,
    /// Its etcd has gone back, by its stamp or by what etcd's leader knows.
    pub(super) etcd_lost_entries: bool,
    /// The highest timeline of a history that clients may have seen, and that this one lacks.
    pub(super) lost: Option<Timeline>,
    /// The highest timeline that any node has named.
    pub(super) heard: Timeline,
    pub(super) missed: Option<Missed>,
    pub(super) now: UnixMillis,
}

/// What this node does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// It takes part in Raft and etcd.
    TakePart,
    /// It takes no part, so that its data stay as they are.
    Pause,
    /// It takes part in Raft, to get what it has missed. Its etcd has old data, and stays off.
    CatchUp,
    /// It records that its disk has gone back, and takes no part.
    GoBack,
    /// It sets its data aside. This node has all that they would lose.
    GiveUp(NodeId),
    /// It has one of these leaders commit a barrier, and follows it.
    Follow(Vec<NodeId>),
    /// It votes in Raft again: its log is the one that continues.
    Lead,
    /// It lets etcd run again, with its data or without.
    ReleaseEtcd {
        keeps_data: bool,
    },
    /// It continues the cluster from the newest logs. Without a leader it takes Raft over.
    Recover(RecoverCluster),
    /// It tells the others that clients have seen a history of this timeline that theirs lacks.
    Lose(Timeline),
    Wait,
}

/// After a change of the control plane both sides of a fork may have a quorum. The one that has missed it stops serving.
pub(super) fn is_replaced_by(state: &ClusterState, node: &NodeId, peer: &Peer) -> bool {
    let is_new = !state.control_plane_ids().contains(node);
    peer.fork.is_some()
        && peer.position.has_leader
        && (peer.position.roles, is_new) > (state.roles_version(), false)
}

pub(super) fn next_step(facts: &Facts) -> Step {
    if let Some(step) = facts.settle_forks() {
        return step;
    }
    if facts.own.went_back.is_none() && facts.has_gone_back() {
        return Step::GoBack;
    }
    if let Some(recover) = facts.recovery() {
        return Step::Recover(recover);
    }
    match facts.own.went_back {
        None if facts.is_left_behind() => Step::Pause,
        None if facts.missed.is_some() => Step::CatchUp,
        None => Step::TakePart,
        Some(_) if !facts.own.is_held => Step::Wait,
        Some(since) if facts.is_out => facts.rejoin_raft(since),
        Some(_) => facts.rejoin_etcd(),
    }
}

impl Facts<'_> {
    /// The nodes that may have newer data, and have not shown their logs.
    pub(super) fn silent(&self) -> BTreeSet<NodeId> {
        let newest = self.positions().map(|(_, position)| position.log.index).max();
        let current = self.witnesses().filter(|it| it.roles.timeline >= self.state.timeline());
        // They may have joined the control plane after all images.
        let later = current
            .flat_map(|memory| &memory.stored)
            .filter(|(node, stored)| Some(**stored) > newest && !self.state.is_removed(node));
        let mut nodes = self.state.control_plane_ids();
        nodes.extend(later.map(|(node, _)| *node));
        if let Some(Missed::Recovery(epoch)) = &self.missed {
            nodes.extend(&epoch.control_plane);
        }
        // It was demoted after all images, and does not remember which worker has taken its place.
        if nodes.iter().any(|node| self.workers.get(node) == Some(&None)) {
            nodes.extend(self.state.members().map(|member| member.id));
        }
        nodes.retain(|node| self.position(node).is_none() && !self.workers.contains_key(node));
        nodes
    }

    fn position(&self, node: &NodeId) -> Option<&Position> {
        if *node == self.me { Some(&self.own) } else { Some(&self.peers.get(node)?.position) }
    }

    fn positions(&self) -> impl Iterator<Item = (NodeId, &Position)> {
        let peers = self.peers.iter().map(|(node, peer)| (*node, &peer.position));
        peers.chain([(self.me, &self.own)])
    }

    fn same_history(&self) -> impl Iterator<Item = (&NodeId, &Peer)> {
        self.peers.iter().filter(|(_, peer)| peer.fork.is_none())
    }

    /// Returns true if this node has missed a recovery, and no node that answers can send it the log of that one.
    pub(super) fn is_left_behind(&self) -> bool {
        let Some(Missed::Recovery(epoch)) = &self.missed else { return false };
        !self.same_history().any(|(_, peer)| peer.timeline >= epoch.chosen)
    }

    /// Returns true if every node that may have newer data has answered, and all have one history.
    fn is_complete(&self) -> bool {
        self.state.feature_level() >= ONE_HISTORY
            && self.silent().is_empty()
            && self.positions().all(|(_, position)| !position.has_fork && !position.is_unreadable)
            && self.peers.values().all(|peer| peer.fork.is_none())
    }

    fn lost(&self) -> Option<Timeline> {
        self.lost.filter(|lost| *lost >= self.state.timeline())
    }

    /// A side that has nothing of its own gives way. It decides that only once its data can no longer change.
    fn settle_forks(&self) -> Option<Step> {
        let forks = || self.peers.iter().filter_map(|(id, peer)| Some((id, peer, peer.fork?)));
        let order = |position: &Position| (position.log, position.etcd.map(|(_, end)| end));
        let own_epoch = Epoch::of(self.state);
        let better = forks().find(|(_, peer, fork)| {
            let Memory { epoch, stored, .. } = &peer.memory;
            if epoch.supersedes(self.state.timeline()) {
                // With that recovery an operator has given up all that the lost nodes commit.
                let leader = &self.own.log.leader;
                let is_lost = !epoch.control_plane.contains(leader) && !stored.contains_key(leader);
                return fork.own.is_empty() || is_lost;
            }
            fork.own.is_empty()
                && !own_epoch.supersedes(peer.timeline)
                && (!fork.other.is_empty() || order(&peer.position) > order(&self.own))
        });
        if let Some((node, ..)) = better.filter(|_| self.state.feature_level() >= ONE_HISTORY) {
            let is_frozen = self.own.is_held && self.is_out;
            return Some(if is_frozen { Step::GiveUp(*node) } else { Step::Pause });
        }
        self.is_replaced.then_some(Step::Pause)
    }

    /// Returns the last entry that a memory knows this node to have stored, if its log lacks that.
    fn forgotten(&self, memory: &Memory) -> Option<LogIndex> {
        let counts =
            memory.roles >= self.promoted && memory.roles.timeline >= self.state.timeline();
        memory.stored.get(&self.me).copied().filter(|stored| counts && *stored > self.reached)
    }

    fn witnesses(&self) -> impl Iterator<Item = &Memory> {
        self.workers.values().flatten()
    }

    fn has_gone_back(&self) -> bool {
        let of_peers = self.same_history().map(|(_, peer)| &peer.memory);
        // A side that serves is not stopped for a worker's word alone.
        let of_workers = self.witnesses().filter(|memory| !memory.is_lost_in(self.state));
        let of_workers = of_workers.filter(|_| !self.own.has_leader && !self.own.has_fork);
        of_peers.chain(of_workers).any(|memory| self.forgotten(memory).is_some())
            || self.etcd_lost_entries
            // If the survivors of a recovery answer without it, their disks have gone back.
            || ((self.lost().is_some() || self.is_left_behind()) && self.is_complete())
    }

    /// Returns true if a recovery since this node went back continues etcd from its data.
    fn is_source(&self, node: &NodeId, position: &Position) -> bool {
        let recovery = self.state.etcd().node(node).and_then(|plan| plan.recovery);
        position.went_back.is_some() && recovery > position.went_back
    }

    /// The end of a node's etcd, if those are the data of its present member.
    fn etcd_end(&self, node: &NodeId) -> Option<LogEnd> {
        let (generation, end) = self.position(node)?.etcd?;
        (self.state.etcd().node(node)?.generation == generation).then_some(end)
    }

    /// Returns the recovery that this node must make: those that have not gone back are too few for Raft or for etcd.
    fn recovery(&self) -> Option<RecoverCluster> {
        let gone = || self.positions().filter(|(_, position)| position.went_back.is_some());
        let all_stopped = gone().all(|(_, position)| position.is_held);
        if !self.is_complete() || gone().next().is_none() || !all_stopped {
            return None;
        }
        let is_sound = |node: &NodeId| self.position(node).is_some_and(|it| it.went_back.is_none());
        let has_etcd = self.state.etcd().has_majority(|node| {
            let is_source = self.position(node).is_some_and(|it| self.is_source(node, it));
            self.etcd_end(node).is_some() && (is_sound(node) || is_source)
        });
        let needs_source = !has_etcd || self.lost().is_some();
        // An etcd that still served would lose its last writes.
        let may_serve = self.lost().is_some() && self.state.etcd().has_majority(is_sound);
        if needs_source && (may_serve || self.etcd_serves()) {
            return None;
        }
        let etcd_source = if needs_source { self.newest_etcd() } else { None };
        let is_due = if self.positions().any(|(_, position)| position.has_leader) {
            self.own.is_leader && etcd_source.is_some()
        } else {
            let elects = |voters: &BTreeSet<NodeId>| {
                voters.iter().filter(|node| is_sound(node)).count() > voters.len() / 2
            };
            let newest = self.positions().max_by_key(|(node, position)| (position.log, *node));
            !self.voters.iter().all(elects)
                && newest.is_some_and(|(node, _)| node == self.me)
                && !self.has_taken_over()
        };
        is_due.then(|| RecoverCluster {
            timeline: self
                .state
                .next_timeline(self.heard.max(self.lost.unwrap_or_default()), self.now),
            survivors: self.state.control_plane_ids(),
            lost: BTreeSet::new(),
            etcd_source,
            by: AuditActor::Cluster,
        })
    }

    /// A learner counts as healthy without a majority too.
    fn etcd_serves(&self) -> bool {
        let votes =
            |node: &NodeId| self.state.etcd().node(node).is_some_and(|it| it.phase.has_vote());
        let others = self.same_history().map(|(node, peer)| (node, &peer.position));
        others.chain([(&self.me, &self.own)]).any(|(node, it)| it.etcd_serves && votes(node))
    }

    fn newest_etcd(&self) -> Option<NodeId> {
        let voters = self.state.etcd().nodes().filter(|(_, plan)| plan.phase.has_vote());
        let ends = voters.filter_map(|(node, _)| Some((self.etcd_end(node)?, *node)));
        ends.max_by_key(|(end, node)| (*end, *node == self.me)).map(|(_, node)| node)
    }

    /// Returns true if a recovery since this node went back has made it Raft's only voter.
    fn has_taken_over(&self) -> bool {
        self.own.went_back.is_some_and(|since| since < self.state.timeline())
            && self.voters == [BTreeSet::from([self.me])]
    }

    fn rejoin_raft(&self, since: Timeline) -> Step {
        // The nodes that a recovery has removed may have a leader too.
        let leaders = self.same_history().filter(|(_, peer)| peer.position.is_leader);
        let leader = leaders.max_by_key(|(_, peer)| peer.timeline);
        let Some((leader, Peer { position, .. })) = leader else {
            return if self.has_taken_over() {
                Step::Lead
            } else if self.old.is_empty() {
                Step::Wait
            } else {
                Step::Follow(self.old.iter().copied().collect())
            };
        };
        let timeline = position.roles.timeline;
        let lacked = self.witnesses().filter(|memory| {
            memory.roles.timeline >= timeline && self.forgotten(memory) > Some(position.log.index)
        });
        let lacked = lacked.map(|memory| memory.roles.timeline).max();
        let given_up = self.given_up.filter(|roles| *roles > position.roles);
        let lost = lacked.max(given_up.map(|roles| roles.timeline)).max(self.lost);
        // A node that has forgotten its votes follows no leader from before what it once knew.
        match lost.filter(|lost| *lost >= timeline) {
            Some(lost) => Step::Lose(lost),
            None if timeline < since && self.given_up.is_none() => Step::Wait,
            None => Step::Follow(vec![*leader]),
        }
    }

    /// Its data go only once etcd serves without them, or has moved on from them.
    fn rejoin_etcd(&self) -> Step {
        if self.is_source(&self.me, &self.own) {
            return Step::ReleaseEtcd { keeps_data: true };
        }
        if self.etcd_serves()
            || (self.own.etcd.is_none() && !self.own.is_unreadable)
            || !self.old.is_empty()
        {
            return Step::ReleaseEtcd { keeps_data: false };
        }
        Step::Wait
    }
}
