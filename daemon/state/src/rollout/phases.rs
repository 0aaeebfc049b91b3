//! The rollouts of a rotation: one for each phase, and each with every member.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_types::LogIndex;

use super::{Disruption, NodeProgress, PauseReason, Rollout, RolloutNode, RolloutPhase};
use crate::rotation::{RotatedKey, RotationPhase};
use crate::{ApplyContext, ClusterState, Member};

impl ClusterState {
    /// Returns every member that depends on these keys as waiting: the control plane first, and otherwise in the order
    /// of `planned`.
    pub(super) fn every_user_of(
        &self,
        keys: &BTreeSet<RotatedKey>,
        planned: &[RolloutNode],
    ) -> Vec<RolloutNode> {
        let has_workers = keys.iter().any(|key| *key != RotatedKey::Secrets);
        let known: BTreeSet<_> = planned.iter().map(|node| node.node).collect();
        let others = self.members().filter(|member| !known.contains(&member.id));
        let mut nodes: Vec<_> = planned
            .iter()
            .map(|node| (node.node, node.domain))
            .chain(others.map(|member| (member.id, u16::MAX)))
            .filter(|(node, _)| {
                self.member(node).is_some_and(|member| has_workers || member.is_control_plane())
            })
            .map(|(node, domain)| RolloutNode {
                node,
                progress: NodeProgress::Waiting,
                since: self.now(),
                domain,
                needs_drain: false,
            })
            .collect();
        nodes.sort_by_key(|node| !self.member(&node.node).is_some_and(Member::is_control_plane));
        nodes
    }

    /// Returns true if the current rollout is a later phase of the rotation that this one belongs to.
    pub(super) fn has_next_phase(&self, id: LogIndex) -> bool {
        self.rollout().is_some_and(|current| {
            self.rollouts.ended.iter().any(|ended| ended.id == id && ended.nonce == current.nonce)
        })
    }

    /// Returns the id of the current phase if this is that of an earlier one; otherwise the same id.
    pub fn current_phase(&self, id: LogIndex) -> LogIndex {
        self.rollout().filter(|_| self.has_next_phase(id)).map_or(id, |current| current.id)
    }

    /// Starts the next phase after a finished rollout of a rotation. It has another id, so that no late step of the
    /// last phase counts for it.
    pub(super) fn continue_rotation(&mut self, at: ApplyContext, finished: &Rollout) {
        let Disruption::Rotate { keys, pauses, .. } = &finished.disruption else { return };
        if !finished.is_acknowledged() {
            return;
        }
        let Some(phase) = self.advance_rotation() else { return };
        self.rollouts.current = Some(Arc::new(Rollout {
            id: at.index,
            disruption: Disruption::Rotate { keys: keys.clone(), phase, pauses: *pauses },
            created_at: at.now,
            phase: RolloutPhase::Running,
            nodes: self.every_user_of(keys, &finished.nodes),
            has_reencrypted: false,
            pods: super::AwaitedPods::default(),
            ..finished.clone()
        }));
    }
}

impl Rollout {
    /// Returns true if every node is done or was removed. No node of a rotation can be skipped otherwise.
    fn is_acknowledged(&self) -> bool {
        self.nodes
            .iter()
            .all(|node| matches!(node.progress, NodeProgress::Done | NodeProgress::Skipped))
            && !self.has_returning()
    }

    /// Returns true if all API servers encrypt with the new key, and Secrets may still need the old one.
    pub(super) fn must_reencrypt(&self) -> bool {
        let Disruption::Rotate { keys, phase: RotationPhase::Issue, .. } = &self.disruption else {
            return false;
        };
        keys.contains(&RotatedKey::Secrets)
            && self.phase != RolloutPhase::Aborted
            && self.is_acknowledged()
            && !self.has_reencrypted
    }

    /// Returns true if the next phase of a rotation waits for an operator. Its beginning changes what clients see.
    pub(super) fn holds_next_phase(&self) -> bool {
        let has_next = matches!(self.disruption, Disruption::Rotate { phase, .. } if phase != RotationPhase::Drop);
        has_next && matches!(self.phase, RolloutPhase::Paused(_))
    }

    /// Pauses a rotation that waits for clients, if its last node is done since `before`.
    pub(super) fn pause_for_clients(&mut self, before: &Self) {
        let pauses = matches!(self.disruption, Disruption::Rotate { pauses: true, .. });
        if pauses
            && self.phase != RolloutPhase::Aborted
            && self.is_acknowledged()
            && !before.is_acknowledged()
        {
            self.phase = RolloutPhase::Paused(PauseReason::ForClients);
        }
    }
}
