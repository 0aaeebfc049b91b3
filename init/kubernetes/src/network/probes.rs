//! Real packets along the paths of pods, Services and DNS, for `health`. They leave from a namespace on the bridge, as a
//! pod's do, and go to addresses of nodes. No policy applies to them.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::{join_all, select_ok};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use muster_types::Subnet;
use muster_types::kubernetes::{API_SERVER_PORT, KUBELET_PORT};
use rand::seq::IteratorRandom as _;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::echo::ping;
use super::local::{LocalNetwork, TUNNEL_PORT};
use super::probe_pod::{self, probe_address};

/// Time limit for all probes. The node that asks waits for three seconds.
const TIME_LIMIT: Duration = Duration::from_millis(1_800);

/// Number of attempts to reach a Service or DNS, and the time between their starts.
const ATTEMPTS: u32 = 4;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(350);

/// Most subnets of each family that one node probes. Each call chooses others.
const MAX_PEERS: usize = 16;

/// Largest probe on a direct route. A peer on the link may have no jumbo frames, and TCP then uses none.
const ETHERNET_MTU: u32 = 1500;

/// The way to the pods of another node, as it is configured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PodPath {
    pub(super) node: String,
    pub(super) pods: Subnet,
    pub(super) is_tunnelled: bool,
}

/// Everything that this node probes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkPaths {
    pub(super) local: LocalNetwork,
    pub(super) own: Vec<Subnet>,
    pub(super) mtu: u32,
    /// Whether the namespace of the probes is on the bridge, or why not. `None` without a bridge.
    pub(super) probe_pod: Option<Result<(), String>>,
    pub(super) peers: Vec<PodPath>,
    /// The reason why there is no route, by the name of the other node.
    pub(super) unrouted: BTreeMap<String, String>,
    /// The address that another pod network has given this node, such as that of its tunnel.
    pub other_address: Option<IpAddr>,
}

/// Returns [`NetworkPaths::other_address`]. Blocks.
pub(super) fn other_address(local: &LocalNetwork) -> Option<IpAddr> {
    let interfaces = (!local.cluster.has_bridge).then(muster_machine::interfaces)?.ok()?;
    let addresses = interfaces.iter().flat_map(|interface| &interface.addresses);
    let addresses = addresses.filter_map(|address| address.split('/').next()?.parse().ok());
    addresses.filter(|address| local.cluster.pods.contains(*address)).max()
}

/// The probes that have failed, each with the reason.
#[derive(Debug, Default)]
pub struct BrokenPaths {
    /// By the name of the other node.
    pub pods: BTreeMap<String, String>,
    pub services: Option<String>,
    pub dns: Option<String>,
    /// The reason why no probe has left the test pod.
    pub unsent: Option<String>,
}

impl NetworkPaths {
    /// Probes all paths at once. Takes less than two seconds.
    pub async fn probe(&self) -> BrokenPaths {
        let end = Instant::now() + TIME_LIMIT;
        let from_pod = match &self.probe_pod {
            None => {
                let (services, dns) = tokio::join!(self.probe_services(end), self.probe_dns(end));
                return BrokenPaths { services, dns, ..BrokenPaths::default() };
            }
            Some(state) => {
                async {
                    state.clone().map_err(io::Error::other)?;
                    let (this, api) = (self.clone(), self.own_api().await);
                    probe_pod::run(async move || Box::pin(this.probe_as_pod(api, end)).await).await
                }
            }
        };
        // The API server reaches webhooks from the node itself.
        let (from_pod, from_node) = tokio::join!(from_pod, self.probe_services(end));
        let from_pod = from_pod.unwrap_or_else(|error| BrokenPaths {
            services: Some(format!("nothing, because it cannot attach a test pod: {error}")),
            unsent: Some(format!("it cannot attach a test pod: {error}")),
            ..BrokenPaths::default()
        });
        BrokenPaths { services: from_node.or(from_pod.services), ..from_pod }
    }

    /// Sends packets through another pod network. Returns the nodes that do not reply at their address in it.
    pub async fn probe_other_network(
        &self,
        nodes: Vec<(String, IpAddr)>,
    ) -> io::Result<BTreeMap<String, String>> {
        let no_address = || io::Error::other("it has no address in the pod network");
        let source = self.other_address.ok_or_else(no_address)?;
        let end = Instant::now() + TIME_LIMIT;
        let nodes =
            nodes.into_iter().filter(|(_, to)| *to != source).sample(&mut rand::rng(), MAX_PEERS);
        let targets: Vec<_> = nodes.iter().map(|(_, to)| (*to, 0)).collect();
        let connections = join_all(nodes.iter().map(|(_, to)| reaches(source, *to, end)));
        let (answered, connected) = tokio::join!(ping(source, &targets, end), connections);
        let replies = answered?.into_iter().zip(connected);
        let silent =
            nodes.into_iter().zip(replies).filter(|(_, replies)| *replies == (false, false));
        let why = |to| {
            format!(
                "no reply from {to}; check the pods of the pod network, and its ports in the firewalls"
            )
        };
        Ok(silent.map(|((node, to), _)| (node, why(to))).collect())
    }

    /// Returns the address of this node's API server, if one runs.
    async fn own_api(&self) -> Option<SocketAddr> {
        let address = SocketAddr::new(self.local.address, API_SERVER_PORT);
        let connected = timeout(ATTEMPT_INTERVAL, TcpStream::connect(address)).await;
        matches!(connected, Ok(Ok(_))).then_some(address)
    }

