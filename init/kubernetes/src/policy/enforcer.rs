//! Keeps the tables of this node as the objects have it.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_types::Role;
use muster_types::error::chain;
use muster_types::kubernetes::PROXY;
use tokio::sync::Notify;
use tokio::sync::watch::{Receiver, Sender};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::connections;
use super::leases::{self, Leases};
use super::objects::{Namespace, NetworkPolicy, Pod};
use super::owners::PolicyInputs;
use super::script::{RenderedTable, closed, render};
use super::table::{BINDINGS, POLICIES, PolicyTable};
use crate::api::KubernetesApiClient;
use crate::api::nodes::KubernetesNode;
use crate::api::watch::{self, WatchCache, WatchHealth};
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
    bindings: PolicyTable,
    conntrack: PathBuf,
    /// The scripts of `table` and `bindings` that stand until the objects are read.
    first: [Option<String>; 2],
}

/// The inputs that change.
#[derive(Default)]
struct Sources {
    policies: WatchCache<NetworkPolicy>,
    pods: WatchCache<Pod>,
    namespaces: WatchCache<Namespace>,
    nodes: WatchCache<KubernetesNode>,
    leases: Sender<Option<Leases>>,
    /// Of the watches of policies, pods and namespaces.
    health: [WatchHealth; 3],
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
            table: PolicyTable::new(host, POLICIES),
            bindings: PolicyTable::new(host, BINDINGS),
            conntrack: host.program("conntrack"),
            first: [None, None],
        };
        if this.is_enabled() {
            let script = this.table.last_script().await.unwrap_or_else(closed);
            this.first = [Some(script), this.bindings.last_script().await];
            this.load(None).await; // `run` tries again, and reports
        }
        this
    }

    /// Runs until it is dropped. The tables stay then. The caller keeps `pods` current while policies are enforced.
    pub async fn run(
        mut self,
        nodes: WatchCache<KubernetesNode>,
        (pods, pod_health): (WatchCache<Pod>, WatchHealth),
        report: impl Fn(PolicyStatus) + Sync,
    ) {
        let mut specs = self.specs.clone();
        loop {
            let is_enabled = self.is_enabled();
            let sources = Sources {
                nodes: nodes.clone(),
                pods: pods.clone(),
                health: [WatchHealth::default(), pod_health.clone(), WatchHealth::default()],
                ..Sources::default()
            };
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
            self.first = [None, None];
        }
    }

    fn is_enabled(&self) -> bool {
        self.specs.borrow().enforces_policies
    }

    /// Removes the tables. A control-plane node then counts the policies that nothing enforces. Never returns.
    async fn observe(
        &mut self,
        policies: &WatchCache<NetworkPolicy>,
        report: &impl Fn(PolicyStatus),
    ) {
        while let Err(error) = self.table.remove().await.and(self.bindings.remove().await) {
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
        let (conntrack, loaded, repaired) =
            (self.conntrack.clone(), Sender::default(), Notify::new());
        tokio::join!(
            sources.follow(&specs),
            sources.render(&specs, &versions),
            connections::end_with_leases(&conntrack, loaded.subscribe()),
            sources.end_gaps(&specs, &conntrack, &repaired),
            self.keep_tables(sources, versions.subscribe(), &loaded, &repaired, report)
        );
    }

    /// Loads the scripts of a version, or the first ones. Returns the errors of the policies and of the bindings.
    async fn load(&mut self, version: Option<&Version>) -> [Option<std::io::Error>; 2] {
        let [script, bindings] = match version {
            Some(Version { table, .. }) => [Some(&table.script), Some(&table.bindings)],
            None => self.first.each_ref().map(Option::as_ref),
        };
        let mut errors = [None, None];
        match bindings {
            // A kernel without tables for bridges would also refuse the deletion of one.
            Some(script) if *script == BINDINGS.removal() => {
                errors[1] = self.bindings.remove().await.err();
            }
            Some(script) => errors[1] = self.bindings.load(script).await.err(),
            None => {}
        }
        if let Some(script) = script {
            errors[0] = self.table.load(script).await.err();
        }
        errors
    }

    async fn keep_tables(
        &mut self,
        sources: &Sources,
        mut versions: Receiver<Option<Arc<Version>>>,
        loaded: &Sender<Option<Leases>>,
        repaired: &Notify,
        report: &impl Fn(PolicyStatus),
    ) {
        let mut logged = Vec::new();
        loop {
            let version = versions.borrow_and_update().clone();
            let errors = self.load(version.as_deref()).await;
            let failures = sources.health.each_ref().map(WatchHealth::failure);
            let mut status =
                PolicyStatus { is_enabled: true, is_waiting: true, ..PolicyStatus::default() };
            status.problems.extend(self.stale_objects(&failures));
            if let Some(version) = &version {
                (status.policies, status.is_waiting) = (version.policies, false);
                status.problems.extend(self.problems(version, &errors).await);
                if std::mem::take(&mut self.table.was_repaired) {
                    repaired.notify_one();
                }
            }
            let is_worker = self.specs.borrow().role == Role::Worker;
            status.problems.truncate(if is_worker { 1 } else { MAX_PROBLEMS });
            if status.problems != logged && !status.problems.is_empty() {
                warn!(problems = ?status.problems, "network policies are not enforced as they are written");
            }
            logged.clone_from(&status.problems);
            report(status);
            loaded
                .send_replace(version.filter(|new| new.policies > 0).map(|new| new.leases.clone()));
            let watches = sources.health.iter().zip(&failures);
            let watches =
                watches.map(|(health, known)| Box::pin(health.changed_from(known.as_deref())));
            tokio::select! {
                Ok(()) = versions.changed() => {}
                () = self.table.damaged() => debug!("the table of network policies may have been changed"),
                () = self.bindings.damaged() => debug!("the table of the bridge's ports may have been changed"),
                _ = futures::future::select_all(watches) => {}
                () = sleep(RETRY_DELAY), if errors.iter().any(Option::is_some) => {}
            }
        }
    }

    /// Returns the problem of a watch that keeps failing. It counts without policies too: the first one would be missed.
    fn stale_objects(&self, failures: &[Option<String>; 3]) -> Option<String> {
        let mut named = ["NetworkPolicies", "Pods", "Namespaces"].into_iter().zip(failures);
        let (kind, why) = named.find_map(|(kind, why)| Some((kind, why.as_ref()?)))?;
        let name = &self.specs.borrow().name;
        Some(format!("{name} cannot watch {kind}, so its rules no longer follow changes: {why}"))
    }

    /// Returns the problems of a version. Loads its fallback if its script has failed.
    async fn problems(
        &mut self,
        version: &Version,
        [error, unbound]: &[Option<std::io::Error>; 2],
    ) -> Vec<String> {
        let spec = Arc::clone(&self.specs.borrow());
        let (name, mut problems) = (&spec.name, Vec::new());
        if let Some(error) = error {
            problems.push(match self.table.load(&version.table.fallback).await {
                Ok(()) => format!("the isolated pods of {name} are allowed nothing: {error}"),
                Err(_) => format!("{name} cannot enforce policies, which needs nftables: {error}"),
            });
        }
        if let Some(error) = unbound {
            problems.push(format!("the pods of {name} can forge addresses: {error}"));
        }
        let mode = spec.flags.get(PROXY).and_then(|flags| flags.get("proxy-mode"));
        if mode.is_some_and(|mode| mode == "ipvs") {
            problems.push(
                "Services bypass policies with `proxy-mode: ipvs`; remove that flag".to_owned(),
            );
        }
        problems.extend(version.table.problems.iter().cloned());
        problems.retain(|_| version.policies > 0);
        problems
    }
}

