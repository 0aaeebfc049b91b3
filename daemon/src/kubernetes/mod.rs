//! Kubernetes on this node: waits until the machine and the cluster are ready for it, then runs its units and
//! controllers. No problem of Kubernetes stops `musterd`: it is reported, and tried again.

mod api_server_restart;
pub(crate) mod chart_inputs;
mod charts;
mod corrupt_etcd;
mod disk_gate;
pub(crate) mod dns_loops;
pub(crate) mod failover;
pub(crate) mod floating;
mod follower_report;
mod former_nodes;
mod former_server;
mod images;
mod kubelet_restart;
pub mod manifest_files;
mod manifests;
mod metadata_filter;
mod network;
mod network_policy;
mod nodes;
mod own_restart;
mod pod_network;
pub(crate) mod policy_pods;
mod registration;
mod revoked;
mod saved_spec;
mod secondary_address;
pub(crate) mod shutdown;
mod source;
mod token_refresh;
mod unit;
pub mod warm_up;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use muster_boot::keeper;
use muster_config::KubernetesConfig;
use muster_gossip::LivenessView;
use muster_kubernetes::api::nodes::KubernetesNode;
use muster_kubernetes::api::watch::WatchCache;
use muster_kubernetes::api::{self, KubernetesApiClient};
use muster_kubernetes::balancer::ApiServerBalancer;
use muster_kubernetes::helm::Helm;
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::registry_logins::RegistryLogins;
use muster_kubernetes::runtime::ContainerRuntime;
use muster_kubernetes::spec::{KeyFile, KubernetesKeyFiles, NodeSpec, SpecReceiver};
use muster_kubernetes::units::{self, StartDependency, SupervisedUnit, UnitDefinition};
use muster_kubernetes::{last_network, preflight, removal};
use muster_types::error::chain;
use muster_types::kubernetes::{API_SERVER, ClusterNetwork, KUBELET, PROXY, UNITS};
use muster_types::pod_network::PodNetworkSettings;
use muster_types::{ClusterId, NodeId, NodeName, Role};
use muster_units::units::ProgramVersion;
use muster_units::units::UnitName;
use muster_units::units::etcd::dir::EtcdDir;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use self::charts::{ChartController, ChartInstaller};
use self::failover::baseline::Baseline;
use self::failover::fences::FenceController;
use self::failover::{Failover, FailoverController, mass_failure};
use self::floating::FloatingAddressController;
use self::follower_report::FollowerReport;
use self::images::ImageImporter;
use self::manifests::ManifestController;
use self::pod_network::PodNetworkController;
use self::saved_spec::SavedSpec;
use self::source::SpecSource;
use self::unit::UnitController;
use crate::config::agreed::ConfigReceiver;
use crate::config::unit_turn::UnitTurn;
use crate::controller::Runtime;
use crate::disruption::kubernetes::select_programs;
use crate::disruption::participant::Participant;
use crate::machine::state_dir::StateDir;
use crate::pki::kubernetes_keys::NodeKeys;
use crate::process::left_units;
use crate::process::tasks::CriticalTasks;
use crate::raft::RaftGroup;
use crate::status::LocalNode;
use crate::status::unit_orders::UnitOrders;
use crate::status::{BuiltinKubernetesService, NodeLifecycleStage, StatusWriter};

/// Delay before the second attempt to start. It grows by half each time, up to the second value.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// Interval at which the spec is computed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(1);

/// Inputs and outputs of the controller.
#[derive(Debug)]
pub struct KubernetesController {
    pub me: NodeId,
    pub cluster: ClusterId,
    /// The cluster was founded to replace a lost one, so this machine may take over a Node.
    pub is_rebuilt: bool,
    /// This worker was a control-plane node, so kubeconfigs may name it.
    pub is_demoted: bool,
    pub file: KubernetesConfig,
    /// Directory of images and logs.
    pub state_dir: PathBuf,
    /// Version of this node's etcd at its start; `None` on a worker.
    pub etcd_version: Option<ProgramVersion>,
    pub config: ConfigReceiver,
    pub liveness: watch::Receiver<LivenessView>,
    pub node: Arc<LocalNode>,
    pub participant: Arc<Participant>,
    pub status: StatusWriter,
}

