//! The changes of fences, and of the records by which machines fence themselves.

use std::collections::BTreeSet;

use muster_messages::AuditAction;
use muster_types::{LogIndex, NodeId};
use serde::{Deserialize, Serialize};

use super::AuditActor;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FencingChange {
    /// Replaces the record of a member; without witnesses it has none afterwards. A fenced member gets no record.
    Report {
        node: NodeId,
        boot: String,
        holds_kubelet: bool,
        witnesses: BTreeSet<NodeId>,
    },
    /// `record` is the one against which the witnesses have testified; `None` for the word of an admin.
    Fence {
        node: NodeId,
        boot: String,
        record: Option<LogIndex>,
        by: AuditActor,
    },
    Lift {
        node: NodeId,
        fence: LogIndex,
    },
}

impl FencingChange {
    /// Returns the actor, the action and the subject of its audit entry.
    pub(crate) const fn audited(&self) -> Option<(AuditActor, AuditAction, NodeId)> {
        match self {
            Self::Report { .. } => None,
            Self::Fence { node, by, .. } => Some((*by, AuditAction::FenceNode, *node)),
            Self::Lift { node, .. } => Some((AuditActor::Cluster, AuditAction::LiftFence, *node)),
        }
    }
}
