//! Tells the cluster why this node stops itself. Otherwise it would look like a machine that is gone.

use std::time::Duration;

use futures::future::select_ok;
use muster_messages::node::RecordEventRequest;
use muster_services::node::node_client::NodeClient;
use muster_state::ObservedEvent;
use muster_state::feature_level::STOP_REASONS;
use muster_types::FeatureLevel;
use muster_types::text::sanitize_within;
use tokio::time::{sleep, timeout};
use tonic::Code;
use tracing::warn;

use crate::raft::codec::encode;
use crate::status::LocalNode;

/// Longest time by which the notice delays the exit. It allows for an election, because this node may have led.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before a node is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(700);

/// Returns false if this node knows that its cluster cannot record the notice. Call it before Raft stops.
pub(crate) fn is_understood(node: &LocalNode) -> bool {
    let of_replica = node.status.group().map(|group| group.state().feature_level());
    let of_view = node.status.cluster_view().map(|view| FeatureLevel::from(view.feature_level));
    // A replica that has just started is at the first level until it has applied its log.
    of_replica
        .max(of_view)
        .is_none_or(|level| level == FeatureLevel::FIRST || level >= STOP_REASONS)
}

/// Asks the other control-plane nodes to record the reason. It needs only the endpoint: this node's Raft may be the cause.
pub(crate) async fn send(node: &LocalNode, reason: &str) {
    let reason = sanitize_within(reason, ObservedEvent::MAX_STOP_REASON);
    let event = ObservedEvent::NodeStopped { reason };
    let request = &RecordEventRequest { event: encode(&event), nonce: rand::random() };
    let trust = node.trust.borrow().clone();
    let peers = trust.control_plane().filter(|(_, peer)| peer.name != node.name);
    let ask = |peer| async move {
        let mut client = NodeClient::new(node.endpoint.channel(peer));
        loop {
            match client.record_event(request.clone()).await {
                Err(status) if status.code() == Code::Unavailable => sleep(RETRY_INTERVAL).await,
                answer => return answer,
            }
        }
    };
    let calls: Vec<_> = peers.map(|(id, _)| Box::pin(ask(*id))).collect();
    if calls.is_empty() || trust.credentials.is_none() {
        return;
    }
    let failure = match timeout(TIMEOUT, select_ok(calls)).await {
        Ok(Ok(_)) => return,
        Ok(Err(status)) => status.message().to_owned(),
        Err(_) => "no majority has answered in time".to_owned(),
    };
    warn!(reason = failure, "cannot tell the cluster why this node stops");
}
