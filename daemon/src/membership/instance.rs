//! Shows a control-plane node regularly that this start of `musterd` runs. If another machine has a copy of the state
//! directory, that node notices both ([`crate::status::instances`]), and one of them gives way. This finds the twins
//! that a start has missed, such as across a partition.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_messages::node::ReportRequest;
use muster_types::NodeId;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::error;

use super::report::send_report;
use super::twins::{self, Twin, TwinSearch};
use crate::machine::home::{self, HomeMachine};
use crate::status::LocalNode;
use crate::status::instances::call_interval;

/// Shortest time between two rounds. Each search of one twin is a call for the other.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// Shows this instance of node `me`. Returns once it must give way, and has recorded that.
pub async fn until_outranked(node: Arc<LocalNode>, me: NodeId) {
    let state_dir = node.paths.state_dir.clone();
    let recorded = spawn_blocking(move || HomeMachine::load(&state_dir)).await;
    let former = recorded.ok().flatten().map_or_default(|machine| machine.former);
    let Twin { address, .. } = wait_for_twin(&node, me, &former).await;
    error!(%address, "another machine runs as this node; stopping, with the pods");
    let record = spawn_blocking(move || home::record_twin(&node.paths.state_dir, address));
    record.await.ok(); // after a panic, the next start finds the twin again
}

async fn wait_for_twin(node: &LocalNode, me: NodeId, former: &[SocketAddr]) -> Twin {
    let (instance, mut received) = (node.presence.instance, 0);
    loop {
        let trust = Arc::clone(&node.trust.borrow());
        let witnesses = twins::witnesses(&trust.directory, me);
        // The only control-plane node has no witness.
        let mut suspects = if witnesses.is_empty() { former.to_vec() } else { Vec::new() };
        suspects.extend(node.calling_twin.send_replace(None));
        let request = ReportRequest { instance, received, ..ReportRequest::default() };
        if let Some(reply) = send_report(&node.endpoint, witnesses, request).await {
            received = reply.number;
            suspects.extend(reply.other_address.parse::<SocketAddr>());
        }
        let (endpoint, directory) = (&node.endpoint, &trust.directory);
        if !suspects.is_empty()
            && let Some(twin) =
                (TwinSearch { endpoint, directory, me, instance }).find(&suspects).await
            && twin.outranks(&node.present_now(), node.role)
        {
            return twin;
        }
        let interval = call_interval(directory.len()).saturating_sub(MIN_INTERVAL);
        drop(trust);
        // A twin that calls is not kept waiting.
        let mut calls = node.calling_twin.subscribe();
        sleep(MIN_INTERVAL).await;
        timeout(interval, calls.wait_for(Option::is_some)).await.ok();
    }
}
