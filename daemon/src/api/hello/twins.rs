//! Answers a member's questions about other machines with its key: see [`crate::membership::twins`].

use std::net::SocketAddr;

use muster_messages::hello::{TwinQuery, TwinReport};
use muster_transport::endpoint::RpcCaller;
use muster_types::address::address_strings;
use muster_types::{DEFAULT_PORT, NodeId, Role};
use tokio::time::{Instant, timeout};

use crate::membership::twins::{self, PROBE_TIMEOUT, Twin};
use crate::status::LocalNode;

/// Returns `None` for a caller that is no member.
pub(super) async fn answer(
    node: &LocalNode,
    caller: &RpcCaller,
    query: TwinQuery,
) -> Option<TwinReport> {
    let member = caller.node_id;
    let entry = std::sync::Arc::clone(node.trust.borrow().directory.get(&member)?);
    let addresses = entry.addresses.clone();
    if entry.name == node.name && !query.is_held {
        node.calling_twin.send_replace(Some(caller.remote));
    }
    if query.is_held {
        // It calls from another port than a running node does.
        let port = addresses.first().map_or(DEFAULT_PORT, SocketAddr::port);
        let machine = SocketAddr::new(caller.remote.ip(), port);
        node.instances.record_hold(member, machine, Instant::now().into_std());
    }
    let mut report = TwinReport {
        own: Some(node.present_now()),
        addresses: address_strings(&addresses),
        ..TwinReport::default()
    };
    if query.other_than != 0
        && node.role == Role::ControlPlane
        && let Some(twin) = probe(node, member, addresses, query.other_than).await
    {
        (report.twin, report.twin_address) = (twin.presence, twin.address.to_string());
    }
    Some(report)
}

/// Dials only addresses that the member has announced, or has called from.
async fn probe(
    node: &LocalNode,
    member: NodeId,
    mut addresses: Vec<SocketAddr>,
    other_than: u64,
) -> Option<Twin> {
    let _permit = node.instances.probes.try_acquire(member)?;
    addresses.extend(node.instances.addresses(&member));
    addresses.sort_unstable();
    addresses.dedup();
    let found = twins::probe(&node.endpoint, member, &addresses, other_than);
    timeout(PROBE_TIMEOUT, found).await.ok()?
}
