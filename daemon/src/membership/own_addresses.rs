//! Follows the addresses at which other nodes reach this one, as the machine's addresses and the ways to
//! other nodes change.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use muster_sources::DiscoverySources;
use muster_transport::endpoint::ClusterTrust;
use muster_units::facts::{self, RouteSourceAddresses};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::membership::address_selection::AddressSelection;
use crate::status::StatusWriter;

/// Inputs and outputs of the task.
#[derive(Debug)]
pub struct AddressWatcher {
    pub addresses: AddressSelection,
    /// Addresses where other nodes may be.
    pub hints: watch::Receiver<Arc<BTreeSet<SocketAddr>>>,
    /// The members, once this node is one.
    pub trust: watch::Receiver<Arc<ClusterTrust>>,
    /// Learns this machine's own addresses, which are no hints.
    pub sources: DiscoverySources,
    pub status: StatusWriter,
}

impl AddressWatcher {
    /// Runs until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        let (mut found, follow) = facts::watch(stop.clone());
        let update = async {
            let mut own = self.addresses.first.clone();
            loop {
                let machine = found.borrow_and_update().clone();
                let bound = self.addresses.bound(&machine);
                self.sources.set_own_addresses(bound.chain(own.announced.clone()).collect());
                // Also while a member starts, before its tasks run.
                let is_member = self.status.reader().get(|node| node.cluster.is_some());
                let routes = RouteSourceAddresses::toward(self.peers());
                let now = self.addresses.after_change(&machine, &routes, &own, is_member);
                if let Some(now) = now.filter(|now| *now != own) {
                    info!(before = ?own.announced, now = ?now.announced, local = %now.local,
                        "this node's address has changed");
                    if is_member && now.local != own.local {
                        self.addresses.record_move(own.local);
                    }
                    own = now;
                    self.status.set_addresses(&own);
                }
                tokio::select! {
                    changed = found.changed() => if changed.is_err() { return },
                    Ok(()) = self.hints.changed() => {}
                }
            }
        };
        tokio::join!(follow, stop.run_until_cancelled(update));
    }

    /// Addresses of other nodes: of the control-plane members, and from the discovery sources.
    fn peers(&mut self) -> BTreeSet<SocketAddr> {
        let hints = Arc::clone(&self.hints.borrow_and_update());
        let own = self.status.reader().addresses().borrow().clone();
        let trust = self.trust.borrow();
        let members = trust.control_plane().flat_map(|(_, peer)| &peer.addresses);
        members.chain(hints.iter()).filter(|address| !own.contains(address)).copied().collect()
    }
}
