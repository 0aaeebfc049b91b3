//! Controller of the way from this node's etcd to the others: follows the members' addresses, and compares
//! their nodes' histories with this node's.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use muster_types::NodeId;
use muster_units::units::etcd::{EtcdPeerRoute, EtcdPeerRoutes, EtcdUnit, HistoryChecks};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::raft::RaftGroup;
use crate::status::StatusReader;

/// Time limit of one comparison. The session may be one with a former process of the node.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause after a comparison without an answer.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs until `stop`.
pub async fn run(group: RaftGroup, etcd: EtcdUnit, own: StatusReader, stop: CancellationToken) {
    let mut states = group.watch_state();
    let mut addresses = own.addresses();
    // The address of a removed node stays: etcd may need its vote to remove its member.
    let mut members = BTreeMap::new();
    loop {
        let state = states.borrow_and_update().clone();
        for (peer, address) in state.etcd_peers() {
            let node = state.etcd().nodes().find(|(_, plan)| plan.peer == *peer).map(|(id, _)| *id);
            let route = EtcdPeerRoute { name: peer.name.clone(), address, node };
            members.extend(peer.host().map(|host| (host, route.clone())));
            // After `musterd migrate`, the peer URLs are addresses until the leader has replaced them.
            members.insert(address, route);
        }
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

/// Answers the requests of the relay until `stop`. A silent node delays no other one.
pub async fn check_histories(group: RaftGroup, checks: HistoryChecks, stop: CancellationToken) {
    let (mut running, mut comparisons) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            Some((node, conflicts)) = comparisons.next() => {
                running.remove(&node);
                if checks.answer(node, conflicts) {
                    let peer = group.state().name_or_id(&node);
                    warn!(peer, "etcd gets no connection to a node whose Raft log conflicts with this node's");
                }
            }
            node = checks.next_request(&running) => {
                running.insert(node);
                comparisons.push(compare(&group, node));
            }
        }
    }
}

/// Asks a node until it answers. Returns it, and whether its history conflicts. `None` for this node and a removed one.
async fn compare(group: &RaftGroup, node: NodeId) -> (NodeId, Option<bool>) {
    while node != group.me() && group.state().member(&node).is_some() {
        if let Ok(Ok(conflicts)) = timeout(COMPARISON_TIMEOUT, group.conflicts_with(node)).await {
            return (node, Some(conflicts));
        }
        sleep(RETRY_DELAY).await;
    }
    (node, None)
}
