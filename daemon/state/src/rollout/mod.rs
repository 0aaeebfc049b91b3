//! Rollouts: the same disruption of several nodes, such as a restart, one node after the other.
//!
//! A node that is disrupted holds the *disruption slot* from the grant until there is evidence that it
//! works again. At most one control-plane node holds it: `slot` checks that for every command. Time never
//! frees the slot. [`next_step`] decides what the leader does next, and [`obstacles`] whether a node may be
//! disrupted now. No code here calls a node.

mod audit;
mod change;
mod cluster_release;
mod convergence;
mod deferral;
mod drain;
mod gate;
mod history;
mod late_failure;
mod noted_pods;
mod phases;
mod pods;
mod rollback;
#[cfg(test)]
pub(crate) mod samples;
#[cfg(test)]
mod simulation;
mod slot;
mod slot_operation;
#[cfg(test)]
mod slot_simulation;
#[cfg(test)]
mod slot_tests;
mod step;
mod updater;
mod upgrade;
pub mod view;
mod window;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use muster_messages::OperatorMethod;
use muster_release::Digest;
use muster_types::kubernetes::UpgradeStage;
use muster_types::{DurationMillis, LogIndex, NodeId, UnixMillis};
use serde::{Deserialize, Serialize};

pub use convergence::{BehindNode, Convergence};
pub use drain::DrainState;
pub use gate::{
    DisruptionBlocker, NodeHealth, RolloutObservation, SettleTime, holder_lacks_majority,
    is_slot_kept_for_operator, kubelet_obstacles, maintenance_obstacle, obstacles,
    obstacles_of_holder,
};
pub use noted_pods::{AwaitedPods, NotedPod, NotedPods, Workload};
pub use slot::{HOLD_TIMEOUT, SlotClaim, SlotHold};
pub use slot_operation::{HoldPhase, SlotOperation};
pub use step::{IS_OFF, RolloutDecision, next_step};
pub use window::{MaintenanceWindow, WindowError};

use super::codec::is_default;
use super::rotation::{RotatedKey, RotationPhase};
use super::{ClusterState, PowerAction};

/// The action on each node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Disruption {
    /// `musterd` is restarted, and the node's units with it.
    RestartNode,
    /// One unit is restarted.
    RestartUnit { unit: String },
    /// The node switches to this release of the catalogue, by the digest of its manifest.
    Upgrade { release: Digest },
    /// The machine's own updater restarts it. Only the node starts such a rollout, for itself.
    RestartMachine,
    /// The node is drained, and its driver reboots the machine. `os`: the operating system to boot into.
    Reboot { os: Option<String> },
    /// A node that runs this release returns to the one that it had before.
    Rollback { release: Digest },
    /// `musterd` is restarted with a phase of a rotation. The rollout of the next phase follows by itself, paused if
    /// `pauses` is true. The state sets the phase.
    Rotate { keys: BTreeSet<RotatedKey>, phase: RotationPhase, pauses: bool },
    /// The node is drained, and its driver switches the machine off. It holds the slot until it works again.
    Shutdown,
    /// The node is drained and removed from the cluster. Then it deletes its state.
    Reset { then: PowerAction },
    /// kubelet is restarted for its new server certificate. Only the node starts such a rollout, for itself.
    RestartKubelet,
}

impl Disruption {
    /// Returns true if it ends the node's pods.
    pub const fn ends_pods(&self) -> bool {
        matches!(
            self,
            Self::RestartMachine | Self::Reboot { .. } | Self::Shutdown | Self::Reset { .. }
        )
    }

    /// Returns true if a node starts it for itself, again and again, and no person does.
    pub const fn is_routine(&self) -> bool {
        matches!(self, Self::RestartMachine | Self::RestartKubelet)
    }

    /// Returns true if the node changes its release.
    pub const fn is_switch(&self) -> bool {
        matches!(self, Self::Upgrade { .. } | Self::Rollback { .. })
    }

    /// The call that its author must be allowed to make. An operating system of the author's choice runs as root,
    /// and no call switches a machine on again.
    pub const fn required_method(&self) -> OperatorMethod {
        match self {
            Self::Reboot { os: Some(_) }
            | Self::Rotate { .. }
            | Self::Shutdown
            | Self::Reset { .. } => OperatorMethod::StartPrivilegedRollout,
            _ => OperatorMethod::StartRollout,
        }
    }
}

/// Prefix of a check that is a program, not a URL.
pub const EXEC_CHECK: &str = "exec:";

/// The failure of a node that was not disrupted, because its pods have not left. The reason may follow.
///
/// The log and the state store these words as the code of such a failure, so they never change.
pub const NOT_DRAINED: &str = "it was not drained";

/// The beginning of the failure of a node that was not disrupted, because its gate had closed again.
pub const NOT_DISRUPTED: &str = "it was not disrupted";

/// The treatment of a node that is not drained after half of the deadline.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainPolicy {
    /// It waits until the deadline. Then it fails, which pauses the rollout.
    #[default]
    Pause,
    Skip,
    /// It is disrupted with its pods.
    Force,
}

