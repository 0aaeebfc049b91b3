//! Requests of the endpoint's handles to its task. They carry no replies but published state.

use std::net::IpAddr;

use bytes::Bytes;
use muster_types::NodeId;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::peer::PeerConnectionState;

/// Requests to the endpoint's task.
#[derive(Debug)]
pub(crate) enum EndpointRequest {
    Subscribe {
        peer: NodeId,
        reply: oneshot::Sender<watch::Receiver<PeerConnectionState>>,
    },
    /// Asks for the latest handshake that any of these addresses began.
    LatestHandshake {
        from: Vec<IpAddr>,
        reply: oneshot::Sender<Option<Instant>>,
    },
    Connect {
        peer: NodeId,
    },
    Datagram {
        peer: NodeId,
        datagram: Bytes,
        is_optional: bool,
    },
}
