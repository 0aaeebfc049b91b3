//! The TCP port of a worker: relays bytes to a control-plane node and back. The TLS session is
//! between the operator and that node, so a worker can neither read nor impersonate.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_gossip::{LivenessState, LivenessView};
use muster_transport::endpoint::ClusterTrust;
use muster_transport::limits::{ConcurrencyLimiter, SourceAddress};
use muster_types::error::chain;
use tokio::io::{AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::accept::accept;
use super::unproven::UnprovenConnections;
use crate::startup::ports::OperatorPort;

/// Maximum number of new connections, in total and per source. The relay authenticates no client: the
/// control-plane node does, and closes the connection of any other. Above the limit of one operator there,
/// so that the relay ends no call of an operator with many.
const MAX_UNPROVEN: usize = 256;
const MAX_UNPROVEN_PER_SOURCE: usize = 128;

/// Time after which a connection that is still open has been authenticated.
const PROOF_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of older connections, in total and per source.
const MAX_CONNECTIONS: usize = 256;
const MAX_CONNECTIONS_PER_SOURCE: usize = 64;

/// Time limit for one control-plane address to accept, before the next is tried.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum age of a relayed connection: a log may be followed for weeks. The node closes an idle one.
const MAX_CONNECTION_AGE: Duration = Duration::from_hours(30 * 24);

/// Time limit for an operator to close a connection that the node has closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Relays connections to the operator port until `stop`. Waits for the port while it is busy.
pub async fn serve(
    port: OperatorPort,
    trust: watch::Receiver<Arc<ClusterTrust>>,
    liveness: watch::Receiver<LivenessView>,
    stop: CancellationToken,
) {
    if let Some(listener) = stop.run_until_cancelled(port.into_listener()).await {
        relay(listener, trust, liveness, stop.clone()).await;
    }
}

async fn relay(
    listener: TcpListener,
    trust: watch::Receiver<Arc<ClusterTrust>>,
    liveness: watch::Receiver<LivenessView>,
    stop: CancellationToken,
) {
    let unproven = UnprovenConnections::new(MAX_UNPROVEN, MAX_UNPROVEN_PER_SOURCE);
    let proven = ConcurrencyLimiter::new(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_SOURCE);
    let serve = |operator, remote| {
        let source = SourceAddress::from(remote);
        let (unproven, proven) = (unproven.add(source), proven.clone());
        let addresses = control_plane_addresses(&trust.borrow(), &liveness.borrow(), remote);
        async move {
            let mut relayed = Box::pin(relay_one(operator, addresses));
            let ended = tokio::select! {
                biased;
                () = unproven.replaced() => {
                    return debug!(%remote, "relayed connection replaced by a newer one");
                }
                ended = timeout(PROOF_TIMEOUT, &mut relayed) => ended,
            };
            drop(unproven);
            let ended = match (ended, proven.try_acquire(source)) {
                (Ok(ended), _) => Ok(ended),
                (Err(_), Some(_permit)) => timeout(MAX_CONNECTION_AGE, relayed).await,
                (Err(_), None) => return debug!(%remote, "too many relayed connections"),
            };
            match ended {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    debug!(%remote, error = chain(&error), "relayed connection failed");
                }
                Err(_) => debug!(%remote, "relayed connection timed out"),
            }
        }
    };
    accept(listener, serve, stop).await;
}

/// Returns the addresses to try. Each connection starts with another node. Those that gossip does not find alive
/// come last: a hung or wiped one accepts connections, and serves none.
fn control_plane_addresses(
    trust: &ClusterTrust,
    seen: &LivenessView,
    client: SocketAddr,
) -> Vec<SocketAddr> {
    let mut nodes: Vec<_> = trust.control_plane().collect();
    let first = usize::from(client.port()) % nodes.len().max(1);
    nodes.rotate_left(first);
    nodes.sort_by_key(|(id, _)| seen.get(id).is_none_or(|of| of.state != LivenessState::Alive));
    nodes.into_iter().flat_map(|(_, peer)| &peer.addresses).copied().collect()
}

async fn relay_one(mut operator: TcpStream, addresses: Vec<SocketAddr>) -> io::Result<()> {
    for address in addresses {
        if let Ok(Ok(mut node)) = timeout(DIAL_TIMEOUT, TcpStream::connect(address)).await {
            return copy_both_ways(&mut operator, &mut node).await;
        }
    }
    Err(io::Error::other("no control-plane node answers"))
}

/// Copies bytes both ways until the node has closed. Then waits only briefly for the operator, or
/// an unauthenticated client could hold the connection indefinitely.
async fn copy_both_ways(operator: &mut TcpStream, node: &mut TcpStream) -> io::Result<()> {
    let ((mut from_operator, mut to_operator), (mut from_node, mut to_node)) =
        (operator.split(), node.split());
    let up = async {
        copy(&mut from_operator, &mut to_node).await?;
        to_node.shutdown().await
    };
    let down = async {
        copy(&mut from_node, &mut to_operator).await?;
        to_operator.shutdown().await
    };
    tokio::pin!(up, down);
    tokio::select! {
        ended = &mut down => {
            ended?;
            timeout(CLOSE_TIMEOUT, up).await.unwrap_or(Ok(()))
        }
        ended = &mut up => {
            ended?;
            down.await
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_transport::endpoint::{DirectoryEntry, MemberDirectory};
    use muster_types::{NodeId, PublicKey, Role};
    use tokio::io::AsyncReadExt as _;
    use tokio::task::JoinSet;
    use tokio::time::sleep;

    use super::*;

    /// A relay in front of a node that sends one reply and closes.
    async fn relay_to_a_closing_node(tasks: &mut JoinSet<()>) -> SocketAddr {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = DirectoryEntry {
            public_key: PublicKey::from_bytes([1; 32]),
            name: "cp-1".parse().unwrap(),
            role: Role::ControlPlane,
            addresses: vec![node.local_addr().unwrap()],
        };
        let directory = MemberDirectory::from([(NodeId::from_bytes([1; 32]), Arc::new(peer))]);
        let trust = Arc::new(ClusterTrust { credentials: None, directory });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tasks.spawn(async move {
            while let Ok((mut stream, _)) = node.accept().await {
                stream.write_all(b"no").await.ok();
            }
        });
        let (sender, trust) = watch::channel(trust);
        tasks.spawn(async move {
            relay(
                listener,
                trust,
                watch::channel(LivenessView::default()).1,
                CancellationToken::new(),
            )
            .await;
            drop(sender);
        });
        address
    }

    #[tokio::test]
    async fn a_client_that_keeps_closed_connections_open_does_not_block_others_for_long() {
        let mut tasks = JoinSet::new();
        let address = relay_to_a_closing_node(&mut tasks).await;
        let mut held = Vec::new();
        for _ in 0..MAX_UNPROVEN_PER_SOURCE {
            let mut stream = TcpStream::connect(address).await.unwrap();
            let mut answer = [0; 2];
            stream.read_exact(&mut answer).await.unwrap();
            held.push(stream);
        }
        let other_client = async {
            loop {
                let mut stream = TcpStream::connect(address).await.unwrap();
                let mut answer = Vec::new();
                if stream.read_to_end(&mut answer).await.is_ok() && answer == b"no" {
                    break;
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(Duration::from_secs(30), other_client).await.expect("a slot is free again");
        drop(held);
    }
}
