//! The pods that a rollout waits for.
//!
//! The leader notes the ready pods of a node before it grants the slot. The node frees the slot as soon as it works
//! again: that ends its cordon and the trial of its release, and its pods may need both. It is then *returning*: done in
//! the state, but no other node takes its place until its pods are ready again.

use std::sync::Arc;
use std::time::Duration;

use muster_types::kubernetes::{CONTAINERD, KUBELET};
use muster_types::text::{sanitize, short_list};
use muster_types::{NodeId, UnixMillis};

use super::change::bounded;
use super::noted_pods::{AwaitedPods, NotedPod, NotedPods};
use super::{Disruption, NodeProgress, PauseReason, Rollout, RolloutNode, RolloutPhase};
use crate::command::PodsStep;
use crate::feature_level::AWAITED_PODS;
use crate::limits::MAX_NOTED_PODS;
use crate::{ClusterState, CommandRefusal, RefusalKind};

/// Longest wait of a rollout that nobody attends. It holds back all others meanwhile.
const UNATTENDED_WAIT: Duration = Duration::from_mins(5);

impl ClusterState {
    /// Returns true if the rollout may make pods unready.
    pub fn disturbs_pods(&self, rollout: &Rollout) -> bool {
        self.kubernetes().is_some()
            && match &rollout.disruption {
                Disruption::RestartUnit { unit } => [KUBELET, CONTAINERD].contains(&unit.as_str()),
                _ => true,
            }
    }

    /// Returns true if the rollout takes a change back. That change may be why pods are not ready.
    pub fn is_repair(&self, rollout: &Rollout) -> bool {
        matches!(rollout.disruption, Disruption::Rollback { .. }) || self.takes_object_back(rollout)
    }

    /// Returns true if the rollout takes a failed change of the object in Kubernetes back.
    pub fn takes_object_back(&self, rollout: &Rollout) -> bool {
        self.object_change().is_some_and(|it| it.is_taken_back() && it.nonce == rollout.nonce)
    }

    /// Returns true if the leader notes the pods of each node of the rollout.
    pub fn awaits_pods(&self, rollout: &Rollout) -> bool {
        self.feature_level() >= AWAITED_PODS
            && self.disturbs_pods(rollout)
            && !self.is_repair(rollout)
            // The restart repairs kubelet's certificate. After a reset, the pods may need a machine that joins only later.
            && !matches!(rollout.disruption, Disruption::RestartKubelet | Disruption::Reset { .. })
    }
}

impl Rollout {
    /// The nodes that work again, each with the pods that the rollout waits for.
    pub fn returning(&self) -> impl Iterator<Item = (&RolloutNode, &NotedPods)> {
        let done = self.nodes.iter().filter(|node| node.progress == NodeProgress::Done);
        done.filter_map(|node| Some((node, &**self.pods.by_node.get(&node.node)?)))
    }

    pub fn is_returning(&self, node: &RolloutNode) -> bool {
        node.progress == NodeProgress::Done && self.pods.by_node.contains_key(&node.node)
    }

    pub fn has_returning(&self) -> bool {
        !self.pods.by_node.is_empty() && self.returning().next().is_some()
    }

    /// The nodes that count against `max_unavailable`.
    pub fn unavailable(&self) -> impl Iterator<Item = &RolloutNode> {
        self.nodes.iter().filter(|node| node.is_disrupted() || self.is_returning(node))
    }

    /// Returns the number of nodes that are done with their pods.
    pub fn done_count(&self) -> usize {
        let done = self.nodes.iter().filter(|node| node.progress == NodeProgress::Done);
        done.filter(|node| !self.is_returning(node)).count()
    }

