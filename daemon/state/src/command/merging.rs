//! The commands by which two clusters of one file become one.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use muster_types::{ClusterId, NodeId, PublicKey};
use serde::{Deserialize, Serialize};

/// Length of an Ed25519 signature.
const SIGNATURE_LENGTH: usize = 64;

/// The word of a control-plane node that its cluster has given way. It counts only once it is committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GiveWayNotice {
    /// The cluster that has given way.
    pub cluster: ClusterId,
    pub signer: PublicKey,
    pub signature: Vec<u8>,
}

impl GiveWayNotice {
    /// Only the members of that cluster know whose signature counts.
    pub const fn is_well_formed(&self) -> bool {
        self.signature.len() == SIGNATURE_LENGTH
    }
}

/// The end of an unclaimed cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GiveWay {
    pub notice: GiveWayNotice,
    /// The cluster that it has met, and addresses of that one's control plane.
    pub to: ClusterId,
    pub addresses: Vec<SocketAddr>,
}

/// Members of a cluster that has given way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerMembers {
    pub notice: GiveWayNotice,
    pub nodes: BTreeSet<NodeId>,
}

/// Records the members of another cluster, so that one which is off now learns later that it has given way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsorbCluster {
    pub members: FormerMembers,
    /// The control-plane member that checked the proof of the founding token.
    pub by: NodeId,
}
