//! Controller of the way from this node's etcd to the others: follows the members' addresses.

use std::collections::BTreeMap;

use muster_init::units::etcd::{EtcdPeerRoute, EtcdPeerRoutes, EtcdUnit};
use tokio_util::sync::CancellationToken;

use crate::raft::RaftGroup;
use crate::status::StatusReader;

/// Runs until `stop`.
pub async fn run(group: RaftGroup, etcd: EtcdUnit, own: StatusReader, stop: CancellationToken) {
    let mut states = group.watch_state();
    let mut addresses = own.addresses();
    // The address of a removed node stays: etcd may need its vote to remove its member.
    let mut members = BTreeMap::new();
    loop {
        let state = states.borrow_and_update().clone();
        members.extend(state.etcd_peers().filter_map(|(peer, address)| {
            Some((peer.host()?, EtcdPeerRoute { name: peer.name.clone(), address }))
        }));
        let source = own.get(|node| node.local_address);
        etcd.set_peers(EtcdPeerRoutes { source, members: members.clone() });
        drop(state);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = states.changed() => if changed.is_err() { return },
            Ok(()) = addresses.changed() => {}
        }
    }
}
