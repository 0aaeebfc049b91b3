//! Tells the cluster why this node stops itself. Otherwise it would look like a machine that is gone.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::select_ok;
use muster_messages::hello::RenewRequest;
use muster_state::command::RecordEvent;
use muster_state::feature_level::STOP_REASONS;
use muster_state::{Command, ObservedEvent};
use muster_transport::endpoint::{Endpoint, MemberDirectory};
use muster_types::error::chain;
use muster_types::text::sanitize_within;
use muster_types::{NodeId, NodeName, Role};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::raft::RaftGroup;
use crate::raft::grpc_status::unavailable;

/// Longest time by which the notice delays the exit. It allows for an election, because this node may have led.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before a node is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(700);

/// Asks the other control-plane nodes to record the reason. It needs only this node's key: its Raft or its certificate
/// may be the cause. The error is for the log.
pub(crate) async fn send(
    endpoint: &Endpoint,
    (me, directory): (&NodeName, &MemberDirectory),
    reason: &str,
    limit: Duration,
) -> Result<(), String> {
    let stop_reason = sanitize_within(reason, ObservedEvent::MAX_STOP_REASON);
    let request = RenewRequest { clock_only: true, stop_reason, ..RenewRequest::default() };
    let others = control_plane(directory, |_, name| name != me);
    tell_any(endpoint, others, &request, limit).await
}

/// Returns the addresses of the control-plane nodes that `is_wanted` accepts.
pub(crate) fn control_plane(
    directory: &MemberDirectory,
    is_wanted: impl Fn(&NodeId, &NodeName) -> bool,
) -> Vec<(NodeId, SocketAddr)> {
    let mut found = Vec::new();
    for (node, peer) in directory {
        if peer.role == Role::ControlPlane && is_wanted(node, &peer.name) {
            found.extend(peer.addresses.iter().map(|address| (*node, *address)));
        }
    }
    found
}

/// Sends a request to all these nodes, until one has accepted it.
pub(crate) async fn tell_any(
    endpoint: &Endpoint,
    nodes: Vec<(NodeId, SocketAddr)>,
    request: &RenewRequest,
    limit: Duration,
) -> Result<(), String> {
    let mut calls = Vec::new();
    for (node, address) in nodes {
        calls.push(Box::pin(tell(endpoint, node, address, request)));
    }
    if calls.is_empty() {
        return Ok(());
    }
    let told = timeout(limit, select_ok(calls)).await;
    told.map_err(|_| "no majority has answered in time".to_owned())?.map(drop)
}

async fn tell(
    endpoint: &Endpoint,
    node: NodeId,
    address: SocketAddr,
    request: &RenewRequest,
) -> Result<(), String> {
    loop {
        let session = endpoint.dial_hello(address).await.map_err(|error| chain(&error))?;
        if session.node_id() != node {
            return Err(format!("another node has the address {address}"));
        }
        match session.client().renew(request.clone()).await {
            Err(status) if status.code() == Code::Unavailable => sleep(RETRY_INTERVAL).await,
            answer => return answer.map(drop).map_err(|status| status.message().to_owned()),
        }
    }
}

/// On a control-plane node: records the notice of a member, if it is new and `may_write` allows it.
pub(crate) async fn record(
    group: &RaftGroup,
    node: NodeId,
    reason: &str,
    may_write: impl FnOnce() -> bool,
) -> Result<(), Status> {
    if group.state().feature_level() < STOP_REASONS {
        return Err(Status::failed_precondition("the feature level has no reasons for stops"));
    }
    let reason = sanitize_within(reason, ObservedEvent::MAX_STOP_REASON);
    let state = group.recent_state().await.map_err(|error| unavailable(&error))?;
    // A service manager may start it again and again.
    if state.stop_reason(&node) == Some(reason.as_str()) {
        return Ok(());
    }
    drop(state);
    if !may_write() {
        return Err(Status::resource_exhausted("too many requests from this member"));
    }
    let event = ObservedEvent::NodeStopped { reason };
    let record = RecordEvent { node, event, nonce: rand::random() };
    group.propose(Command::RecordEvent(record)).await.map(drop).map_err(|error| unavailable(&error))
}
