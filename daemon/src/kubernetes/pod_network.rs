//! Controller of this node's pod network and of kube-proxy's rules. It restores whatever something else has removed.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_kubernetes::api::nodes::KubernetesNode;
use muster_kubernetes::api::watch::WatchedObjects;
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::network::{
    Firewall, FirewallState, LocalNetwork, MemberAddresses, PodNetwork, ProxyRules, ProxyWatchdog,
};
use muster_kubernetes::preflight::secondary_address;
use muster_kubernetes::shutdown::stop_stray_pods;
use muster_kubernetes::spec::SpecReceiver;
use muster_transport::endpoint::ClusterTrust;
use muster_types::error::chain;
use muster_types::kubernetes::{KUBELET, PROXY};
use muster_units::units::{UnitName, UnitPhase};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use crate::machine::kept_settings::KeptSettings;
use crate::status::unit_orders::UnitOrders;
use crate::status::{BuiltinKubernetesService, StatusWriter};

/// Interval at which the machine is compared with the plan. With a restart of kube-proxy, a repair must fit into 15 s.
const REPAIR_INTERVAL: Duration = Duration::from_secs(4);

/// Interval at which the first rules of a new kube-proxy are looked for.
const PROXY_INTERVAL: Duration = Duration::from_millis(400);

/// Inputs and outputs of the controller.
pub(super) struct PodNetworkController {
    pub(super) host: KubernetesHost,
    pub(super) specs: SpecReceiver,
    pub(super) nodes: watch::Receiver<Option<WatchedObjects<KubernetesNode>>>,
    pub(super) trust: watch::Receiver<Arc<ClusterTrust>>,
    pub(super) status: StatusWriter,
    pub(super) orders: UnitOrders,
    pub(super) kept: KeptSettings,
}

/// The last inputs and results. Only a repair repeats a step whose inputs are the same.
#[derive(Default)]
struct Applied {
    firewall: Firewall,
    filtered_for: Option<(LocalNetwork, MemberAddresses)>,
    filter: FirewallState,
    plan: Option<PodNetwork>,
    unrouted: BTreeMap<String, String>,
    problem: Option<String>,
}

impl PodNetworkController {
    /// Runs until it is dropped.
    pub(super) async fn run(mut self) {
        let (mut applied, mut watchdog) = (Applied::default(), ProxyWatchdog::default());
        let (mut repair_at, mut was_flushed) = (Instant::now(), false);
        let mut stopping = JoinSet::new();
        loop {
            let is_repair = Instant::now() >= repair_at;
            if is_repair {
                (applied.filtered_for, applied.plan) = (None, None);
                repair_at = Instant::now() + REPAIR_INTERVAL;
            }
            let started = self.status.reader().get(|node| node.kubernetes.started_pod_network);
            let started = started.or_else(|| Some(self.kept.get(KUBELET)?.pod_network));
            let local = LocalNetwork::new(&self.specs.borrow_and_update(), started);
            let trust = Arc::clone(&self.trust.borrow_and_update());
            let plan = self.plan(&local, &trust);
            if local.cluster.has_bridge {
                self.keep_filter(&local, &trust, plan.as_ref(), &mut applied).await;
                was_flushed |= std::mem::take(&mut applied.filter.was_flushed);
            }
            if local.cluster.has_proxy && (is_repair || watchdog.expects_rules()) {
                self.keep_proxy(&local, &mut watchdog, std::mem::take(&mut was_flushed)).await;
            }
            self.keep_routes(plan, &mut applied).await;
            if local.cluster.has_bridge {
                self.keep_pods_in_subnet(&applied, &mut stopping);
                let problem =
                    problem(&local, &applied).or_else(|| self.lacks_subnet(&local, &applied));
                let problem = problem.map(|why| format!("the pod network: {why}"));
                let problem = problem.or_else(|| unrouted_control_plane(&trust, &applied.unrouted));
                let part = BuiltinKubernetesService::PodNetwork;
                self.status.set_kubernetes_waiting(part, problem.as_deref());
            }
            tokio::select! {
                Ok(()) = self.nodes.changed() => {}
                Ok(()) = self.trust.changed() => {}
                Ok(()) = self.specs.changed() => {}
                () = sleep_until(repair_at) => {}
                () = sleep(PROXY_INTERVAL), if watchdog.expects_rules() => {}
            }
        }
    }

