//! Keeps the table of this node as the objects have it.

use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_types::Role;
use muster_types::kubernetes::PROXY;
use tokio::sync::watch::{Receiver, Sender};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::connections;
use super::leases::{self, Leases};
use super::objects::{Namespace, NetworkPolicy, Pod};
use super::owners::PolicyInputs;
use super::script::{RenderedTable, closed, render};
use super::table::PolicyTable;
use crate::api::KubernetesApiClient;
use crate::api::nodes::KubernetesNode;
use crate::api::watch::{self, WatchCache};
use crate::host::KubernetesHost;
use crate::spec::{KeyFile, NodeSpec, SpecReceiver};

/// Shortest pause between two renderings. After a slow one it is as long as that.
const PAUSE: Duration = Duration::from_millis(20);

/// Delay before `nft` runs again after an error.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// Problems that a control-plane node reports. A worker reports one: the status of all nodes is one message.
const MAX_PROBLEMS: usize = 10;

/// What a node knows of the policies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PolicyStatus {
    /// Number of policies in the cluster. A worker knows it only if it enforces them.
    pub policies: usize,
    pub is_enabled: bool,
    /// It is to enforce them, and has not read the objects yet.
    pub is_waiting: bool,
    pub problems: Vec<String>,
}

/// Enforces the policies while the spec says so.
#[derive(Debug)]
pub struct PolicyEnforcer {
    specs: SpecReceiver,
    table: PolicyTable,
    conntrack: PathBuf,
    /// The script that stands until the objects are read.
    first: Option<String>,
}

/// The inputs that change.
#[derive(Default)]
struct Sources {
    policies: WatchCache<NetworkPolicy>,
    pods: WatchCache<Pod>,
    namespaces: WatchCache<Namespace>,
    nodes: WatchCache<KubernetesNode>,
    leases: Sender<Option<Leases>>,
}

/// A table, and some of what it follows from.
#[derive(PartialEq)]
struct Version {
    table: RenderedTable,
    policies: usize,
    leases: Leases,
}

impl PolicyEnforcer {
    /// Loads the table of the former process. After a boot it closes every pod, so call it before kubelet starts.
    pub async fn start(host: &KubernetesHost, specs: &SpecReceiver) -> Self {
        let mut this = Self {
            specs: specs.clone(),
            table: PolicyTable::new(host),
            conntrack: host.program("conntrack"),
            first: None,
        };
        if this.is_enabled() {
            let script = PolicyTable::last_script().await.unwrap_or_else(closed);
            this.table.load(&script).await.ok(); // `run` tries again, and reports
            this.first = Some(script);
        }
        this
    }

    /// Runs until it is dropped. The table stays then.
    pub async fn run(
        mut self,
        nodes: WatchCache<KubernetesNode>,
        report: impl Fn(PolicyStatus) + Sync,
    ) {
        let mut specs = self.specs.clone();
        loop {
            let is_enabled = self.is_enabled();
            let sources = Sources { nodes: nodes.clone(), ..Sources::default() };
            let work = async {
                if is_enabled {
                    Box::pin(self.enforce(&sources, &report)).await;
                } else {
                    Box::pin(self.observe(&sources.policies, &report)).await;
                }
            };
            tokio::select! {
                () = work => {}
                Ok(_) = specs.wait_for(|spec| spec.enforces_policies != is_enabled) => {}
            }
            self.first = None;
        }
    }

    fn is_enabled(&self) -> bool {
        self.specs.borrow().enforces_policies
    }

    /// Removes the table. A control-plane node then counts the policies that nothing enforces. Never returns.
    async fn observe(
        &mut self,
        policies: &WatchCache<NetworkPolicy>,
        report: &impl Fn(PolicyStatus),
    ) {
        while let Err(error) = self.table.remove().await {
            report(PolicyStatus { problems: vec![error.to_string()], ..PolicyStatus::default() });
            sleep(RETRY_DELAY).await;
        }
        report(PolicyStatus::default());
        if self.specs.borrow().role == Role::Worker {
            return pending().await;
        }
        let mut changes = policies.subscribe();
        let count = async {
            while changes.changed().await.is_ok() {
                let policies = changes.borrow().iter().flatten().count();
                report(PolicyStatus { policies, ..PolicyStatus::default() });
            }
        };
        tokio::join!(watch::run(client(&self.specs), policies), count);
    }

    /// Never returns.
    async fn enforce(&mut self, sources: &Sources, report: &impl Fn(PolicyStatus)) {
        let (specs, versions) = (self.specs.clone(), Sender::default());
        let (conntrack, loaded) = (self.conntrack.clone(), Sender::default());
        tokio::join!(
            sources.follow(&specs),
            sources.render(&specs, &versions),
            connections::end_with_leases(&conntrack, loaded.subscribe()),
            self.keep_table(versions.subscribe(), &loaded, report)
        );
    }

