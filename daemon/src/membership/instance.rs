//! Shows a control-plane node regularly that this start of `musterd` runs. If another machine has a copy of
//! the state directory, that node notices both: see [`crate::status::instances`].

use std::sync::Arc;
use std::time::Duration;

use muster_messages::node::ReportRequest;
use muster_transport::endpoint::{ClusterTrust, Endpoint};
use muster_types::NodeId;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::report::send_report;

/// Interval between two calls, and its growth with each member.
const INTERVAL: Duration = Duration::from_secs(10);
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(10);

/// Shows this instance of node `me` until `stop`.
pub async fn run(
    endpoint: Endpoint,
    trust: watch::Receiver<Arc<ClusterTrust>>,
    (me, instance): (NodeId, u64),
    stop: CancellationToken,
) {
    let mut received = 0;
    while !stop.is_cancelled() {
        let (peers, members) = {
            let trust = trust.borrow();
            (peers(&trust, me), u32::try_from(trust.directory.len()).unwrap_or(u32::MAX))
        };
        let request = ReportRequest { instance, received, ..ReportRequest::default() };
        let sent = stop.run_until_cancelled(send_report(&endpoint, peers, request)).await;
        if let Some(Some(reply)) = sent {
            received = reply.number;
        }
        let interval = INTERVAL + INTERVAL_PER_MEMBER.saturating_mul(members);
        stop.run_until_cancelled(sleep(interval)).await;
    }
}

/// Returns the control-plane nodes to call, in an order that depends on the identity only. So both machines with
/// one identity begin with the same one.
fn peers(trust: &ClusterTrust, me: NodeId) -> Vec<NodeId> {
    let mut peers: Vec<_> =
        trust.control_plane().map(|(id, _)| *id).filter(|id| *id != me).collect();
    if !peers.is_empty() {
        let first = usize::from(me.as_bytes()[0]) % peers.len();
        peers.rotate_left(first);
    }
    peers
}