/// The inputs that units and controllers share.
struct Shared {
    host: KubernetesHost,
    specs: SpecReceiver,
    keys: watch::Receiver<Option<NodeKeys>>,
    balancer: ApiServerBalancer,
    nodes: WatchCache<KubernetesNode>,
    /// Its Node may be ready from before, and the built-in pod network is not configured in this boot.
    awaits_network: bool,
}

/// Handles of the running API endpoint and DNS.
struct PodServices {
    specs: watch::Sender<Arc<NodeSpec>>,
    balancer: ApiServerBalancer,
}

impl KubernetesController {
    /// Runs until `stop`. Returns when the units have ended. Pods keep running, unless the node was removed.
    pub async fn run(self, stop: CancellationToken) {
        let node = Arc::clone(&self.node);
        let (file, config) = (self.file.clone(), self.config.clone());
        let (ids, node_dir) = ((self.me, self.cluster), &self.node.paths.state_dir);
        let mut source = SpecSource::new(ids, node, file, config, node_dir);
        // The controllers end when they are dropped: the endpoint and DNS serve while the units stop.
        let (mut supervisors, mut controllers) =
            (CriticalTasks::default(), CriticalTasks::default());
        let waiting = Box::pin(self.wait_until_prepared(&mut source, &mut controllers));
        let prepared = stop.run_until_cancelled(waiting).await;
        let Some((host, PodServices { specs: sender, balancer })) = prepared else {
            // A removed node gets no certificates, but the pods of an earlier process may still run.
            if let Some(spec) = self.spec_without_keys(&source) {
                self.clean_up_if_removed(&self.inspect_host(), &spec).await;
            }
            return;
        };
        let (specs, keys) = (sender.subscribe(), source.keys.subscribe());
        let had_bridge = last_network::read(&self.state_dir)
            .map_or(self.is_rebuilt && specs.borrow().network.has_bridge, |last| last.has_bridge);
        let awaits_network = had_bridge && !muster_kubernetes::network::is_configured();
        let nodes = WatchCache::default();
        let shared = Shared { host, specs, keys, balancer, nodes, awaits_network };
        self.record_network(&shared.specs).await;
        let follow = follow_spec(source, sender, self.status.clone(), self.node.orders.clone());
        controllers.spawn("kubernetes-spec", follow);
        self.start_controllers(&shared, &mut controllers);
        let (Shared { host, specs, nodes, .. }, status) = (&shared, self.status.clone());
        metadata_filter::start(host, specs, status.clone(), &mut controllers).await;
        let node = Arc::clone(&self.node);
        network_policy::start(host, specs, nodes, node, status, &mut controllers).await;
        self.release_other_units(&shared).await;
        self.start_units(&shared, &mut supervisors, &mut controllers, &stop);
        let runtime = self.start_runtime(&shared.host, &mut controllers);
        self.status.set_kubernetes_specs(shared.specs.clone());
        self.status.set_kubernetes_waiting(BuiltinKubernetesService::Start, None);
        match stop.run_until_cancelled(controllers.next_exit()).await.flatten() {
            Some((name, panicked)) if !stop.is_cancelled() => {
                error!(name, panicked, "task exited");
                keeper::leave_units();
            }
            _ => supervisors.drain().await,
        }
        if keeper::get().is_some() {
            shared.balancer.pause().await;
        }
        drop(controllers);
        if runtime.is_own
            && let Err(error) = runtime.debug.kill_all().await
        {
            error!(error = chain(&error), "a debug container keeps running until the next start");
        }
        let spec = Arc::clone(&shared.specs.borrow());
        self.clean_up_if_removed(&shared.host, &spec).await;
    }

