//! How far this node may take part in Raft and etcd. `crate::history` decides that, and [`super::participation`] enforces it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use muster_types::NodeId;

/// This node's part in Raft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum RaftPart {
    #[default]
    Full,
    /// It stores a leader's entries, and takes part in no election.
    Following,
    None,
}

/// The default is that of a node with no doubt about its disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) raft: RaftPart,
    /// etcd must not run.
    pub(crate) holds_etcd: bool,
    /// The nodes with another history.
    pub(crate) apart: BTreeSet<NodeId>,
    /// Number of finished comparisons with the other nodes.
    pub(crate) surveys: u64,
    /// A control-plane node has answered the last one.
    pub(crate) was_answered: bool,
    /// Nodes of the control plane that the directory may not have as such. The next comparison asks them too.
    pub(crate) introduced: BTreeMap<NodeId, SocketAddr>,
}
