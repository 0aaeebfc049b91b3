//! The status of Kubernetes on this node, apart from its units.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use muster_config::ApiAccess;
use muster_kubernetes::balancer::ApiServerBalancer;
use muster_kubernetes::dns::DnsCounters;
use muster_kubernetes::helm::Helm;
use muster_kubernetes::manifests::ALL_MANIFESTS;
use muster_kubernetes::network::NetworkPaths;
use muster_kubernetes::policy::{PodFeed, PolicyStatus};
use muster_kubernetes::registry_logins::RegistryLogins;
use muster_kubernetes::runtime::ContainerRuntime;
use muster_kubernetes::spec::SpecReceiver;
use muster_messages::operator::ChartStatus;
use muster_state::feature_level::POD_CONFINEMENT;
use muster_types::UnitDocuments;
use muster_types::kubernetes::CommandLineFlags;
use muster_types::pod_network::PodNetworkSettings;
use muster_types::{ConfigVersion, NodeId, NodeName, UnixMillis};
use muster_units::units::ProgramVersion;
use muster_units::units::UnitName;
use tracing::{info, warn};

use super::{ALL_CHARTS, PartStatus, StatusReader, StatusWriter};

/// A part of Kubernetes that `musterd` itself runs. An earlier one may be the cause of a later one's problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BuiltinKubernetesService {
    Start,
    Certificates,
    PodNetwork,
    MetadataFilter,
    Dns,
    /// The first list of services. Unlike the parts before, it depends on the units.
    DnsZone,
    /// The first list of policies. It depends on the units too.
    NetworkPolicies,
}

/// The reason why a node is not drained, by the node and the time at which it got the slot. `None` once it is.
pub type DrainBlockers = BTreeMap<(NodeId, UnixMillis), Option<String>>;

/// This node's part in a floating address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FloatingAddressStatus {
    /// Its setting is new, and the link has not been looked at.
    Unchecked,
    Standby,
    Held,
    /// The reason why this node cannot hold it.
    Problem(String),
}

/// Empty on a node without Kubernetes.
#[derive(Debug, Clone, Default)]
pub struct KubernetesStatus {
    /// `None` until the units are started.
    pub specs: Option<SpecReceiver>,
    /// `None` until the units are started.
    pub runtime: Option<Arc<ContainerRuntime>>,
    /// `None` until the API endpoint serves.
    pub balancer: Option<ApiServerBalancer>,
    /// On a demoted node: `musterd` listens on the port of the API server.
    pub holds_api_port: bool,
    /// `None` until DNS for pods serves.
    pub dns: Option<Arc<DnsCounters>>,
    /// `None` without the built-in pod network.
    pub network_policy: Option<PolicyStatus>,
    /// On a control-plane node: the pods for the network policies of workers.
    pub pod_feed: PodFeed,
    /// Its API server needs a restart for the default of Pod Security, once the cluster has that.
    pub lacks_pod_security: bool,
    /// The condition that each part waits for. Reads well after "waits for …".
    pub waiting_for: BTreeMap<BuiltinKubernetesService, String>,
    /// The operator's flags that each unit was started with.
    pub started_flags: BTreeMap<UnitName, CommandLineFlags>,
    /// The same for the documents.
    pub started_documents: BTreeMap<UnitName, UnitDocuments>,
    /// The settings of the pod network that kubelet was started with.
    pub started_pod_network: Option<PodNetworkSettings>,
    /// `None` until the routes are set.
    pub paths: Option<Arc<NetworkPaths>>,
    /// The credentials that containerd was started with; `None` before its first start.
    pub started_logins: Option<RegistryLogins>,
    /// The version that each unit was started with; `None` before its first start.
    pub versions: BTreeMap<UnitName, Option<ProgramVersion>>,
    /// On a control-plane node: the holders of the disruption slot that must be drained.
    pub drains: DrainBlockers,
    /// On a control-plane node: the last listing of the Nodes has succeeded.
    pub has_listed_nodes: bool,
    /// On a control-plane node: the Nodes that are cordoned.
    pub cordoned: BTreeSet<NodeName>,
    /// On a control-plane node: the Nodes that are under pressure, and what each lacks.
    pub shortages: BTreeMap<NodeName, &'static str>,
    /// On a control-plane node: the members that have vanished together with too many others.
    pub mass_failure: BTreeSet<NodeId>,
    /// `None` on a worker, and until the controller of the manifests runs.
    pub manifests: Option<PartStatus>,
    /// The same for the charts.
    pub charts: Option<PartStatus>,
    /// `None` on a worker, and until the units are started.
    pub helm: Option<Helm>,
    /// On the leader: the release of each chart.
    pub releases: Vec<ChartStatus>,
    /// The version of the configuration that `floating` describes; `None` without their controller.
    pub floating_version: Option<ConfigVersion>,
    /// On a control-plane node: the floating addresses for which it does not stand by.
    pub floating: BTreeMap<IpAddr, FloatingAddressStatus>,
    /// The held addresses for which another machine answers too, each with a description.
    pub floating_conflicts: BTreeMap<IpAddr, String>,
}

