//! Controllers of what connects this node's pods: the servers of the API endpoint, and DNS. Each
//! runs until it is dropped.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_gossip::{LivenessState, LivenessView};
use muster_kubernetes::balancer::ApiServerBalancer;
use muster_kubernetes::dns::DnsServer;
use muster_kubernetes::spec::SpecReceiver;
use muster_transport::endpoint::ClusterTrust;
use muster_types::kubernetes::API_SERVER_PORT;
use muster_types::{ClusterId, NodeId};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::status::{BuiltinKubernetesService, StatusWriter};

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
