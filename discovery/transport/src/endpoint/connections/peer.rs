//! Connection to one member, its client lanes, and its state as callers see it. Opens streams;
//! never dials.

use std::error::Error;
use std::sync::Arc;

use muster_types::error::chain;
use tokio::sync::OnceCell;
use tonic::Status;

use crate::endpoint::close::{CloseCode, DisconnectReason};
use crate::endpoint::rpc::http2::{Http2Executor, Http2Limits, StreamChannel, connect};

/// Stream of the connection that a call uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionLane {
    /// Small calls that must not wait.
    Calls,
    /// Snapshots and other bulk transfers, on a separate stream with lower priority.
    Bulk,
    /// Operators' calls that this node forwards. A reply that its reader leaves unread, such as a
    /// followed log, delays no other call.
    Operators,
    /// Releases, which take minutes on a slow path. Apart from snapshots, which must not wait for them.
    Releases,
}

/// Connection state of one peer, published by the endpoint's task.
#[derive(Debug, Clone)]
pub(crate) struct PeerConnectionState {
    /// Number of failed dials, so that a caller waiting for a dial sees it fail.
    pub(crate) failed_dials: u64,
    pub(crate) link: Result<Arc<PeerConnection>, DisconnectReason>,
}

impl PeerConnectionState {
    pub(crate) fn usable(&self) -> Option<&Arc<PeerConnection>> {
        self.link.as_ref().ok().filter(|link| link.is_usable())
    }
}

/// Connection to a member with its client lanes, which open on first use.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    connection: quinn::Connection,
    tasks: Http2Executor,
    calls: OnceCell<StreamChannel>,
    bulk: OnceCell<StreamChannel>,
    operators: OnceCell<StreamChannel>,
    releases: OnceCell<StreamChannel>,
}

impl PeerConnection {
    pub(crate) fn new(connection: quinn::Connection, tasks: Http2Executor) -> Self {
        Self {
            connection,
            tasks,
            calls: OnceCell::new(),
            bulk: OnceCell::new(),
            operators: OnceCell::new(),
            releases: OnceCell::new(),
        }
    }

    pub(crate) fn connection(&self) -> &quinn::Connection {
        &self.connection
    }

    fn is_usable(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    pub(crate) async fn lane(&self, lane: ConnectionLane) -> Result<StreamChannel, Status> {
        let (slot, priority, limits) = match lane {
            ConnectionLane::Calls => (&self.calls, 1, Http2Limits::NODE),
            ConnectionLane::Bulk => (&self.bulk, 0, Http2Limits::NODE),
            ConnectionLane::Operators => (&self.operators, 0, Http2Limits::OPERATORS),
            ConnectionLane::Releases => (&self.releases, 0, Http2Limits::NODE),
        };
        let open = async || {
            let (send, receive) =
                self.connection.open_bi().await.map_err(|e| {
                    DisconnectReason::of(&e).status(self.connection.remote_address())
                })?;
            send.set_priority(priority).map_err(|e| unavailable(&e))?;
            let sender = connect((send, receive), limits, self.tasks.clone())
                .await
                .map_err(|e| unavailable(&e))?;
            Ok::<_, Status>(StreamChannel { sender, connection: self.connection.clone() })
        };
        let call = slot.get_or_try_init(open).await?;
        if call.sender.is_closed() {
            // HTTP/2 failed on a live connection. Close it and dial again rather than repair it.
            CloseCode::ProtocolError.close(&self.connection);
        }
        Ok(call.clone())
    }
}

fn unavailable(error: &dyn Error) -> Status {
    Status::unavailable(chain(error))
}