impl Sources {
    /// Watches everything even without a policy. Otherwise the pods of the first one would be open until the lists end.
    async fn follow(&self, specs: &SpecReceiver) {
        let [policies, _, namespaces] = &self.health;
        tokio::join!(
            Box::pin(watch::run_with_health(client(specs), &self.policies, policies)),
            Box::pin(watch::run_with_health(client(specs), &self.namespaces, namespaces)),
            leases::follow(&self.leases)
        );
    }

    /// Ends the forbidden connections after each repair of the table. Never returns.
    async fn end_gaps(&self, specs: &SpecReceiver, conntrack: &Path, repaired: &Notify) {
        loop {
            repaired.notified().await;
            let spec = Arc::clone(&specs.borrow());
            let Some(inputs) = self.inputs(&spec) else { continue };
            match connections::end_forbidden(conntrack, inputs).await {
                Ok(ended) => info!(ended, "table of network policies repaired"),
                Err(error) => warn!(
                    error = chain(&error),
                    "cannot end the connections that began without the table of network policies"
                ),
            }
        }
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

/// Returns the client for the objects. A worker uses the identity of kube-proxy, which `rbac::grant_policy_reads` lets
/// read them.
pub fn client(specs: &SpecReceiver) -> KubernetesApiClient {
    let role = specs.borrow().role;
    let user = if role == Role::Worker { KeyFile::ProxyClient } else { KeyFile::AdminClient };
    KubernetesApiClient::local(specs, user)
}