/// Limits that the operator has set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutOptions {
    /// Time for which a node, and the control plane before the next node, must be ready without a break.
    #[serde(rename = "settle_ms")]
    pub settle: DurationMillis,
    /// Time after which a node that is not ready again pauses the rollout.
    #[serde(rename = "deadline_ms")]
    pub deadline: DurationMillis,
    /// Number of workers that are disrupted at a time.
    pub max_unavailable: u32,
    /// Number of nodes after which the rollout pauses by itself.
    pub canaries: Option<u32>,
    /// Disrupt a control-plane node although no majority remains: with one or two of them, none ever does.
    pub allow_outage: bool,
    /// Nodes are disrupted only while one of these [`MaintenanceWindow`]s is open.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub windows: Vec<String>,
    /// URLs and programs that must succeed before and after the disruption of each node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub drain_policy: DrainPolicy,
    /// The release is an image, so a node that switches to it or leaves it reboots.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reboots: bool,
}

impl RolloutOptions {
    /// One node at a time, without further conditions.
    pub const fn new(settle: DurationMillis, deadline: DurationMillis) -> Self {
        Self {
            settle,
            deadline,
            max_unavailable: 1,
            canaries: None,
            allow_outage: false,
            windows: Vec::new(),
            checks: Vec::new(),
            drain_policy: DrainPolicy::Pause,
            reboots: false,
        }
    }
}

/// The state of one node in a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeProgress {
    Waiting,
    /// Holds the slot. `instance`: the number of the `musterd` that ran before.
    Disrupted {
        instance: u64,
    },
    Done,
    /// It works again, but the disruption has not had its effect.
    Failed {
        reason: String,
    },
    /// An operator has left it out, or it was removed from the cluster.
    Skipped,
    /// An operator has freed its slot before it returned.
    Abandoned,
}

/// One node of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutNode {
    pub node: NodeId,
    pub progress: NodeProgress,
    /// Time of the last change.
    #[serde(rename = "since_ms")]
    pub since: UnixMillis,
    /// Number of its failure domain. Nodes of two domains never hold the slot together.
    #[serde(default, skip_serializing_if = "is_default")]
    pub domain: u16,
    /// In an upgrade: it is drained before its kubelet changes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub needs_drain: bool,
}

impl RolloutNode {
    /// Returns true if the node holds the slot.
    pub const fn is_disrupted(&self) -> bool {
        matches!(self.progress, NodeProgress::Disrupted { .. })
    }
}

/// The reason for a pause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PauseReason {
    ByOperator,
    /// The number of canaries is done.
    Canaries,
    /// This node has failed.
    Failed {
        node: NodeId,
    },
    /// Clients must follow a phase of a rotation before the next one begins.
    ForClients,
    /// The first stage of an upgrade has left out the API server of this node. In a rollback: the stages before the
    /// last have left out its other units.
    OldApiServer {
        node: NodeId,
    },
    /// Pods of this node are not ready again after the deadline.
    Pods {
        node: NodeId,
        reason: String,
    },
    /// The leader's reason, such as a node that does not return.
    ByLeader {
        reason: String,
    },
}

/// The state of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutPhase {
    Running,
    Paused(PauseReason),
    /// An operator has ended it. Nodes that are still disrupted keep their slots.
    Aborted,
    /// No node waits, and none is disrupted.
    Finished,
}

/// One rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// Log index of its start.
    pub id: LogIndex,
    /// Chosen by the proposer, so that a repeated start is recognised.
    pub nonce: u64,
    pub disruption: Disruption,
    pub options: RolloutOptions,
    #[serde(rename = "created_ms")]
    pub created_at: UnixMillis,
    /// As the audit log names the actor.
    pub created_by: String,
    pub phase: RolloutPhase,
    /// In the order of the plan.
    pub nodes: Vec<RolloutNode>,
    /// In a rotation of the key for Secrets: every Secret is encrypted with the new one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_reencrypted: bool,
    /// In an upgrade or a rollback in stages: the present one. The progress of the nodes is that in this stage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<UpgradeStage>,
    /// The leader has started it, to bring a node to the cluster's release.
    #[serde(default, skip_serializing_if = "is_default")]
    pub converges: bool,
    /// In an operator's upgrade: the number of members that it has not selected.
    #[serde(default, skip_serializing_if = "is_default")]
    pub left_out: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub pods: AwaitedPods,
}

impl Rollout {
    /// The nodes that hold the slot.
    pub fn disrupted(&self) -> impl Iterator<Item = &RolloutNode> {
        self.nodes.iter().filter(|node| node.is_disrupted())
    }

    /// The nodes that hold the slot and must have no pods.
    pub fn draining(&self) -> impl Iterator<Item = &RolloutNode> {
        // A node changes its release, and with it its image and its runtime, in the stage of the API servers. A rollback
        // drains only for those two.
        let is_rollback = matches!(self.disruption, Disruption::Rollback { .. });
        let is_due = match self.stage {
            None => true,
            Some(UpgradeStage::ApiServers) => self.options.reboots || is_rollback,
            Some(UpgradeStage::Controllers) => false,
            Some(UpgradeStage::Kubelets) => self.options.reboots || !is_rollback,
        };
        self.disrupted()
            .filter(move |node| self.disruption.ends_pods() || node.needs_drain && is_due)
    }

