//! The call by which a cluster that has given way names its members to the surviving one.

use std::net::SocketAddr;

use muster_messages::hello as wire;

/// Number of node ids in one greeting, which is limited to 64 KiB.
pub(crate) const MAX_FORMER_MEMBERS: usize = 1024;

/// Speaks to the nodes of other clusters.
pub(crate) trait Envoy: Send + Sync {
    /// Gives the lists of members to the node at an address, if its cluster stays.
    fn hand_over_to(
        &self,
        address: SocketAddr,
        parts: &[wire::FormerMembers],
    ) -> impl Future<Output = anyhow::Result<Handover>> + Send;
}

/// The answer at one address.
pub(crate) enum Handover {
    Done,
    /// The node cannot take the list, and names others.
    Elsewhere(Vec<SocketAddr>),
}
