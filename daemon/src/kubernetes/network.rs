//! Controllers of what connects this node's pods: the servers of the API endpoint, the pod network, DNS. Each
//! runs until it is dropped.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_gossip::{LivenessState, LivenessView};
use muster_kubernetes::api::nodes::KubernetesNode;
use muster_kubernetes::api::watch::WatchCache;
use muster_kubernetes::balancer::ApiServerBalancer;
use muster_kubernetes::dns::DnsServer;
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::network::PodNetwork;
use muster_kubernetes::preflight::secondary_address;
use muster_kubernetes::spec::SpecReceiver;
use muster_transport::endpoint::ClusterTrust;
use muster_types::kubernetes::API_SERVER_PORT;
use muster_types::{ClusterId, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::health::status::{BuiltinKubernetesService, StatusWriter};

/// Interval at which the pod network is made again: the kernel drops routes with their link.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which the port of DNS is tried again.
const BIND_INTERVAL: Duration = Duration::from_secs(2);

/// Lets the balancer use the control-plane nodes of the directory, which is on this node's disk.
pub(super) async fn follow_api_servers(
    balancer: ApiServerBalancer,
    mut trust: watch::Receiver<Arc<ClusterTrust>>,
    mut liveness: watch::Receiver<LivenessView>,
) {
    let servers = |trust: &ClusterTrust| -> BTreeMap<NodeId, SocketAddr> {
        let nodes = trust
            .control_plane()
            .filter_map(|(id, peer)| Some((*id, peer.addresses.first()?.ip())));
        nodes.map(|(id, ip)| (id, SocketAddr::new(ip, API_SERVER_PORT))).collect()
    };
    loop {
        let known = servers(&trust.borrow());
        let addresses = known.values().copied().collect();
        tokio::select! {
            () = balancer.probe(&addresses) => {}
            () = follow_liveness(&balancer, &known, &mut liveness) => {}
            Ok(_) = trust.wait_for(|trust| servers(trust) != known) => {}
        }
    }
}

/// Passes gossip's view to the balancer, and never returns. A suspicion does not count: all nodes would probe at each.
async fn follow_liveness(
    balancer: &ApiServerBalancer,
    servers: &BTreeMap<NodeId, SocketAddr>,
    liveness: &mut watch::Receiver<LivenessView>,
) {
    loop {
        {
            let view = liveness.borrow_and_update();
            let is_down =
                |id: &NodeId| view.get(id).is_some_and(|node| node.state == LivenessState::Down);
            let down = servers.iter().filter(|(id, _)| is_down(id)).map(|(_, address)| *address);
            balancer.set_liveness(view.len(), down.collect());
        }
        if liveness.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Keeps the pod network as the Nodes and the directory have it.
pub(super) async fn keep_pod_network(
    host: KubernetesHost,
    mut specs: SpecReceiver,
    nodes: WatchCache<KubernetesNode>,
    mut trust: watch::Receiver<Arc<ClusterTrust>>,
    status: StatusWriter,
) {
    let mut nodes = nodes.subscribe();
    let mut applied: Option<(PodNetwork, Instant)> = None;
    let (mut logged, mut has_failed) = (Vec::new(), false);
    loop {
        let (known, spec) =
            (Arc::clone(&trust.borrow_and_update()), Arc::clone(&specs.borrow_and_update()));
        let members = known
            .directory
            .values()
            .filter_map(|peer| Some((peer.name.as_str(), peer.addresses.first()?.ip())));
        // Until the Nodes are known, the routes of an earlier process stay.
        let plan = nodes
            .borrow_and_update()
            .as_ref()
            .map(|nodes| PodNetwork::plan(&spec, nodes, &members.collect()));
        let is_due = |plan: &PodNetwork| {
            applied
                .as_ref()
                .is_none_or(|(last, at)| last != plan || at.elapsed() >= RESYNC_INTERVAL)
        };
        if let Some(plan) = plan.filter(is_due) {
            let before = applied.as_ref().filter(|_| !has_failed).map(|(last, _)| last);
            let outcome = plan.apply(&host, before).await;
            has_failed = outcome.is_err();
            let problem = match outcome {
                Err(error) => Some(format!("the pod network: {error}")),
                Ok(refused) => {
                    if refused != logged && !refused.is_empty() {
                        warn!(?refused, "no route to the pods of nodes that are not on this link");
                    }
                    logged = refused;
                    let missing = secondary_address(
                        &spec.network,
                        spec.address,
                        spec.secondary_address.as_slice(),
                    )
                    .err();
                    let missing = missing.map(|why| format!("the pod network: {why}"));
                    missing.or_else(|| off_link(&known, &plan, &logged))
                }
            };
            status.set_kubernetes_waiting(BuiltinKubernetesService::PodNetwork, problem.as_deref());
            applied = Some((plan, Instant::now()));
        }
        tokio::select! {
            Ok(()) = nodes.changed() => {}
            Ok(()) = trust.changed() => {}
            Ok(()) = specs.changed() => {}
            () = sleep(RESYNC_INTERVAL) => {}
        }
    }
}

/// Returns the problem of a node without a route to the pods of a control-plane node. A worker on another link
/// reports that itself, and must not keep all other nodes from being ready.
fn off_link(
    trust: &ClusterTrust,
    plan: &PodNetwork,
    refused: &[(std::net::IpAddr, String)],
) -> Option<String> {
    trust.control_plane().find_map(|(_, peer)| {
        let (address, why) = refused.iter().find(|(via, _)| plan.is_gateway(peer.name.as_str(), *via))?;
        Some(format!("a route to the pods of {} at {address} ({why}): the pod network `bridge` needs all nodes on one link", peer.name))
    })
}

/// Serves DNS, once its port is free.
pub(super) async fn serve_dns(
    specs: SpecReceiver,
    cluster: ClusterId,
    state_dir: std::path::PathBuf,
    status: StatusWriter,
) {
    loop {
        let listening = DnsServer::listen(&specs, cluster, &state_dir).await;
        let problem = listening.as_ref().err().map(|error| format!("DNS for pods: {error}"));
        status.set_kubernetes_waiting(BuiltinKubernetesService::Dns, problem.as_deref());
        match listening {
            Ok(server) => return Box::pin(serve_and_report(server, &status)).await,
            Err(_) => sleep(BIND_INTERVAL).await,
        }
    }
}

/// Serves DNS. The node is not ready until the server has read the services from the API.
async fn serve_and_report(server: DnsServer, status: &StatusWriter) {
    let condition = "DNS for pods to read the services from the API";
    status.set_kubernetes_waiting(BuiltinKubernetesService::DnsZone, Some(condition));
    status.set_dns_counters(server.counters());
    let synced = server.first_sync();
    let report = async {
        synced.await;
        status.set_kubernetes_waiting(BuiltinKubernetesService::DnsZone, None);
    };
    tokio::join!(server.serve(), report);
}