impl KubernetesStatus {
    pub fn held_addresses(&self) -> Vec<String> {
        let held =
            self.floating.iter().filter(|(_, status)| **status == FloatingAddressStatus::Held);
        held.map(|(address, _)| address.to_string()).collect()
    }

    /// Returns true while this node may still install a chart of this version.
    pub fn awaits_charts(&self, version: ConfigVersion) -> bool {
        self.charts.as_ref().is_none_or(|part| part.version < version || !part.pending.is_empty())
    }

    /// Returns the state of the manifests, of the charts and of the floating addresses in this version of the configuration.
    pub fn config_parts(&self, version: ConfigVersion) -> impl Iterator<Item = PartStatus> + use<> {
        let manifests = self.manifests.clone().map(|part| part.in_version(version, ALL_MANIFESTS));
        let floating = self.floating_version.map(|of| self.floating_part(of));
        manifests
            .into_iter()
            .chain(self.charts.clone().map(|part| part.in_version(version, ALL_CHARTS)))
            .chain(floating.map(|part| part.in_version(version, ApiAccess::FLOATING_PATH)))
    }

    fn floating_part(&self, version: ConfigVersion) -> PartStatus {
        let mut part = PartStatus { version, ..PartStatus::default() };
        for (address, status) in &self.floating {
            let path = format!("{} {address}", ApiAccess::FLOATING_PATH);
            match status {
                FloatingAddressStatus::Unchecked => {
                    part.pending.insert(path, "not checked yet".to_owned())
                }
                FloatingAddressStatus::Problem(why) => part.failed.insert(path, why.clone()),
                FloatingAddressStatus::Held => {
                    let conflict = self.floating_conflicts.get(address);
                    conflict.and_then(|why| part.failed.insert(path, why.clone()))
                }
                FloatingAddressStatus::Standby => None,
            };
        }
        part
    }
}

impl StatusReader {
    /// Returns true once this node knows that the cluster has the feature level that confines pods.
    pub fn confines_pods(&self) -> bool {
        self.get(|node| match &node.group {
            Some(group) => group.state().feature_level() >= POD_CONFINEMENT,
            None => (node.cluster_view.as_ref())
                .is_some_and(|view| view.feature_level >= POD_CONFINEMENT.into()),
        })
    }
}

impl StatusWriter {
    pub fn set_kubernetes_specs(&self, specs: SpecReceiver) {
        self.node.send_modify(|node| node.kubernetes.specs = Some(specs));
    }

    pub fn set_container_runtime(&self, runtime: Arc<ContainerRuntime>) {
        self.node.send_modify(|node| node.kubernetes.runtime = Some(runtime));
    }

    pub fn set_balancer(&self, balancer: ApiServerBalancer) {
        self.node.send_modify(|node| node.kubernetes.balancer = Some(balancer));
    }

    pub fn set_holds_api_port(&self, holds: bool) {
        self.node.send_modify(|node| node.kubernetes.holds_api_port = holds);
    }

    pub fn set_dns_counters(&self, counters: Arc<DnsCounters>) {
        self.node.send_modify(|node| node.kubernetes.dns = Some(counters));
    }

    /// Sets the condition that a part waits for, and logs a new one.
    pub fn set_kubernetes_waiting(&self, part: BuiltinKubernetesService, condition: Option<&str>) {
        let has_changed = self.node.send_if_modified(|node| {
            let all = &mut node.kubernetes.waiting_for;
            let before = all.remove(&part);
            all.extend(condition.map(|condition| (part, condition.to_owned())));
            before.as_deref() != condition
        });
        if let Some(waiting_for) = condition.filter(|_| has_changed) {
            info!(waiting_for, "Kubernetes is not ready");
        }
    }

    pub fn set_started_flags(&self, unit: UnitName, flags: Option<CommandLineFlags>) {
        let Some(flags) = flags else { return };
        self.set(|node| node.kubernetes.started_flags.entry(unit).or_default(), flags);
    }