    async fn clean_up_if_removed(&self, host: &KubernetesHost, spec: &NodeSpec) {
        if self.status.reader().get(|node| node.stage == NodeLifecycleStage::Removed) {
            if let Err(error) = spawn_blocking(left_units::stop_unclaimed).await {
                warn!(error = chain(&error), "a kubelet may start the pods again");
            }
            let saved = SavedSpec::in_directory(&self.node.paths.state_dir);
            if let Ok(Err(error)) = spawn_blocking(move || saved.delete()).await {
                warn!(error = chain(&error), "cannot delete kubelet's saved certificates");
            }
            // They have secrets.
            for unit in UNITS {
                self.node.kept_settings.release(unit.name).await;
            }
            for error in removal::clean_up(host, spec).await {
                error!(error = chain(&error), "Kubernetes is not cleaned up; reboot this machine");
            }
        }
    }

    fn inspect_host(&self) -> KubernetesHost {
        KubernetesHost::inspect(&self.file.binaries, &self.state_dir)
            .with_cri_socket(self.file.cri_socket.clone())
            .with_etcd_version(self.etcd_version)
            .with_labels(muster_os::platform::labels())
            .with_provider_id(muster_os::platform::provider_id())
    }

    /// Starts the API endpoint and DNS in `tasks`. A node that has run Kubernetes does so first: its pods may still run.
    async fn wait_until_prepared(
        &self,
        source: &mut SpecSource,
        tasks: &mut CriticalTasks,
    ) -> (KubernetesHost, PodServices) {
        // `prepare` reports a port that is in use.
        let mut early =
            self.spec_without_keys(source).and_then(|spec| self.serve_pods(spec, tasks).ok());
        let mut delay = FIRST_RETRY_DELAY;
        // It shortens one delay only: an attempt may change the state itself.
        let mut inputs = source.first_inputs().fuse();
        loop {
            let checked = self.prepare(source, early.is_some()).await;
            let outcome = checked.and_then(|(host, spec)| match early.take() {
                Some(services) => {
                    services.specs.send_replace(Arc::new(spec));
                    Ok((host, services))
                }
                None => self.serve_pods(spec, tasks).map(|services| (host, services)),
            });
            match outcome {
                Ok(prepared) => return prepared,
                Err(why) => self.status.set_kubernetes_waiting(
                    BuiltinKubernetesService::Start,
                    Some(&format!("Kubernetes to start: {why}")),
                ),
            }
            tokio::select! {
                () = sleep(delay) => {}
                () = &mut inputs => {}
            }
            delay = (delay + delay / 2).min(RETRY_DELAY);
        }
    }

    /// Returns `None` on a node that has not run Kubernetes.
    fn spec_without_keys(&self, source: &SpecSource) -> Option<NodeSpec> {
        let address = self.status.reader().get(|node| node.local_address);
        let (node, network) = (&self.node, last_network::read(&self.state_dir)?);
        let address = address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let spec = spec_without_keys(node.name.clone(), node.role, address, network);
        Some(NodeSpec { cluster: source.required_cluster(), ..spec })
    }

    async fn record_network(&self, specs: &SpecReceiver) {
        let (dir, spec) = (self.state_dir.clone(), Arc::clone(&specs.borrow()));
        let written = spawn_blocking(move || last_network::write(&dir, &spec.network)).await;
        if let Ok(Err(error)) = written {
            warn!(error = chain(&error), "cannot record the networks of Kubernetes");
        }
    }

    /// Starts the API endpoint and DNS. Neither needs keys.
    fn serve_pods(&self, spec: NodeSpec, tasks: &mut CriticalTasks) -> Result<PodServices, String> {
        let listener = ApiServerBalancer::listen().map_err(|error| error.to_string())?;
        let has_dns = spec.network.has_dns;
        let (sender, specs) = watch::channel(Arc::new(spec));
        let (balancer, trust) = (ApiServerBalancer::new(&specs), self.node.trust.clone());
        self.status.set_balancer(balancer.clone());
        tasks.spawn("api-endpoint", balancer.clone().serve(listener));
        let follow = network::follow_api_servers(balancer.clone(), trust, self.liveness.clone());
        tasks.spawn("api-servers", follow);
        if has_dns {
            let (dir, status) = (self.state_dir.clone(), self.status.clone());
            tasks.spawn("dns", network::serve_dns(specs, self.cluster, dir, status));
        }
        Ok(PodServices { specs: sender, balancer })
    }