    /// Decides about a returning node, which has this `name`. `missing` describes each pod that is not back.
    pub fn next_pods_step(
        &self,
        (node, name): (&RolloutNode, &str),
        missing: &[String],
        now: UnixMillis,
    ) -> Option<PodsStep> {
        let waited = now.saturating_duration_since(node.since);
        let deadline = self.options.deadline.as_duration();
        // Nobody would resume it.
        let is_unattended = self.disruption.is_routine() || self.converges;
        if missing.is_empty() || is_unattended && waited > deadline.min(UNATTENDED_WAIT) {
            return Some(PodsStep::End { node: node.node, returning_since: node.since });
        }
        (waited > deadline && self.phase == RolloutPhase::Running).then(|| PodsStep::Halt {
            node: node.node,
            reason: sanitize(&format!(
                "{} s after the return of {name}, {}",
                waited.as_secs(),
                short_list(missing)
            )),
        })
    }

    pub(super) fn step_pods(
        &mut self,
        now: UnixMillis,
        step: &PodsStep,
    ) -> Result<(), CommandRefusal> {
        let stale = |message: &str| Err(CommandRefusal::new(RefusalKind::Stale, message));
        let runs = self.phase == RolloutPhase::Running;
        match step {
            PodsStep::Note { node, pods } => {
                if pods.len() > MAX_NOTED_PODS || !pods.iter().all(NotedPod::is_within_limits) {
                    let message = "the list of pods, or a name in it, is too long";
                    return Err(CommandRefusal::new(RefusalKind::Invalid, message));
                }
                // A former leader must not replace the list by one from during the disruption.
                if !runs || self.node(node)?.progress != NodeProgress::Waiting {
                    return stale("the node does not wait for the slot");
                }
                let noted = NotedPods { noted_at: now, pods: pods.clone() };
                self.pods.by_node.insert(*node, Arc::new(noted));
            }
            PodsStep::End { node, returning_since } => {
                let found = self.node(node)?;
                if found.progress != NodeProgress::Done || found.since != *returning_since {
                    return stale("the node does not wait for these pods");
                }
                self.end_wait(node, |_| true);
            }
            PodsStep::Halt { node, reason } => {
                if runs && self.returning().any(|(found, _)| found.node == *node) {
                    let reason = bounded(reason);
                    self.phase = RolloutPhase::Paused(PauseReason::Pods { node: *node, reason });
                }
            }
        }
        Ok(())
    }

    /// Stops waiting for the pods of returning nodes that `is_meant` selects. Returns false if there is none.
    pub(super) fn skip_pods(&mut self, is_meant: impl Fn(&NodeId, &NotedPod) -> bool) -> bool {
        let mut found = Vec::new();
        for (node, noted) in self.returning() {
            let meant = noted.pods.iter().filter(|pod| is_meant(&node.node, pod));
            found.extend(meant.map(|pod| (node.node, pod.clone())));
        }
        for (node, pod) in &found {
            self.end_wait(node, |other| other == pod);
            if self.pods.skipped.len() < MAX_NOTED_PODS {
                self.pods.skipped.insert(pod.workload.clone());
            }
        }
        !found.is_empty()
    }

    fn end_wait(&mut self, node: &NodeId, is_meant: impl Fn(&NotedPod) -> bool) {
        let Some(noted) = self.pods.by_node.get_mut(node).map(Arc::make_mut) else { return };
        noted.pods.retain(|pod| !is_meant(pod));
        if noted.pods.is_empty() {
            self.pods.by_node.remove(node);
            self.pause_after_canaries();
        }
    }

    /// Drops the pods of the nodes that have left the rollout or have failed, and all after an abort.
    pub(super) fn drop_unneeded_pods(&mut self) {
        if self.phase == RolloutPhase::Aborted {
            self.pods = AwaitedPods::default();
        }
        self.pods.by_node.retain(|_, noted| !noted.pods.is_empty());
        for node in &self.nodes {
            if let NodeProgress::Failed { .. } | NodeProgress::Skipped = node.progress {
                self.pods.by_node.remove(&node.node);
            }
        }
    }
}
