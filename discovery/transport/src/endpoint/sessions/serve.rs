//! Service of one accepted or dialled connection: its streams, its datagrams and its end.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use muster_types::NodeId;
use muster_types::error::chain;
use tokio::sync::{broadcast, mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::endpoint::auth::{PeerRejection, PreAuthService, SessionAuthorizer};
use crate::endpoint::rpc::guard::{HelloGuard, NodeGuard};
use crate::endpoint::rpc::http2::{
    AuthorizeCall, GrpcHandler, GuardedService, Http2Executor, Http2Limits, serve,
};
use crate::endpoint::tls::trust::ClusterTrust;

/// Destination of members' datagrams: the sender of the latest receiver that was requested.
pub(crate) type DatagramSink = watch::Receiver<Option<DatagramSender>>;
pub(crate) type DatagramSender = mpsc::Sender<(NodeId, Bytes)>;

/// Connection being served. Dropping it ends all its tasks.
#[derive(Debug)]
pub(crate) struct ServedConnection {
    pub(crate) connection: quinn::Connection,
    pub(crate) tasks: Http2Executor,
    _end: DropGuard,
}

impl ServedConnection {
    fn new(connection: quinn::Connection) -> Self {
        let stop = CancellationToken::new();
        let tasks = Http2Executor::new(stop.clone());
        Self { connection, tasks, _end: stop.drop_guard() }
    }

    /// Serves a member's connection: calls with [`Http2Limits::NODE`], and datagrams.
    pub(crate) fn node(service: GuardedService<NodeGuard>, datagram_sink: DatagramSink) -> Self {
        let NodeGuard { peer, connection, .. } = &service.guard;
        let (from, connection) = (peer.node_id, connection.clone());
        let served = Self::new(connection.clone());
        served.run(forward_datagrams(from, connection, datagram_sink));
        served.run(accept_streams(service, Http2Limits::NODE, served.tasks.clone()));
        served
    }

    /// Serves a hello connection: calls with [`Http2Limits::HELLO`].
    pub(crate) fn hello<A: SessionAuthorizer>(service: GuardedService<HelloGuard<A>>) -> Self {
        let served = Self::new(service.guard.connection.clone());
        served.run(accept_streams(service, Http2Limits::HELLO, served.tasks.clone()));
        served
    }

    fn run(&self, task: impl Future<Output = ()> + Send + 'static) {
        hyper::rt::Executor::execute(&self.tasks, task);
    }
}

/// Guard that knows its connection.
pub(crate) trait ConnectionGuard: AuthorizeCall {
    fn connection(&self) -> &quinn::Connection;
}

impl ConnectionGuard for NodeGuard {
    fn connection(&self) -> &quinn::Connection {
        &self.connection
    }
}

impl<A: SessionAuthorizer> ConnectionGuard for HelloGuard<A> {
    fn connection(&self) -> &quinn::Connection {
        &self.connection
    }
}

async fn accept_streams<A: ConnectionGuard>(
    service: GuardedService<A>,
    limits: Http2Limits,
    tasks: Http2Executor,
) {
    let connection = service.guard.connection().clone();
    while let Ok(halves) = connection.accept_bi().await {
        let (service, tasks) = (service.clone(), tasks.clone());
        let executor = tasks.clone();
        let remote = connection.remote_address();
        hyper::rt::Executor::execute(&executor, async move {
            if let Err(error) = serve(halves, service, limits, tasks).await {
                tracing::debug!(%remote, error = chain(&error), "stream ended");
            }
        });
    }
}

async fn forward_datagrams(
    from: NodeId,
    connection: quinn::Connection,
    datagram_sink: DatagramSink,
) {
    while let Ok(datagram) = connection.read_datagram().await {
        // No receiver, or a full one: the datagram is lost, as datagrams may be.
        let delivered = datagram_sink
            .borrow()
            .as_ref()
            .is_some_and(|sender| sender.try_send((from, datagram)).is_ok());
        if !delivered {
            tracing::trace!(%from, "datagram not delivered");
        }
    }
}

/// Services and channels for connections of either ALPN.
#[derive(Debug, Clone)]
pub(crate) struct AlpnServices<A> {
    pub(crate) hello: PreAuthService<A>,
    pub(crate) node: GrpcHandler,
    pub(crate) trust: watch::Receiver<Arc<ClusterTrust>>,
    pub(crate) datagram_sink: DatagramSink,
    /// Receives each member that this node has dialled, with the round trip time of the handshake.
    pub(crate) round_trips: broadcast::Sender<(NodeId, Duration)>,
    /// Receives rejected calls of members.
    pub(crate) rejections: Option<mpsc::Sender<PeerRejection>>,
}
