//! The releases that a rollback leaves, derived from the kept rollouts.
//!
//! A *good state* is the one before the first upgrade, or after a finished one. A rollback leaves every release that has
//! reached a node since the last good state. If the nodes are in that state, it returns to the one before.

use std::collections::BTreeSet;

use muster_release::Digest;
use muster_types::kubernetes::UpgradeStage;
use muster_types::{FeatureLevel, NodeId};

use super::{Disruption, NodeProgress, Rollout, RolloutNode, RolloutPhase, Rollouts};
use crate::command::{ControlRollout, RolloutAction};
use crate::feature_level::NEWER_ROLLOUTS;
use crate::{ApplyContext, AuditActor, ClusterState, CommandRefusal, RefusalKind, limits};

/// The level from which other rollouts do not displace the last upgrades and rollbacks.
const KEPT_SWITCHES: FeatureLevel = FeatureLevel(5);

/// The upgrades since a good state, up to the next one.
#[derive(Debug)]
struct UpgradeGroup {
    /// The release of the last one.
    release: Digest,
    /// All releases that nodes have had since that state.
    releases: BTreeSet<Digest>,
    /// The nodes that may run one of them.
    nodes: BTreeSet<NodeId>,
    is_finished: bool,
}

/// The upgrades that are not undone, oldest first. Only the last group may be unfinished.
#[derive(Debug, Default)]
struct UpgradeHistory(Vec<UpgradeGroup>);

impl UpgradeHistory {
    fn upgrade(&mut self, release: Digest, nodes: BTreeSet<NodeId>, is_finished: bool) {
        let good = self.0.iter_mut().rfind(|group| group.is_finished);
        if let Some(good) = good.filter(|good| good.release == release) {
            // More nodes reach the last good state, or return to it.
            good.nodes.extend(&nodes);
            if self.0.last().is_some_and(|last| !last.is_finished) {
                self.undo(&nodes);
            }
        } else if let Some(last) = self.0.last_mut().filter(|last| !last.is_finished) {
            (last.release, last.is_finished) = (release, is_finished);
            last.releases.insert(release);
            last.nodes.extend(nodes);
        } else {
            self.0.push(UpgradeGroup { release, releases: [release].into(), nodes, is_finished });
        }
    }

    /// Adds nodes to the good state of this release. Later groups stay, so a rollback still undoes an operator's upgrade.
    fn converge(&mut self, release: Digest, nodes: BTreeSet<NodeId>) {
        match self.0.iter_mut().rfind(|group| group.is_finished && group.release == release) {
            Some(good) => good.nodes.extend(nodes),
            // The nodes of that upgrade are no members any more.
            None if !nodes.is_empty() => self.upgrade(release, nodes, true),
            None => {}
        }
    }

    /// Takes nodes out of the last group.
    fn undo(&mut self, nodes: &BTreeSet<NodeId>) {
        let undone = self.0.pop_if(|last| {
            last.nodes.retain(|node| !nodes.contains(node));
            last.nodes.is_empty()
        });
        if let Some((undone, before)) = undone.zip(self.0.last_mut()) {
            before.releases.extend(undone.releases);
        }
    }

    fn ends_with(&self, release: &Digest) -> bool {
        self.0.last().is_some_and(|last| last.release == *release)
    }
}

impl ClusterState {
    /// Replays the kept rollouts. A rollback counts once it is over, so that its orders do not change.
    fn upgrade_history(&self) -> UpgradeHistory {
        let mut history = UpgradeHistory::default();
        for rollout in self.rollouts().filter(|rollout| rollout.disruption.is_switch()) {
            let switched = rollout.nodes.iter().filter(|node| self.has_switched(rollout, node));
            let nodes: BTreeSet<_> = switched.map(|node| node.node).collect();
            let is_over = self.rollout().is_none_or(|current| current.id != rollout.id);
            match rollout.disruption {
                Disruption::Upgrade { release } if rollout.converges => {
                    history.converge(release, nodes);
                }
                Disruption::Upgrade { release } if !nodes.is_empty() => {
                    history.upgrade(release, nodes, rollout.phase == RolloutPhase::Finished);
                }
                Disruption::Rollback { release } if is_over && history.ends_with(&release) => {
                    history.undo(&nodes);
                }
                _ => {}
            }
        }
        history
    }

    /// Returns true if a member may have got the release of an upgrade, or has certainly left that of a rollback.
    pub(super) fn has_switched(&self, rollout: &Rollout, node: &RolloutNode) -> bool {
        let Some(member) = self.member(&node.node) else { return false };
        if matches!(rollout.disruption, Disruption::Rollback { .. }) {
            return node.progress == NodeProgress::Done
                && rollout.stage.is_none_or(|stage| stage == UpgradeStage::ApiServers);
        }
        node.is_disrupted()
            || matches!(node.progress, NodeProgress::Done | NodeProgress::Abandoned)
            || member.is_control_plane() && rollout.is_past_first_stage()
    }

    /// Returns the version that the kept rollouts have last given to a node, and not taken away again.
    pub fn version_given_to(&self, node: &NodeId) -> Option<String> {
        let mut given = Vec::new();
        for rollout in self.rollouts() {
            let mut own = rollout.nodes.iter().filter(|found| found.node == *node);
            if !own.any(|found| !found.is_disrupted() && self.has_switched(rollout, found)) {
                continue;
            }
            match rollout.disruption {
                Disruption::Upgrade { release } => given.push(release),
                Disruption::Rollback { release } => given.retain(|own| *own != release),
                _ => {}
            }
        }
        self.version_of(given.last()?)
    }