    pub fn set_started_pod_network(&self, settings: Option<PodNetworkSettings>) {
        self.set(|node| &mut node.kubernetes.started_pod_network, settings);
    }

    pub fn set_network_paths(&self, paths: NetworkPaths) {
        self.set(|node| &mut node.kubernetes.paths, Some(Arc::new(paths)));
    }

    pub fn set_started_documents(&self, unit: UnitName, documents: Option<UnitDocuments>) {
        let Some(documents) = documents else { return };
        self.set(|node| node.kubernetes.started_documents.entry(unit).or_default(), documents);
    }

    pub fn set_started_logins(&self, logins: Option<RegistryLogins>) {
        if logins.is_some() {
            self.set(|node| &mut node.kubernetes.started_logins, logins);
        }
    }

    pub fn set_started_version(&self, unit: UnitName, version: Option<ProgramVersion>) {
        self.set(|node| node.kubernetes.versions.entry(unit).or_default(), version);
    }

    pub fn set_network_policy(&self, status: PolicyStatus) {
        self.set(|node| &mut node.kubernetes.network_policy, Some(status));
    }

    pub fn set_lacks_pod_security(&self, lacks: bool) {
        self.set(|node| &mut node.kubernetes.lacks_pod_security, lacks);
    }

    /// Logs a change.
    pub fn set_floating_address(&self, address: IpAddr, status: FloatingAddressStatus) {
        self.node.send_if_modified(|node| {
            let all = &mut node.kubernetes.floating;
            if *all.get(&address).unwrap_or(&FloatingAddressStatus::Standby) == status {
                return false;
            }
            match &status {
                FloatingAddressStatus::Standby => return all.remove(&address).is_some(),
                FloatingAddressStatus::Unchecked => {}
                FloatingAddressStatus::Held => info!(%address, "holding the floating address"),
                FloatingAddressStatus::Problem(why) => {
                    warn!(%address, why, "cannot hold the floating address");
                }
            }
            all.insert(address, status);
            true
        });
    }

    /// Logs a new conflict.
    pub fn set_floating_conflict(&self, address: IpAddr, conflict: Option<String>) {
        self.node.send_if_modified(|node| {
            let all = &mut node.kubernetes.floating_conflicts;
            let Some(why) = conflict else { return all.remove(&address).is_some() };
            let is_new = all.insert(address, why.clone()).is_none_or(|known| known != why);
            if is_new {
                warn!(%address, why, "another machine has the floating address too");
            }
            is_new
        });
    }

    /// Begins a version of the floating addresses. `changed`: those whose setting is new, with true, or gone.
    pub fn set_floating_version(&self, version: ConfigVersion, changed: &[(IpAddr, bool)]) {
        self.node.send_modify(|node| {
            let all = &mut node.kubernetes.floating;
            for (address, is_wanted) in changed {
                // Only the holder knows when it has given the address up.
                if all.get(address) != Some(&FloatingAddressStatus::Held) {
                    all.remove(address);
                    all.extend(is_wanted.then_some((*address, FloatingAddressStatus::Unchecked)));
                }
            }
            node.kubernetes.floating_version = Some(version);
        });
    }

    pub fn set_drains(&self, drains: DrainBlockers) {
        self.set(|node| &mut node.kubernetes.drains, drains);
    }

    /// Returns true if they have changed.
    pub fn set_manifests(&self, manifests: PartStatus) -> bool {
        self.set(|node| &mut node.kubernetes.manifests, Some(manifests))
    }

    pub fn set_charts(&self, charts: PartStatus) {
        self.set(|node| &mut node.kubernetes.charts, Some(charts));
    }

    pub fn set_helm(&self, helm: Helm) {
        self.node.send_modify(|node| node.kubernetes.helm = Some(helm));
    }

    pub fn set_chart_releases(&self, releases: Vec<ChartStatus>) {
        self.set(|node| &mut node.kubernetes.releases, releases);
    }

    pub fn set_has_listed_nodes(&self, has_listed: bool) {
        self.set(|node| &mut node.kubernetes.has_listed_nodes, has_listed);
    }

    pub fn set_mass_failure(&self, vanished: BTreeSet<NodeId>) {
        self.set(|node| &mut node.kubernetes.mass_failure, vanished);
    }

    pub fn set_unschedulable(
        &self,
        cordoned: BTreeSet<NodeName>,
        shortages: BTreeMap<NodeName, &'static str>,
    ) {
        self.set(|node| &mut node.kubernetes.cordoned, cordoned);
        self.set(|node| &mut node.kubernetes.shortages, shortages);
    }
}