    async fn prepare(
        &self,
        source: &mut SpecSource,
        is_listening: bool,
    ) -> Result<(KubernetesHost, NodeSpec), String> {
        let (host, role) = (self.inspect_host(), self.node.role);
        select_programs(Arc::clone(&self.node.paths), &host)
            .await
            .map_err(|error| chain(&*error))?;
        // The machine is checked while the cluster is not ready, too: its administrator learns of everything at once.
        let spec = source.first().await;
        let (network, address) = match &spec {
            Ok(spec) => (&spec.network, Some(spec.address)),
            Err(_) => (&self.file.network, self.status.reader().get(|node| node.local_address)),
        };
        let mut problems = match address {
            Some(address) => preflight::problems(&host, role, network, address).await,
            None => Vec::new(),
        };
        problems.extend(if is_listening {
            preflight::unit_port_problems(role, network)
        } else {
            preflight::port_problems(role, network)
        });
        if let Some(address) = address.filter(|_| !problems.is_empty()) {
            problems.extend(preflight::lesser_problems(&host, network, address).await);
            if !is_listening {
                problems.extend(muster_kubernetes::dns::port_problem(network));
            }
        }
        if let Some(why) = spec.as_ref().err().filter(|why| !problems.contains(why)) {
            problems.insert(0, why.clone());
        }
        if !problems.is_empty() {
            return Err(problems.join("; "));
        }
        Ok((host, spec?))
    }

    /// Publishes the runtime. For Muster's own containerd, starts the care of its images and debug containers.
    fn start_runtime(
        &self,
        host: &KubernetesHost,
        tasks: &mut CriticalTasks,
    ) -> Arc<ContainerRuntime> {
        let runtime = Arc::new(ContainerRuntime::new(host));
        self.status.set_container_runtime(Arc::clone(&runtime));
        if !runtime.is_own {
            return runtime;
        }
        if muster_os::paths::is_muster_os()
            && let Err(error) = muster_kubernetes::runtime::link_usual_paths(host)
        {
            warn!(error = chain(&error), "add-ons will not find containerd at its usual paths");
        }
        let cleaned = Arc::clone(&runtime);
        tasks.spawn("runtime", async move { cleaned.clean_up().await });
        let importer = ImageImporter {
            images: Arc::clone(&runtime.images),
            binaries: self.file.binaries.clone(),
            releases: self.participant.releases.clone(),
            status: self.status.reader(),
        };
        tasks.spawn("images", importer.run());
        runtime
    }

    fn start_controllers(&self, shared: &Shared, tasks: &mut CriticalTasks) {
        let Shared { host, specs, nodes, .. } = shared;
        let (trust, status) = (&self.node.trust, &self.status);
        // A kubelet may read only its own Node.
        let (client, cache) =
            (KubernetesApiClient::local(specs, KeyFile::ProxyClient), nodes.clone());
        tasks.spawn("node-watch", async move { api::watch::run(client, &cache).await });
        muster_kubernetes::network::forget_last_boot();
        let pod_network = PodNetworkController {
            host: host.clone(),
            specs: specs.clone(),
            nodes: nodes.subscribe(),
            trust: trust.clone(),
            status: status.clone(),
            orders: self.node.orders.clone(),
            kept: self.node.kept_settings.clone(),
        };
        tasks.spawn("pod-network", pod_network.run());
        if muster_os::paths::is_muster_os() {
            tasks.spawn("pod-tokens", token_refresh::run(self.node.orders.clone()));
        }
        if self.is_demoted {
            let balancer = shared.balancer.clone();
            let port = former_server::run(balancer, host.clone(), specs.clone(), status.clone());
            tasks.spawn("former-api-server", port);
        }
        if let Some(group) = status.reader().group() {
            self.start_leader_controllers(&group, shared, tasks);
            let client = KubernetesApiClient::local(specs, KeyFile::AdminClient);
            tasks.spawn("nodes", nodes::run(group, client, nodes.clone(), status.clone()));
        }
    }