    async fn keep_table(
        &mut self,
        mut versions: Receiver<Option<Arc<Version>>>,
        loaded: &Sender<Option<Leases>>,
        report: &impl Fn(PolicyStatus),
    ) {
        let mut logged = Vec::new();
        loop {
            let version = versions.borrow_and_update().clone();
            let script = version.as_ref().map(|new| &new.table.script).or(self.first.as_ref());
            let error = match script {
                Some(script) => self.table.load(script).await.err(),
                None => None,
            };
            let mut status =
                PolicyStatus { is_enabled: true, is_waiting: true, ..PolicyStatus::default() };
            if let Some(version) = &version {
                (status.policies, status.is_waiting) = (version.policies, false);
                status.problems = self.problems(version, error.as_ref()).await;
            }
            if status.problems != logged && !status.problems.is_empty() {
                warn!(problems = ?status.problems, "network policies are not enforced as they are written");
            }
            logged.clone_from(&status.problems);
            report(status);
            loaded
                .send_replace(version.filter(|new| new.policies > 0).map(|new| new.leases.clone()));
            tokio::select! {
                Ok(()) = versions.changed() => {}
                () = self.table.damaged() => debug!("the table of network policies may have been changed"),
                () = sleep(RETRY_DELAY), if error.is_some() => {}
            }
        }
    }

    /// Returns the problems of a version. Loads its fallback if its script has failed with `error`.
    async fn problems(&mut self, version: &Version, error: Option<&std::io::Error>) -> Vec<String> {
        let spec = Arc::clone(&self.specs.borrow());
        let (name, mut problems) = (&spec.name, Vec::new());
        if let Some(error) = error {
            problems.push(match self.table.load(&version.table.fallback).await {
                Ok(()) => format!("the isolated pods of {name} are allowed nothing: {error}"),
                Err(_) => format!("{name} cannot enforce policies, which needs nftables: {error}"),
            });
        }
        let mode = spec.flags.get(PROXY).and_then(|flags| flags.get("proxy-mode"));
        if mode.is_some_and(|mode| mode == "ipvs") {
            problems.push(
                "Services bypass policies with `proxy-mode: ipvs`; remove that flag".to_owned(),
            );
        }
        problems.extend(version.table.problems.iter().cloned());
        let limit = if spec.role == Role::Worker { 1 } else { MAX_PROBLEMS };
        problems.truncate(if version.policies == 0 { 0 } else { limit });
        problems
    }
}

impl Sources {
    /// Watches everything even without a policy. Otherwise the pods of the first one would be open until the lists end.
    async fn follow(&self, specs: &SpecReceiver) {
        tokio::join!(
            Box::pin(watch::run(client(specs), &self.policies)),
            Box::pin(watch::run(client(specs), &self.pods)),
            Box::pin(watch::run(client(specs), &self.namespaces)),
            leases::follow(&self.leases)
        );
    }

    /// Renders a version after each change.
    async fn render(&self, specs: &SpecReceiver, versions: &Sender<Option<Arc<Version>>>) {
        let (mut policies, mut pods) = (self.policies.subscribe(), self.pods.subscribe());
        let (mut namespaces, mut nodes) = (self.namespaces.subscribe(), self.nodes.subscribe());
        let mut leases = self.leases.subscribe();
        loop {
            let (start, spec) = (Instant::now(), Arc::clone(&specs.borrow()));
            if let Some(inputs) = self.inputs(&spec) {
                let work = move || {
                    let table = render(&inputs);
                    Version { table, policies: inputs.policies.len(), leases: inputs.leases }
                };
                if let Ok(version) = spawn_blocking(work).await {
                    versions.send_if_modified(|known| known.replace(Arc::new(version)) != *known);
                }
            }
            sleep(PAUSE.max(start.elapsed())).await;
            tokio::select! {
                _ = policies.changed() => {}
                _ = pods.changed() => {}
                _ = namespaces.changed() => {}
                _ = nodes.changed() => {}
                _ = leases.changed() => {}
            }
        }
    }

    /// Returns `None` until all that the policies need has been read.
    fn inputs(&self, spec: &NodeSpec) -> Option<PolicyInputs> {
        let policies = self.policies.borrow().clone()?;
        if policies.is_empty() {
            return Some(PolicyInputs::default());
        }
        let subnets = self.nodes.borrow().as_ref().map(|nodes| {
            nodes.iter().map(|((_, name), node)| (name.clone(), node.pods.clone())).collect()
        })?;
        let services = spec.network.service_subnets().map(|subnet| subnet.host(10));
        let namespaces = self.namespaces.borrow().clone()?;
        let leases = self.leases.borrow().clone()?;
        let pods = self.pods.borrow().clone()?;
        let dns = services.chain([spec.dns_address()]).collect();
        Some(PolicyInputs {
            node: spec.name.to_string(),
            policies,
            pods,
            namespaces,
            subnets,
            leases,
            dns,
        })
    }
}

/// A worker uses the identity of kube-proxy, which `rbac::grant_policy_reads` lets read the objects.
fn client(specs: &SpecReceiver) -> KubernetesApiClient {
    let role = specs.borrow().role;
    let user = if role == Role::Worker { KeyFile::ProxyClient } else { KeyFile::AdminClient };
    KubernetesApiClient::local(specs, user)
}