    /// Returns `None` until the Nodes are known.
    fn plan(&mut self, local: &LocalNetwork, trust: &ClusterTrust) -> Option<PodNetwork> {
        let members = (trust.directory.values())
            .filter_map(|peer| Some((peer.name.as_str(), peer.addresses.first()?.ip())));
        (self.nodes.borrow_and_update().as_ref())
            .map(|nodes| PodNetwork::plan_for(local.clone(), nodes, &members.collect()))
    }

    async fn keep_filter(
        &self,
        local: &LocalNetwork,
        trust: &ClusterTrust,
        plan: Option<&PodNetwork>,
        applied: &mut Applied,
    ) {
        let registered = trust.directory.values().flat_map(|peer| &peer.addresses);
        let registered = registered.map(SocketAddr::ip).collect();
        let members = MemberAddresses { registered, gateways: plan.map(PodNetwork::gateways) };
        let inputs = (local.clone(), members);
        if applied.filtered_for.as_ref() != Some(&inputs) {
            applied.filter = applied.firewall.apply(&self.host, local, &inputs.1).await;
            applied.filtered_for = Some(inputs);
        }
    }

    /// Without a plan, the routes of an earlier process stay.
    async fn keep_routes(&self, plan: Option<PodNetwork>, applied: &mut Applied) {
        let Some(plan) = plan.filter(|plan| applied.plan.as_ref() != Some(plan)) else { return };
        match plan.apply_with(&self.host, &applied.filter).await {
            Ok(network) => {
                if network.unrouted != applied.unrouted && !network.unrouted.is_empty() {
                    warn!(nodes = ?network.unrouted, "no route to the pods of some nodes");
                }
                self.status.set_network_paths(network.paths);
                (applied.unrouted, applied.problem) = (network.unrouted, None);
            }
            Err(error) => {
                if applied.problem.replace(error.to_string()).is_none() {
                    warn!(error = chain(&error), "cannot configure the links and routes for pods");
                }
            }
        }
        applied.plan = Some(plan);
    }

    fn keep_pods_in_subnet(&self, applied: &Applied, stopping: &mut JoinSet<io::Result<()>>) {
        if let Some(Ok(Err(error))) = stopping.try_join_next() {
            warn!(error = chain(&error), "cannot restart the pods of a former subnet");
        }
        if let Some(plan) = applied.plan.as_ref().filter(|_| stopping.is_empty()) {
            stopping.spawn(stop_stray_pods(self.host.clone(), plan.own().to_vec()));
        }
    }

    /// A kubelet that has registered again calls its Node ready before it has a subnet.
    fn lacks_subnet(&self, local: &LocalNetwork, applied: &Applied) -> Option<String> {
        let key = (String::new(), local.name.to_string());
        let is_registered = self.nodes.borrow().as_ref()?.contains_key(&key);
        (is_registered && applied.plan.as_ref()?.own().is_empty())
            .then(|| "Kubernetes has not given this node a subnet for its pods".to_owned())
    }

    async fn keep_proxy(
        &self,
        local: &LocalNetwork,
        watchdog: &mut ProxyWatchdog,
        was_flushed: bool,
    ) {
        let proxy = UnitName::new(PROXY);
        let running = || {
            self.status.reader().get(|node| {
                let status = &node.units.get(&proxy)?.status;
                status.pid.filter(|_| status.phase == UnitPhase::Running)
            })
        };
        let Some(pid) = running() else { return };
        let rules = match (watchdog.has_rules(&self.host, &local.cluster).await, was_flushed) {
            (true, _) => ProxyRules::Present,
            (false, true) => ProxyRules::Flushed,
            (false, false) => ProxyRules::Missing,
        };
        if running() == Some(pid)
            && !self.orders.watch(proxy).get().is_stopped
            && watchdog.step(pid, rules, Instant::now().into_std())
        {
            warn!("kube-proxy's rules are missing; restarting it");
            self.orders.restart(proxy);
        }
    }
}

fn problem(local: &LocalNetwork, applied: &Applied) -> Option<String> {
    let known = applied.filter.problem.clone().or_else(|| applied.problem.clone());
    known.or_else(|| {
        secondary_address(&local.cluster, local.address, local.secondary_address.as_slice()).err()
    })
}

/// Returns the problem of a node without a route to the pods of a control-plane node. A worker on another link
/// reports that itself, and must not keep all other nodes from being ready.
fn unrouted_control_plane(
    trust: &ClusterTrust,
    unrouted: &BTreeMap<String, String>,
) -> Option<String> {
    trust.control_plane().find_map(|(_, peer)| {
        Some(format!("a route to the pods of {}: {}", peer.name, unrouted.get(peer.name.as_str())?))
    })
}