    fn start_leader_controllers(
        &self,
        group: &RaftGroup,
        shared: &Shared,
        tasks: &mut CriticalTasks,
    ) {
        // The controllers end with `tasks`.
        let runtime = Runtime::new(group.clone(), &self.status.reader(), CancellationToken::new());
        let baseline = Baseline::default();
        let probes = baseline.clone().keep(self.node.trust.clone(), self.liveness.clone());
        tasks.spawn("failover-baseline", probes);
        let failover = Failover {
            own: Arc::clone(&self.node),
            group: group.clone(),
            liveness: self.liveness.clone(),
            nodes: shared.nodes.clone(),
            specs: shared.specs.clone(),
            baseline,
        };
        tasks.spawn("mass-failure", mass_failure::run(failover.clone(), self.status.clone()));
        let fences = failover.clone();
        runtime.spawn_for_leader(tasks, move || FenceController::new(fences.clone()));
        runtime.spawn_for_leader(tasks, move || FailoverController::new(failover.clone()));

        let installer = Arc::new(ChartInstaller {
            name: self.node.name.clone(),
            group: group.clone(),
            helm: Helm { host: shared.host.clone(), specs: shared.specs.clone() },
            uploads: self.participant.releases.store().clone(),
        });
        let status = self.status.clone();
        status.set_helm(installer.helm.clone());
        // These write the same parts of the status. In one task, a follower's last report cannot come after a leader's first.
        tasks.spawn("addons", async move {
            let ChartInstaller { group, helm, uploads, .. } = &*installer;
            let charts = || ChartController::new(Arc::clone(&installer), status.clone());
            let manifests = || {
                let client = KubernetesApiClient::local(&helm.specs, KeyFile::AdminClient);
                ManifestController::new(group.clone(), client, uploads.clone(), status.clone())
            };
            let report = || FollowerReport::new(group.clone(), uploads.clone(), status.clone());
            tokio::join!(
                runtime.while_following(report),
                runtime.while_leading(charts),
                runtime.while_leading(manifests)
            );
        });
    }

    fn own_units(&self, shared: &Shared) -> Vec<&'static UnitDefinition> {
        let definitions = units::of_node(self.node.role, &shared.specs.borrow().network);
        definitions.filter(|unit| shared.host.runs(unit.name.as_str())).collect()
    }

    /// Forgets the settings of units that this node no longer runs. They would hold their files for good.
    async fn release_other_units(&self, shared: &Shared) {
        let own = self.own_units(shared);
        for other in
            UNITS.iter().filter(|row| own.iter().all(|unit| unit.name.as_str() != row.name))
        {
            self.node.kept_settings.release(other.name).await;
        }
    }

    fn start_units(
        &self,
        shared: &Shared,
        supervisors: &mut CriticalTasks,
        controllers: &mut CriticalTasks,
        stop: &CancellationToken,
    ) {
        for definition in self.own_units(shared) {
            let kept = self.node.kept_settings.clone();
            let turn = UnitTurn::new(definition.name, kept, self.status.reader());
            let Shared { host, specs, balancer, .. } = shared;
            let settings = turn.source(specs.clone());
            let (unit, supervisor) =
                SupervisedUnit::new(definition, host, specs, settings, balancer);
            let (name, nodes) = (definition.name, shared.nodes.clone());
            self.node.add_log(name, unit.log.clone());
            let (sender, obstacle) = watch::channel(None);
            if let Some(group) =
                self.status.reader().group().filter(|_| name.as_str() == API_SERVER)
            {
                let etcd = EtcdDir::new(StateDir::etcd_in(&self.node.paths.state_dir));
                controllers.spawn("etcd-alarms", corrupt_etcd::run(group.clone(), etcd, sender));
                let floating = FloatingAddressController {
                    name: self.node.name.clone(),
                    group,
                    host: shared.host.clone(),
                    config: self.config.clone(),
                    server: unit.status(),
                    status: self.status.clone(),
                };
                // A stop waits for its handover.
                supervisors.spawn("floating-addresses", floating.run(stop.clone()));
            } else if disk_gate::holds(name.as_str()) && supervisor.inherited().is_none() {
                let node = (self.node.name.clone(), self.node.role);
                let gate = disk_gate::run(name.as_str(), node, self.config.clone(), sender);
                controllers.spawn("disk-gate", gate);
            }
            let controller = UnitController {
                node: self.node.name.clone(),
                definition,
                obstacle,
                after: match definition.after {
                    StartDependency::Unit(other) if !shared.host.runs(other.as_str()) => {
                        StartDependency::Nothing
                    }
                    after => after,
                },
                awaits_network: shared.awaits_network && name.as_str() == KUBELET,
                balancer: shared.balancer.clone(),
                keys: shared.keys.clone(),
                orders: self.node.orders.watch(name),
                turn,
                writer: self.status.register_unit(name),
                status: self.status.clone(),
            };
            match unit.lease_handover(self.me, &supervisor) {
                Some(lease) => {
                    supervisors.spawn(name.as_str(), lease.supervise(supervisor, stop.clone()));
                }
                None => supervisors.spawn(name.as_str(), supervisor.run(stop.clone())),
            }
            let (participant, status) = (Arc::clone(&self.participant), self.status.clone());
            controllers.spawn(name.as_str(), async move {
                tokio::select! {
                    _ = controller.run(&unit) => {}
                    () = unit.monitor(&nodes) => {}
                    () = Box::pin(kubelet_restart::run(&unit, &participant)), if name.as_str() == KUBELET => {}
                    () = Box::pin(registration::run(&unit, &nodes, &participant.node)), if name.as_str() == KUBELET => {}
                    () = Box::pin(api_server_restart::run(&unit, &status)), if name.as_str() == API_SERVER => {}
                }
            });
        }
    }
}

