//! Checkpoints: digests of the state at the same log index, by which replicas find out that they
//! differ.
//!
//! When [`Command::Checkpoint`](crate::Command::Checkpoint) is applied, each replica computes the digest
//! of its own state. Each control-plane member reports its digest. A member that a majority contradicts
//! has diverged: it stops, and `musterctl health` names it.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::digest::{SHA256, digest};
use muster_types::{LogIndex, NodeId, UnixMillis};
use serde::{Deserialize, Serialize};

use super::command::{MemberReport, StateCheckpoint};
use super::{ApplyContext, ClusterState, CommandOutcome, audit, codec, requests};

/// The last checkpoint of this replica and of each control-plane member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Checkpoints {
    pub(super) own: Option<StateCheckpoint>,
    reported: BTreeMap<NodeId, StateCheckpoint>,
    /// Members that a majority has contradicted, each with the index. They leave when a later
    /// checkpoint agrees.
    diverged: BTreeMap<NodeId, LogIndex>,
}

impl Checkpoints {
    pub(super) fn remove(&mut self, node: &NodeId) {
        self.reported.remove(node);
        self.diverged.remove(node);
    }

    /// The index of the last checkpoint that a member has reported; 0 for none. It never decreases.
    pub(super) fn reported_index(&self, node: &NodeId) -> LogIndex {
        self.reported.get(node).map_or_default(|checkpoint| checkpoint.index)
    }

    /// Records a member's checkpoint and compares it with the others of the same index.
    fn record(&mut self, node: NodeId, checkpoint: StateCheckpoint, control_planes: usize) {
        self.reported.insert(node, checkpoint);
        let same_index = || self.reported.iter().filter(|(_, c)| c.index == checkpoint.index);
        let with = |digest: u64| same_index().filter(|(_, c)| c.digest == digest).count();
        let Some(majority) =
            same_index().map(|(_, c)| c.digest).find(|digest| with(*digest) > control_planes / 2)
        else {
            return;
        };
        let compared: Vec<_> = same_index().map(|(n, c)| (*n, c.digest == majority)).collect();
        for (node, agrees) in compared {
            if agrees {
                self.diverged.remove(&node);
            } else {
                self.diverged.insert(node, checkpoint.index);
            }
        }
    }
}

/// What the other members' reports say about a replica's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateConfirmation {
    Confirmed,
    Contradicted,
    /// No other member has compared it yet.
    Open,
}

impl ClusterState {
    /// The digest of everything that `apply` decides with. Two versions at the same feature level
    /// compute the same one, so the audit log and the kept results are not part of it: their sentences may differ.
    pub fn digest(&self) -> u64 {
        let content = Self {
            applied_index: None,
            now: UnixMillis::default(),
            audit: audit::AuditLog::default(),
            checkpoints: Checkpoints::default(),
            requests: requests::RecentRequests::default(),
            ..self.clone()
        };
        let sum = digest(&SHA256, &codec::encode(&content));
        sum.as_ref().iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    }

    /// The last checkpoint of this replica.
    pub fn checkpoint(&self) -> Option<StateCheckpoint> {
        self.checkpoints.own
    }

    /// Returns whether another checkpoint could show something new: the state has changed since the
    /// last one, or a member has diverged and may have been repaired.
    pub fn needs_checkpoint(&self) -> bool {
        self.birth.is_some()
            && (!self.checkpoints.diverged.is_empty()
                || self.checkpoints.own.is_none_or(|last| last.digest != self.digest()))
    }

    /// The members whose state differs from that of a majority, with the index at which it did.
    pub fn diverged(&self) -> impl Iterator<Item = (&NodeId, LogIndex)> {
        self.checkpoints.diverged.iter().map(|(node, index)| (node, *index))
    }

    /// Returns the index at which `me` has diverged, if a majority also contradicts this replica. A node that has
    /// computed its state again, or has taken another's, may be right by now.
    pub fn own_divergence(&self, me: &NodeId) -> Option<LogIndex> {
        let index = *self.checkpoints.diverged.get(me)?;
        let others = self.checkpoints.reported.keys().filter(|node| *node != me);
        let contradicting = others.filter(|node| self.agrees_with(node) == Some(false));
        (contradicting.count() > self.control_plane_ids().len() / 2).then_some(index)
    }

    /// The members whose reports count for a snapshot that `sender` has for `receiver`.
    pub fn snapshot_witnesses(&self, sender: &NodeId, receiver: &NodeId) -> Vec<NodeId> {
        let Checkpoints { reported, diverged, .. } = &self.checkpoints;
        let others = reported.keys().filter(|node| *node != sender && *node != receiver);
        others.filter(|node| !diverged.contains_key(*node)).copied().collect()
    }

    /// Tells whether these members have confirmed this replica's state up to `index`.
    pub fn confirmation(&self, index: LogIndex, witnesses: &[NodeId]) -> StateConfirmation {
        let count = |agrees: bool| {
            witnesses.iter().filter(|node| self.agrees_with(node) == Some(agrees)).count()
        };
        let is_covered = self.checkpoints.own.is_some_and(|own| own.index >= index);
        if count(false) > count(true) {
            StateConfirmation::Contradicted
        } else if is_covered && count(true) > 0 {
            StateConfirmation::Confirmed
        } else {
            StateConfirmation::Open
        }
    }

    /// Members whose states differ at the same index while no majority agrees; otherwise empty.
    pub fn disagreeing(&self) -> BTreeSet<NodeId> {
        let reported = &self.checkpoints.reported;
        let differs = |(node, one): (&NodeId, &StateCheckpoint)| {
            let other =
                |other: &StateCheckpoint| other.index == one.index && other.digest != one.digest;
            reported.values().any(other).then_some(*node)
        };
        let all: BTreeSet<_> = reported.iter().filter_map(differs).collect();
        if self.diverged().any(|(node, _)| all.contains(node)) { BTreeSet::new() } else { all }
    }

    /// The index of the last checkpoint, if it is above `index` and every control-plane member had the same
    /// state.
    pub fn agreed_after(&self, index: LogIndex) -> Option<LogIndex> {
        let reported = &self.checkpoints.reported;
        let (_, one) = reported.first_key_value().filter(|(_, one)| one.index > index)?;
        let agrees = reported.values().all(|other| other == one)
            && reported.len() == self.control_plane_ids().len();
        agrees.then_some(one.index)
    }

    /// Compares a member's state with this replica's at the last checkpoint. `None` until it has reported that one.
    pub fn agrees_with(&self, node: &NodeId) -> Option<bool> {
        let (own, other) = (self.checkpoints.own?, self.checkpoints.reported.get(node)?);
        (own.index == other.index).then_some(own.digest == other.digest)
    }

    pub(super) fn take_checkpoint(&mut self, at: ApplyContext) -> CommandOutcome {
        self.checkpoints.own = Some(StateCheckpoint { index: at.index, digest: self.digest() });
        CommandOutcome::Done
    }

    /// The checkpoint of a report, unless it is known or older than a known one.
    pub(super) fn new_checkpoint(&self, report: &MemberReport) -> Option<StateCheckpoint> {
        let known = self.checkpoints.reported.get(&report.node);
        let is_new = |new: &StateCheckpoint| known.is_none_or(|k| k.index <= new.index && k != new);
        report.checkpoint.filter(is_new)
    }

    pub(super) fn record_checkpoint(&mut self, node: NodeId, checkpoint: StateCheckpoint) {
        let control_planes = self.control_plane_ids().len();
        self.checkpoints.record(node, checkpoint, control_planes);
    }
}
