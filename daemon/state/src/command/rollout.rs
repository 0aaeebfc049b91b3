//! The commands about rollouts.

use muster_types::kubernetes::UpgradeStage;
use muster_types::{LogIndex, NodeId, UnixMillis};
use serde::{Deserialize, Serialize};

use super::AuditActor;
use crate::rollout::{Disruption, HoldPhase, NotedPod, RolloutOptions, SlotOperation};
use crate::rotation::ReplacementKeys;

/// Starts a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartRollout {
    /// A random number. A repetition with the same one changes nothing.
    pub nonce: u64,
    pub disruption: Disruption,
    pub options: RolloutOptions,
    /// In the order of the plan. Control-plane nodes come before workers, and the leader is last.
    pub nodes: Vec<NodeId>,
    pub by: AuditActor,
    /// Number of the failure domain of each node, in the same order. Empty for one domain.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<u16>,
    /// The new keys of a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<ReplacementKeys>,
    /// The first stage of an upgrade or a rollback that changes the minor version of Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<UpgradeStage>,
    /// In an upgrade, in the order of `nodes`: true for each one that is drained for its new kubelet. Empty for none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drains: Vec<bool>,
}

impl StartRollout {
    /// A rollout with one failure domain and no keys.
    pub const fn new(
        nonce: u64,
        disruption: Disruption,
        options: RolloutOptions,
        nodes: Vec<NodeId>,
        by: AuditActor,
    ) -> Self {
        Self {
            nonce,
            disruption,
            options,
            nodes,
            by,
            domains: Vec::new(),
            drains: Vec::new(),
            replacement: None,
            stage: None,
        }
    }
}

/// An action of an operator on a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlRollout {
    pub rollout: LogIndex,
    pub action: RolloutAction,
    pub by: AuditActor,
}

/// The actions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutAction {
    Pause,
    /// Continues. Failed nodes stay as they are.
    Resume,
    /// Continues, and disrupts failed nodes again.
    Retry,
    /// Leaves out a node that has not been disrupted yet, or has failed. For a returning one, ends the wait for its pods.
    Skip {
        node: NodeId,
    },
    /// Ends the wait for one pod, which is named `NAMESPACE/NAME`.
    SkipPod {
        pod: String,
    },
    /// Disrupts no further node. `force` also frees the slot of nodes that have not returned.
    Abort {
        force: bool,
    },
}

/// A step of the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepRollout {
    pub rollout: LogIndex,
    pub step: RolloutStep,
}

/// The steps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutStep {
    /// Gives the slot to a node, whose `musterd` has this instance number.
    Grant { node: NodeId, instance: u64 },
    /// There is evidence that the node works. `failure`: why the disruption has not had its effect.
    FreeSlot {
        node: NodeId,
        /// Time at which the node got the slot.
        #[serde(rename = "granted_ms")]
        granted_at: UnixMillis,
        failure: Option<String>,
    },
    /// Pauses the rollout.
    Halt { reason: String },
    /// Every Secret of Kubernetes was written again, so none needs the old key of a rotation.
    Reencrypt,
    /// A step of the wait for the pods of a node.
    Pods(PodsStep),
}

/// The steps of the wait for the pods of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PodsStep {
    /// These pods are ready on a node that is about to get the slot.
    Note { node: NodeId, pods: Vec<NotedPod> },
    /// The rollout waits no longer for the pods of a node.
    End {
        node: NodeId,
        /// Time at which the node has freed the slot.
        #[serde(rename = "returning_ms")]
        returning_since: UnixMillis,
    },
    /// Pauses the rollout, if it still waits for the pods of this node.
    Halt { node: NodeId, reason: String },
}

/// A change of the disruption slot that is no step of the leader in a rollout. A repetition is harmless.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotChange {
    Take(TakeSlot),
    /// The call of this hold acts no more.
    Advance {
        nonce: u64,
        phase: HoldPhase,
    },
    /// The unit of this hold works again, or was never disrupted.
    Free {
        nonce: u64,
    },
    /// The updater of the node that holds the slot may reboot from now on.
    PermitReboot {
        rollout: LogIndex,
        node: NodeId,
    },
}

/// Takes the slot for an operator's call about a control-plane node. The proposer has authorised that call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeSlot {
    /// A random number that identifies the hold.
    pub nonce: u64,
    pub node: NodeId,
    pub operation: SlotOperation,
    /// The operator has confirmed that etcd may lose its majority.
    pub accepts_outage: bool,
    pub by: AuditActor,
}