    /// `api`: this node's API server. A firewall can block it alone, and the Service then fails only at times.
    async fn probe_as_pod(&self, api: Option<SocketAddr>, end: Instant) -> BrokenPaths {
        let pods = join_all(self.own.iter().map(|own| self.probe_pods(*own, end)));
        let api = async {
            let (address, error) = (api?, connects(api?, end).await.err()?);
            Some(format!("its own API server at {address}: {error}"))
        };
        let (pods, services, api, dns) =
            tokio::join!(pods, self.probe_services(end), api, self.probe_dns(end));
        let hint =
            "only from a pod; `musterd firewall` on the node prints the rules for its firewall";
        let services = services.or(api).map(|problem| format!("{problem} ({hint})"));
        BrokenPaths {
            pods: pods.into_iter().rev().flatten().collect(),
            services,
            dns,
            unsent: None,
        }
    }

    /// Sends a small and a large packet to the gateway addresses of other nodes.
    async fn probe_pods(&self, own: Subnet, end: Instant) -> Vec<(String, String)> {
        let peers = self.peers.iter().filter(|peer| peer.pods.is_ipv6() == own.is_ipv6());
        let peers = peers.sample(&mut rand::rng(), MAX_PEERS);
        let largest = |peer: &PodPath| {
            (if peer.is_tunnelled { self.mtu } else { self.mtu.min(ETHERNET_MTU) }) as usize
        };
        let targets: Vec<_> = (peers.iter())
            .flat_map(|peer| [0, largest(peer)].map(|size| (peer.pods.host(1), size)))
            .collect();
        let source = probe_address(own);
        // For machines that block ping.
        let connections = peers.iter().map(|peer| reaches(source, peer.pods.host(1), end));
        let (answered, connected) =
            tokio::join!(ping(source, &targets, end), join_all(connections));
        let problem = |(at, peer): (usize, &PodPath)| {
            let to = peer.pods.host(1);
            let why = match answered.as_ref().map(|all| (all[2 * at], all[2 * at + 1])) {
                Ok((_, true)) => return None,
                Ok((false, false)) if connected[at] => return None,
                Ok((false, false)) if self.unrouted.contains_key(&peer.node) => {
                    format!("no route to {}: {}", peer.pods, self.unrouted[&peer.node])
                }
                Ok((true, false)) => format!(
                    "packets of {} bytes to {to} are lost, and small ones arrive; lower cluster.network.mtu",
                    largest(peer)
                ),
                Ok((false, false)) if peer.is_tunnelled => format!(
                    "no reply from {to} through VXLAN; a firewall may block UDP port {TUNNEL_PORT} between them"
                ),
                Ok((false, false)) => format!(
                    "no reply from {to} by a direct route; check the firewalls, or set \
                     cluster.network.routing to vxlan if the network drops addresses of pods"
                ),
                Err(error) => format!("cannot send from {source}: {error}"),
            };
            Some((peer.node.clone(), why))
        };
        peers.into_iter().enumerate().filter_map(problem).collect()
    }

    /// Connects to the Service `kubernetes`, which every cluster has.
    async fn probe_services(&self, end: Instant) -> Option<String> {
        let cluster = &self.local.cluster;
        let address = cluster.has_proxy.then(|| SocketAddr::new(cluster.services.host(1), 443))?;
        let error = connects(address, end).await.err()?;
        Some(format!(
            "the Service kubernetes at {address}: {error}; check kube-proxy and the firewall"
        ))
    }

    async fn probe_dns(&self, end: Instant) -> Option<String> {
        let server = self.local.dns()?;
        let name = format!("kubernetes.default.svc.{}.", self.local.cluster.dns_domain);
        let own = self.own.iter().find(|pods| pods.is_ipv6() == server.is_ipv6());
        let source = own.map_or(server, |pods| probe_address(*pods));
        let error = any_attempt(end, || look_up(source, server, &name)).await.err()?;
        Some(format!("{name} at {server} port 53: {error}; check the firewall"))
    }
}

/// Returns true if the other node's kubelet accepts a connection, within a third of the time.
async fn reaches(from: IpAddr, to: IpAddr, end: Instant) -> bool {
    let connect = async {
        let socket = if to.is_ipv6() { TcpSocket::new_v6() } else { TcpSocket::new_v4() }?;
        socket.bind((from, 0).into())?;
        socket.connect((to, KUBELET_PORT).into()).await
    };
    timeout_at(end - TIME_LIMIT * 2 / 3, connect).await.is_ok_and(|result| result.is_ok())
}

async fn connects(address: SocketAddr, end: Instant) -> io::Result<()> {
    any_attempt(end, || async move { TcpStream::connect(address).await.map(drop) }).await
}

/// Starts attempts until one succeeds. Each may reach another endpoint.
async fn any_attempt<F: Future<Output = io::Result<()>>>(
    end: Instant,
    attempt: impl Fn() -> F,
) -> io::Result<()> {
    let attempts = (0..ATTEMPTS).map(|number| {
        let attempt = attempt();
        Box::pin(async move {
            sleep(ATTEMPT_INTERVAL * number).await;
            attempt.await
        })
    });
    let first = timeout_at(end, select_ok(attempts)).await;
    first.map_err(|_| io::Error::other("no answer"))?.map(drop)
}

async fn look_up(source: IpAddr, server: IpAddr, name: &str) -> io::Result<()> {
    let kind = if server.is_ipv6() { RecordType::AAAA } else { RecordType::A };
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(name).map_err(io::Error::other)?, kind));
    let socket = UdpSocket::bind((source, 0)).await?;
    socket.connect((server, 53)).await?;
    socket.send(&query.to_vec().map_err(io::Error::other)?).await?;
    let mut buffer = vec![0; 512];
    let length = socket.recv(&mut buffer).await?;
    let reply = Message::from_vec(&buffer[..length]).map_err(io::Error::other)?;
    if reply.answers.is_empty() {
        return Err(io::Error::other(format!("no address ({})", reply.metadata.response_code)));
    }
    Ok(())
}
