//! The commands about the roles of members.

use muster_types::{FeatureLevel, LogIndex, NodeId};
use serde::{Deserialize, Serialize};

use super::AuditActor;

/// Demotes a control-plane node, promotes a worker, or both at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRoles {
    pub demote: Option<NodeId>,
    pub promote: Option<Promotion>,
    pub by: AuditActor,
    /// Log index of the state that was read before the nodes were asked. A later change of any role refuses the command.
    pub decided_index: LogIndex,
}

/// A worker that has confirmed that it can be a control-plane node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    pub node: NodeId,
    /// The highest feature level that it supports.
    pub feature_level: FeatureLevel,
}

/// An admin's choice of a worker that may replace a silent control-plane node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetStandby {
    pub node: NodeId,
    pub is_standby: bool,
    pub by: AuditActor,
}

/// What the `node.yaml` of a control-plane node or a standby gives it in each role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordNodeFile {
    pub node: NodeId,
    /// JSON, which only `musterd` reads. It has no secret.
    pub summary: String,
}
