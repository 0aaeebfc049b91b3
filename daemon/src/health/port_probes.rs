//! Probes of the ports that this node needs from control-plane nodes. `health`
//! compares the results of all nodes (`blocked_ports.rs`).

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use muster_messages::operator::PortProbe;
use muster_state::ClusterState;
use muster_transport::endpoint::{ClusterTrust, DirectoryEntry, Endpoint};
use muster_transport::mtu_hole;
use muster_types::{ETCD_CLIENT_PORT, ETCD_PEER_PORT, NodeId, NodeName};
use muster_units::units::etcd::client::EtcdTls;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use crate::pki::etcd_clients;
use crate::pki::etcd_clients::EtcdClients;
use crate::process::clock;

/// Time limit for one port: a lost first packet is repeated after a second. An operator's node waits
/// a little longer for all of them.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A node that cannot reach this one begins another handshake within this time.
const REDIAL_INTERVAL: Duration = Duration::from_secs(4);

/// Inputs of the probes of one node.
pub(crate) struct PortProber {
    /// This node's name.
    pub(crate) me: NodeName,
    pub(crate) endpoint: Endpoint,
    pub(crate) trust: Arc<ClusterTrust>,
    /// `None` on a worker, and before Raft has started: then neither etcd nor the MTU is probed.
    pub(crate) state: Option<Arc<ClusterState>>,
}

impl PortProber {
    /// Probes all ports of all control-plane nodes in parallel.
    pub(crate) async fn probe_all(&self) -> Vec<PortProbe> {
        let peers = || self.trust.control_plane().map(|(_, peer)| peer);
        let others = peers().filter(|peer| peer.name != self.me);
        let (operator, members, etcd) = tokio::join!(
            join_all(peers().map(|peer| operator_port(peer, self.state.is_some()))),
            join_all(others.map(|peer| self.member_port(peer))),
            self.etcd_ports()
        );
        [operator, members, etcd].concat()
    }

    /// Probes UDP 50000.
    async fn member_port(&self, peer: &DirectoryEntry) -> PortProbe {
        let answered = is_answered(self.endpoint.probe(&peer.addresses)).await;
        let from: Vec<IpAddr> = peer.addresses.iter().map(SocketAddr::ip).collect();
        let latest = self.endpoint.latest_handshake(from).await;
        let heard = latest.is_some_and(|at| Instant::now() < at + REDIAL_INTERVAL);
        PortProbe { udp: true, answered, heard, ..probe_of(peer) }
    }

    /// Probes TCP 2379 and 2380 of the nodes that run etcd.
    async fn etcd_ports(&self) -> Vec<PortProbe> {
        let Some(state) = &self.state else { return Vec::new() };
        let Ok(tls) = EtcdClients::default().tls(state, clock::now()) else { return Vec::new() };
        let ports = etcd_clients::members(state).flat_map(|(node, address)| {
            let ports = [ETCD_CLIENT_PORT, ETCD_PEER_PORT];
            ports.map(|port| (node, SocketAddr::new(address.ip(), port)))
        });
        join_all(ports.map(|(node, address)| etcd_port(state, &tls, node, address))).await
    }
}

async fn etcd_port(
    state: &ClusterState,
    tls: &EtcdTls,
    node: NodeId,
    address: SocketAddr,
) -> PortProbe {
    let answered = is_answered(tls.probe(address)).await;
    let (node, port) = (state.name_or_id(&node), address.port().into());
    PortProbe { node, port, answered, ..PortProbe::default() }
}

/// Probes TCP 50000, and the path that the connection takes for an MTU hole.
async fn operator_port(peer: &DirectoryEntry, with_mtu: bool) -> PortProbe {
    let end = Instant::now() + PROBE_TIMEOUT;
    let Ok(Some(connection)) = timeout_at(end, dial_any(&peer.addresses)).await else {
        return probe_of(peer);
    };
    if !with_mtu {
        return PortProbe { answered: true, ..probe_of(peer) };
    }
    let searched = timeout_at(end, largest_packet(connection)).await;
    let largest_packet = searched.ok().and_then(Result::ok).flatten().unwrap_or_default();
    PortProbe { answered: true, largest_packet, ..probe_of(peer) }
}

/// Returns a connection to the first address that answers.
async fn dial_any(addresses: &[SocketAddr]) -> Option<TcpStream> {
    let mut dials: FuturesUnordered<_> =
        addresses.iter().map(|address| TcpStream::connect(*address)).collect();
    while let Some(dialled) = dials.next().await {
        if let Ok(connection) = dialled {
            return Some(connection);
        }
    }
    None
}

/// Returns the size of the largest packets that arrive if larger ones of this connection are lost.
async fn largest_packet(connection: TcpStream) -> io::Result<Option<u32>> {
    let (peer, largest) = (connection.peer_addr()?, mtu_hole::largest_packet(&connection)?);
    drop(connection);
    mtu_hole::find(peer, largest).await
}

async fn is_answered(probe: impl Future<Output = bool>) -> bool {
    timeout(PROBE_TIMEOUT, probe).await.unwrap_or(false)
}

/// Returns an unanswered probe of the port that the node announces.
fn probe_of(peer: &DirectoryEntry) -> PortProbe {
    let port = peer.addresses.first().map_or(0, |address| address.port().into());
    PortProbe { node: peer.name.to_string(), port, ..PortProbe::default() }
}