/// Returns a spec for what needs neither keys nor the cluster's configuration.
fn spec_without_keys(
    name: NodeName,
    role: Role,
    address: IpAddr,
    network: ClusterNetwork,
) -> NodeSpec {
    NodeSpec {
        name,
        role,
        cluster: None,
        address,
        secondary_address: None,
        network,
        dns: None,
        is_tainted: false,
        enforces_policies: false,
        flags: BTreeMap::new(),
        pod_network: PodNetworkSettings::default(),
        documents: muster_types::UnitDocuments::default(),
        revoked: Vec::new(),
        keys: KubernetesKeyFiles::default(),
        registry_logins: RegistryLogins::default(),
    }
}

/// Publishes each new spec. The last one stays while no other can be computed.
async fn follow_spec(
    mut source: SpecSource,
    specs: watch::Sender<Arc<NodeSpec>>,
    status: StatusWriter,
    orders: UnitOrders,
) {
    let mut uses_saved = !source.has_new_keys();
    if uses_saved {
        warn!("no new certificates for Kubernetes yet; starting with the saved ones");
    }
    loop {
        let current = source.current().await;
        let problem =
            current.as_ref().err().map(|why| format!("new certificates for Kubernetes: {why}"));
        status.set_kubernetes_waiting(BuiltinKubernetesService::Certificates, problem.as_deref());
        if let Ok(spec) = current {
            let has_other_authorities =
                specs.borrow().keys.get(KeyFile::Authority) != spec.keys.get(KeyFile::Authority);
            specs.send_if_modified(|known| std::mem::replace(known, Arc::new(spec)) != *known);
            // Only a start reads the authorities, which may have changed while this node was off.
            if std::mem::take(&mut uses_saved) && has_other_authorities {
                for unit in [KUBELET, PROXY] {
                    orders.restart(UnitName::new(unit));
                }
            }
            let spec = Arc::clone(&specs.borrow());
            source.save(&spec).await;
        } else {
            // A revocation must not wait for this node's own certificates.
            let revoked = source.revoked();
            specs.send_if_modified(|known| {
                std::mem::replace(&mut Arc::make_mut(known).revoked, revoked) != known.revoked
            });
        }
        source.wait(if problem.is_some() { RETRY_DELAY } else { RESYNC_INTERVAL }).await;
    }
}
