//! Credentials and directory of this node, as one value in a watch. The daemon publishes it. The
//! endpoint reads it at every handshake and call, and ends the sessions of removed members.

use std::net::SocketAddr;
use std::sync::Arc;

use muster_pki::tls::{NodeCredentials, TrustSource};
use muster_types::{NodeId, NodeMap, NodeName, PublicKey, Role};
use tokio::sync::watch;

/// Members by node id: the registry of the Raft group in the form that sessions need. A clone copies
/// nothing. Later versions share the entries, which are four fifths of its size.
pub type MemberDirectory = NodeMap<Arc<DirectoryEntry>>;

/// Credentials and directory. Replaced as a whole; a running session continues unless its peer left
/// the directory.
#[derive(Debug, Clone, Default)]
pub struct ClusterTrust {
    /// This node's certificate. None before the cluster exists and at genesis. Peers in the
    /// directory are then authenticated by their identity key alone.
    pub credentials: Option<Arc<NodeCredentials>>,
    /// Members that may open a `muster-node/1` session, with their addresses.
    pub directory: MemberDirectory,
}

impl ClusterTrust {
    /// Returns the control-plane members.
    pub fn control_plane(&self) -> impl Iterator<Item = (&NodeId, &DirectoryEntry)> {
        let members = self.directory.iter().map(|(id, peer)| (id, &**peer));
        members.filter(|(_, peer)| peer.role == Role::ControlPlane)
    }
}

/// Source of trust for the TLS verifiers: always the newest value of the watch.
#[derive(Debug, Clone)]
pub(crate) struct WatchedTrust(pub(crate) watch::Receiver<Arc<ClusterTrust>>);

impl TrustSource for WatchedTrust {
    fn is_member(&self, node: &NodeId) -> bool {
        self.0.borrow().directory.contains_key(node)
    }

    fn credentials(&self) -> Option<Arc<NodeCredentials>> {
        self.0.borrow().credentials.clone()
    }
}

/// A member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryEntry {
    pub public_key: PublicKey,
    pub name: NodeName,
    pub role: Role,
    /// Addresses to dial, best first.
    pub addresses: Vec<SocketAddr>,
}