    /// Returns the newest release that a rollback leaves now. `from`: the version that the caller wants to leave;
    /// empty for that of the last upgrade.
    pub fn release_to_roll_back(&self, from: &str) -> Result<Digest, CommandRefusal> {
        let refuse = |message| Err(CommandRefusal::new(RefusalKind::Invalid, message));
        let Some((release, last)) = self.last_switch() else {
            return refuse("none of the last rollouts is an upgrade; see `musterctl rollout list`");
        };
        if self.feature_level() < NEWER_ROLLOUTS {
            return refuse(
                "the release before knows no rollback; import it, and name it to `musterctl upgrade --release`",
            );
        }
        let is_upgrade = matches!(last.disruption, Disruption::Upgrade { .. });
        let is_open = self.rollout().is_some_and(|current| current.id == last.id);
        // A node that fails after the abort does not change what the operator meant.
        let aborted_at = super::gate::abort_times(self).filter(|at| *at > last.created_at).min();
        let has_failed = last.nodes.iter().any(|node| {
            matches!(node.progress, NodeProgress::Failed { .. })
                && aborted_at.is_none_or(|at| node.since <= at)
        });
        let is_named = |digest: &Digest| self.version_of(digest).as_deref() == Some(from);
        // An operator who interrupts an upgrade means that one, even if it has changed no node yet.
        let is_interrupted =
            is_named(&release) || !has_failed && (is_open || last.phase == RolloutPhase::Aborted);
        let history = self.upgrade_history();
        match history.0.last() {
            Some(group) if is_named(&group.release) => Ok(group.release),
            _ if !from.is_empty() && !is_named(&release) => refuse(
                "that is not the release of the last upgrade that the nodes have kept; see `musterctl rollout list`",
            ),
            // A repeated rollback goes no further back.
            _ if !is_upgrade => Ok(release),
            Some(group) if !(group.is_finished && is_interrupted) => Ok(group.release),
            _ if is_open || is_named(&release) => Ok(release),
            _ => refuse(
                "no node has kept the release of the last upgrade, so there is nothing to undo; see `musterctl \
                 rollout list`, and --from for an earlier one",
            ),
        }
    }

    /// Returns the other releases that the rollback of this one leaves.
    pub fn also_rolled_back(&self, release: &Digest) -> Vec<Digest> {
        let mut history = self.upgrade_history();
        let Some(last) = history.0.pop_if(|last| last.release == *release) else {
            return Vec::new();
        };
        let others = last.releases.into_iter();
        others.filter(|other| other != release && !history.ends_with(other)).collect()
    }

    /// Returns the effects of a rollback that an operator may not expect.
    pub fn rollback_warnings(&self, release: &Digest) -> Vec<String> {
        let version = |digest| self.version_of(&digest).unwrap_or_else(|| digest.short());
        let passed = self.last_switch().filter(|(last, _)| last != release).map(|(last, _)| {
            let (last, release) = (version(last), version(*release));
            format!("the upgrade to {last} has left nothing to undo, so the nodes leave {release}")
        });
        let ended = self.rollout_before_rollback();
        let ended = ended.map(|rollout| format!("the rollback aborts rollout {}", rollout.id));
        ended.into_iter().chain(passed).collect()
    }

    fn last_switch(&self) -> Option<(Digest, &Rollout)> {
        self.rollouts().rev().filter(|rollout| !rollout.converges).find_map(|rollout| match rollout
            .disruption
        {
            Disruption::Upgrade { release } | Disruption::Rollback { release } => {
                Some((release, rollout.as_ref()))
            }
            _ => None,
        })
    }

    /// Returns the rollout that a rollback aborts: an upgrade that is not over.
    pub fn rollout_before_rollback(&self) -> Option<&Rollout> {
        let current = self.rollout().map(AsRef::as_ref);
        current.filter(|rollout| matches!(rollout.disruption, Disruption::Upgrade { .. }))
    }

    /// Returns a copy in which this rollout is over, to check a plan before the rollout is aborted.
    pub fn after_abort(&self, rollout: &Rollout, by: AuditActor) -> Result<Self, CommandRefusal> {
        let (mut copy, action) = (self.clone(), RolloutAction::Abort { force: true });
        let at = ApplyContext { index: rollout.id, now: self.now() };
        copy.control_rollout(at, &ControlRollout { rollout: rollout.id, action, by })?;
        Ok(copy)
    }
}

impl Rollouts {
    /// Drops the oldest ended rollout. The last ones that have changed the release of a node stay, if another can go.
    pub(super) fn drop_oldest(&mut self, level: FeatureLevel) {
        let switches = self.ended.iter().rev().filter(|rollout| {
            level >= KEPT_SWITCHES
                && rollout.disruption.is_switch()
                && rollout.has_upgraded_a_node()
        });
        let kept = switches.take(limits::MAX_ROLLOUTS / 2).chain(self.ended.back());
        let kept: Vec<_> = kept.map(|rollout| rollout.id).collect();
        let oldest = self.ended.iter().position(|rollout| !kept.contains(&rollout.id));
        self.ended.remove(oldest.unwrap_or_default());
    }
}