    /// Returns true while the canaries are disrupted: no other node may follow before they are done.
    fn awaits_canaries(&self) -> bool {
        let Some(canaries) = self.options.canaries else { return false };
        let (done, canaries) = (self.done_count(), canaries as usize);
        done < canaries && done + self.unavailable().count() >= canaries
    }

    /// Pauses the rollout if the node that is done now was the last canary. That replaces a pause for pods, whose end
    /// is no verdict on the canaries.
    fn pause_after_canaries(&mut self) {
        if self.options.canaries.is_some_and(|canaries| self.done_count() == canaries as usize)
            && self.nodes.iter().any(|node| node.progress == NodeProgress::Waiting)
            && matches!(
                self.phase,
                RolloutPhase::Running | RolloutPhase::Paused(PauseReason::Pods { .. })
            )
        {
            self.phase = RolloutPhase::Paused(PauseReason::Canaries);
        }
    }

    /// Returns true if no node is disrupted or returning, and none will be. A pause with failed nodes is left for the
    /// operator.
    fn is_over(&self) -> bool {
        let needs_slot = |node: &RolloutNode| match node.progress {
            NodeProgress::Disrupted { .. } => true,
            NodeProgress::Waiting => self.phase != RolloutPhase::Aborted,
            NodeProgress::Failed { .. } => matches!(self.phase, RolloutPhase::Paused(_)),
            NodeProgress::Done | NodeProgress::Skipped | NodeProgress::Abandoned => false,
        };
        !self.nodes.iter().any(needs_slot) && !self.has_returning()
    }
}

/// The rollouts that are kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Rollouts {
    current: Option<Arc<Rollout>>,
    /// Oldest first.
    ended: VecDeque<Arc<Rollout>>,
    /// Those that the current one has overtaken, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    deferred: Vec<Arc<Rollout>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    holds: Vec<SlotHold>,
    /// The current one, while its updater has the slot and no permission to reboot.
    #[serde(skip_serializing_if = "Option::is_none")]
    unpermitted: Option<LogIndex>,
}

impl Rollouts {
    /// Dates what happened while the cluster's time was ahead to `now`. Otherwise a node that does not return
    /// would be noticed late.
    pub(super) fn correct_dates(&mut self, now: UnixMillis) {
        let Some(current) = self.current.as_mut().map(Arc::make_mut) else { return };
        for node in &mut current.nodes {
            node.since = node.since.min(now);
        }
    }

    /// True until the first one. Then the state is encoded as before feature level 2.
    pub(super) fn is_empty(&self) -> bool {
        self.current.is_none() && self.ended.is_empty() && self.holds.is_empty()
    }
}

impl ClusterState {
    /// The rollout that is neither over nor deferred; at most one.
    pub fn rollout(&self) -> Option<&Arc<Rollout>> {
        self.rollouts.current.as_ref()
    }

    /// Every rollout that is kept: the ended ones, oldest first, and then the open ones.
    pub fn rollouts(&self) -> impl DoubleEndedIterator<Item = &Arc<Rollout>> {
        self.rollouts.ended.iter().chain(self.open_rollouts())
    }

    /// Returns true if a member holds the disruption slot for the present rollout.
    pub fn is_disrupted(&self, node: &NodeId) -> bool {
        self.rollout().is_some_and(|rollout| self.holds_slot(node, rollout.id))
    }

    /// The control-plane node that holds the disruption slot.
    pub fn disrupted_control_plane(&self) -> Option<NodeId> {
        let is_control_plane =
            |node: &NodeId| self.member(node).is_some_and(super::Member::is_control_plane);
        let mut disrupted = self.rollout()?.disrupted().map(|node| node.node);
        disrupted.find(is_control_plane)
    }

    /// The control-plane node that holds the slot and must pass the gate again before it goes down. A reset has the
    /// checks of a removal instead, and kubelet is no voter.
    pub fn holder_before_second_gate(&self) -> Option<NodeId> {
        match self.rollout()?.disruption {
            Disruption::Reset { .. } | Disruption::RestartKubelet => None,
            _ => self.disrupted_control_plane(),
        }
    }

    /// Returns the end of the reset for which this node holds the slot.
    pub(super) fn power_action_of(&self, node: &NodeId) -> Option<PowerAction> {
        let rollout = self.rollout()?;
        let Disruption::Reset { then } = rollout.disruption else { return None };
        self.holds_slot(node, rollout.id).then_some(then)
    }

    /// Returns true if the node holds the slot in this rollout.
    pub fn holds_slot(&self, node: &NodeId, rollout: LogIndex) -> bool {
        let current = self.rollout().filter(|current| current.id == rollout);
        current.is_some_and(|current| current.disrupted().any(|holder| holder.node == *node))
    }
}
