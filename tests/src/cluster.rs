//! A cluster in the lab: one configuration file, a host per node, and an operator's machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_types::ClusterId;
use serde_json::{Value, json};

use crate::cluster_id_on_disk;
use crate::ctl::{CommandOutput, binary, output_of};
use crate::dns::TestDnsServer;
use crate::lab::{AddressFamilies, Lab, LabHost, LabProcess};
use crate::machines::{MachineLauncher, PROGRAMS};
use crate::version::DaemonVersion;
use crate::wait::until;

/// Timeout for a cluster on a busy and slow two-core machine to become healthy.
pub const HEALTHY: Duration = Duration::from_mins(4);

/// Time for which a request to etcd is repeated: three of `etcdctl`'s timeouts.
const ETCD_ELECTIONS: Duration = Duration::from_secs(15);

/// Repeats a check until it passes, for at most [`HEALTHY`].
pub fn eventually<T>(what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    until(what, HEALTHY, || check().map_err(|error| format!("{error:#}")))
}

/// Discovery source of all nodes. Exactly one is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiscoveryMethod {
    Mdns,
    Dns,
    Static,
    /// None: nodes use remembered peers only.
    Off,
}

/// Size and discovery of a cluster.
#[derive(Debug, Clone)]
pub struct ClusterPlan {
    pub control_planes: u8,
    pub workers: u8,
    pub expect: u8,
    pub discovery: DiscoveryMethod,
    /// Nodes that run [`newer_etcd`] instead of the installed etcd.
    pub newer_etcd: &'static [&'static str],
    /// Every node runs Kubernetes.
    pub has_kubernetes: bool,
    /// The hosts `cp-…` keep `machine.type: auto`. Otherwise they ask for the control plane.
    pub takes_any_role: bool,
    /// Those of the machines, and of pods and services.
    pub families: AddressFamilies,
}

/// Returns the path of the bundled etcd, 3.5.
pub fn newer_etcd() -> Result<PathBuf> {
    let target = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("target");
    let etcd = target.join("etcd-3.5/etcd");
    ensure!(etcd.exists(), "{} is missing: run tests/run.sh", etcd.display());
    Ok(etcd)
}

impl ClusterPlan {
    /// `control_planes` machines that are all founders, found by static addresses.
    pub fn of(control_planes: u8) -> Self {
        Self {
            control_planes,
            workers: 0,
            expect: control_planes,
            discovery: DiscoveryMethod::Static,
            newer_etcd: &[],
            has_kubernetes: false,
            takes_any_role: false,
            families: AddressFamilies::Ipv4,
        }
    }

    #[must_use]
    pub fn newer_etcd(self, nodes: &'static [&'static str]) -> Self {
        Self { newer_etcd: nodes, ..self }
    }

    #[must_use]
    pub fn kubernetes(self) -> Self {
        Self { has_kubernetes: true, ..self }
    }

    #[must_use]
    pub fn workers(self, workers: u8) -> Self {
        Self { workers, ..self }
    }

    #[must_use]
    pub fn expect(self, expect: u8) -> Self {
        Self { expect, ..self }
    }

    #[must_use]
    pub fn discovery(self, discovery: DiscoveryMethod) -> Self {
        Self { discovery, ..self }
    }
}

/// Machine of the cluster.
#[derive(Debug)]
pub struct ClusterNode {
    pub host: LabHost,
    /// Version of `musterd` that the next start runs.
    pub version: DaemonVersion,
    /// `muster-init` starts `musterd`, so that the node can switch releases.
    pub is_under_init: bool,
    /// A program that the next start runs in place of that of `version`.
    pub installed: Option<PathBuf>,
    /// Time between two checks of its files, from the next start on.
    pub scrub_seconds: Option<u32>,
    pub process: Option<LabProcess>,
}

impl ClusterNode {
    fn new(host: LabHost) -> Self {
        Self {
            host,
            version: DaemonVersion::default(),
            is_under_init: false,
            installed: None,
            scrub_seconds: None,
            process: None,
        }
    }
}

/// Machines with one configuration file, and an operator's machine.
#[derive(Debug)]
pub struct LabCluster {
    pub nodes: BTreeMap<String, ClusterNode>,
    /// Operator's machine.
    pub operator: LabHost,
    pub config: PathBuf,
    /// The operator admits each machine that waits for it, before any other command.
    pub admits: bool,
    discovery: DiscoveryMethod,
    name: &'static str,
    dns: Option<TestDnsServer>,
    /// After `nodes`: it is dropped when their processes have ended.
    machines: Option<MachineLauncher>,
}

impl LabCluster {
    /// Makes hosts `cp-1…` and `worker-1…`, and `node.yaml` as `musterctl init` writes it, except
    /// for the discovery section and the roles. Starts nothing.
    pub fn plan(lab: &Lab, plan: &ClusterPlan) -> Result<Self> {
        Self::plan_with(lab, plan, &[])
    }

    /// The same, with further options of `musterctl init`.
    pub fn plan_with(lab: &Lab, plan: &ClusterPlan, options: &[&str]) -> Result<Self> {
        let operator = lab.host("operator")?.with(plan.families)?;
        let mut nodes = BTreeMap::new();
        for number in 1..=plan.control_planes {
            let name = format!("cp-{number}");
            nodes.insert(name.clone(), ClusterNode::new(lab.host(&name)?.with(plan.families)?));
        }
        for number in 1..=plan.workers {
            let name = format!("worker-{number}");
            nodes.insert(name.clone(), ClusterNode::new(lab.host(&name)?.with(plan.families)?));
        }
        let addresses: BTreeMap<String, Ipv4Addr> =
            nodes.iter().map(|(name, node)| (name.clone(), node.host.address())).collect();
        let dns = match plan.discovery {
            DiscoveryMethod::Dns => {
                Some(TestDnsServer::serve(&lab.host("dns")?, "lab.example", &addresses)?)
            }
            DiscoveryMethod::Mdns | DiscoveryMethod::Static | DiscoveryMethod::Off => None,
        };
        let config = operator.dir().join("node.yaml");
        let cluster = Self {
            nodes,
            operator,
            config,
            admits: true,
            discovery: plan.discovery,
            name: "lab",
            dns,
            machines: plan.has_kubernetes.then(MachineLauncher::new).transpose()?,
        };
        cluster.init(plan, options)?;
        Ok(cluster)
    }

    fn init(&self, plan: &ClusterPlan, options: &[&str]) -> Result<()> {
        let out = self.operator.dir().join("init");
        let expect = plan.expect.to_string();
        let out_text = out.display().to_string();
        let mut init = vec!["init", self.name, "--control-planes", &expect, "--out", &out_text];
        if plan.has_kubernetes {
            init.extend(["--kubernetes", PROGRAMS]);
        }
        init.extend(options);
        self.ctl_bare(&init)?.success()?;
        let text = std::fs::read_to_string(out.join("node.yaml"))?;
        let mut document: Value = serde_saphyr::from_str(&text).context("node.yaml of init")?;
        document["machine"]["discovery"] = self.discovery_section();
        if !plan.takes_any_role {
            document["machine"]["type"] = "control-plane".into();
        }
        if plan.families != AddressFamilies::Ipv4 {
            let both = |v4, v6| {
                if plan.families == AddressFamilies::Both { format!("{v4},{v6}") } else { v6 }
            };
            document["cluster"]["network"] = json!({
                "podSubnet": both("10.244.0.0/16", "fd00:244::/56".to_owned()),
                "serviceSubnet": both("10.96.0.0/12", "fd00:96::/112".to_owned()),
            });
        }
        let mut patches =
            vec![json!({"match": {"name": "worker-*"}, "patch": {"machine": {"type": "worker"}}})];
        for name in plan.newer_etcd {
            let machine = json!({"etcd": {"binary": newer_etcd()?}});
            patches.push(json!({"match": {"name": name}, "patch": {"machine": machine}}));
        }
        document["patches"] = patches.into();
        self.write_config(&self.config, &document)
    }

    /// Writes a variant of the configuration. JSON is YAML.
    pub fn write_config(&self, path: &std::path::Path, document: &Value) -> Result<()> {
        std::fs::write(path, serde_json::to_string_pretty(document)?)?;
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        std::fs::set_permissions(path, private)?;
        Ok(())
    }

    /// Returns the configuration as data, to make a variant of it.
    pub fn document(&self) -> Result<Value> {
        Ok(serde_json::from_str(&std::fs::read_to_string(&self.config)?)?)
    }

    fn discovery_section(&self) -> Value {
        match self.discovery {
            DiscoveryMethod::Mdns => json!({"mdns": true}),
            DiscoveryMethod::Off => json!({"mdns": false}),
            DiscoveryMethod::Static => {
                let peers: Vec<_> = self
                    .nodes
                    .iter()
                    .filter(|(name, _)| name.starts_with("cp-"))
                    .map(|(_, node)| SocketAddr::new(node.host.ip(), muster_types::DEFAULT_PORT))
                    .collect();
                json!({"mdns": false, "static": peers})
            }
            DiscoveryMethod::Dns => {
                let server = self.dns.as_ref().map(|dns| dns.address().to_string());
                json!({"mdns": false, "dns": {"domain": "lab.example", "servers": [server]}})
            }
        }
    }

    /// Turns discovery off in the file: a node that starts now has remembered peers only.
    pub fn disable_discovery(&self) -> Result<()> {
        let mut document = self.document()?;
        document["machine"]["discovery"] = json!({"mdns": false});
        self.write_config(&self.config, &document)
    }

    /// Admits the machines whose logs say that they wait for an admin. The caller's next attempt repeats a failure.
    fn admit_waiting(&self) {
        for (name, node) in self.nodes.iter().filter(|_| self.admits) {
            let is_member = node.host.dir().join("state/membership.json").exists();
            let Some(process) = node.process.as_ref().filter(|_| !is_member) else { continue };
            let log = std::fs::read_to_string(process.log()).unwrap_or_default();
            if log.contains("musterctl node admit") {
                self.ctl_bare(&self.with_endpoints(&["node", "admit", name, "--no-wait"])).ok();
            }
        }
    }

    pub fn node(&self, name: &str) -> &ClusterNode {
        self.nodes.get(name).unwrap_or_else(|| panic!("the plan has no {name}"))
    }

    pub fn node_mut(&mut self, name: &str) -> &mut ClusterNode {
        self.nodes.get_mut(name).unwrap_or_else(|| panic!("the plan has no {name}"))
    }

    pub fn names(&self) -> Vec<String> {
        self.nodes.keys().cloned().collect()
    }

    /// Returns the cluster ids on each node's disk, whether it runs or not.
    pub fn cluster_ids_on_disk(&self) -> Result<BTreeMap<String, BTreeSet<ClusterId>>> {
        self.admit_waiting();
        let read = |(name, node): (&String, &ClusterNode)| {
            let found = cluster_id_on_disk::read(&node.host.dir().join("state"));
            Ok((name.clone(), found.with_context(|| format!("the disk of {name}"))?))
        };
        self.nodes.iter().map(read).collect()
    }

    /// Starts `musterd` on one host.
    pub fn start(&mut self, name: &str) -> Result<()> {
        let config = self.config.clone();
        self.start_with(name, &config, &[])
    }

    /// Starts `musterd` with another file and more arguments.
    pub fn start_with(
        &mut self,
        name: &str,
        config: &std::path::Path,
        more: &[&str],
    ) -> Result<()> {
        let node = self.node(name);
        let plain = |program: PathBuf| match &self.machines {
            Some(machines) => machines.command(&node.host, program),
            None => node.host.command(program),
        };
        let on_machine = |program| {
            let boot_id = node.host.dir().join("boot_id");
            if !boot_id.exists() {
                return plain(program);
            }
            let mut command = plain("dash".into());
            command
                .args(["-c", "mount --bind \"$0\" /proc/sys/kernel/random/boot_id && exec \"$@\""])
                .arg(boot_id)
                .arg(program);
            command
        };
        ensure!(node.process.is_none(), "{name} is already running");
        let musterd = node.installed.clone().map_or_else(|| node.version.musterd(), Ok)?;
        let state_dir = node.host.dir().join("state");
        let mut command = if node.is_under_init {
            let mut init = on_machine(binary("muster-init")?);
            init.arg("--state-dir").arg(&state_dir).arg("--").arg(musterd);
            init
        } else {
            on_machine(musterd)
        };
        command.envs(node.scrub_seconds.map(|every| ("MUSTER_SCRUB_SECONDS", every.to_string())));
        command.arg("--config").arg(config).arg("--state-dir").arg(state_dir);
        command.args(more);
        self.node_mut(name).process = Some(node.host.spawn(command, "musterd")?);
        Ok(())
    }

    /// Starts `musterd` on every host.
    pub fn start_all(&mut self) -> Result<()> {
        self.names().iter().try_for_each(|name| self.start(name))
    }

    /// Stops `musterd` on one host, as systemd does.
    pub fn stop(&mut self, name: &str) -> Result<()> {
        let process = self.node_mut(name).process.take();
        let status = process.context("the node is not running")?.stop(HEALTHY)?;
        ensure!(status.success(), "{name} stopped with {status}");
        Ok(())
    }

    /// Kills everything on one machine at once. Unlike a power cut, it loses no write.
    pub fn kill(&mut self, name: &str) -> Result<()> {
        let node = self.node_mut(name);
        let mut process = node.process.take().context("the node is not running")?;
        process.kill()?;
        node.host.kill_all()
    }

    /// Kills a machine, and starts it with another boot id.
    pub fn reboot(&mut self, name: &str) -> Result<()> {
        self.kill(name)?;
        self.boot(name)
    }

    /// Starts a machine that is off, with another boot id.
    pub fn boot(&mut self, name: &str) -> Result<()> {
        std::fs::write(
            self.node(name).host.dir().join("boot_id"),
            std::fs::read("/proc/sys/kernel/random/uuid")?,
        )?;
        self.start(name)
    }

    /// Puts a shell script next to the configuration of all nodes.
    pub fn write_hook(&self, name: &str, script: &str) -> Result<()> {
        let path = self.config.with_file_name(name);
        let directory = path.parent().context("a directory")?;
        std::fs::create_dir_all(directory)?;
        std::fs::write(&path, format!("#!/bin/sh\ncd \"${{0%/*}}\"\n{script}\n"))?;
        for path in [self.operator.dir(), directory, &path] {
            std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        }
        Ok(())
    }

    /// Like [`Self::ctl`], with the words of a line.
    pub fn run(&self, line: &str) -> Result<CommandOutput> {
        self.ctl(&line.split(' ').collect::<Vec<_>>())
    }

    /// Repeats a line of `musterctl` until it prints this text, on either output.
    pub fn until_shown(&self, line: &str, text: &str) -> Result<()> {
        eventually(text, || {
            let output = self.run(line)?;
            ensure!(output.out.contains(text) || output.err.contains(text), "{output:?}");
            Ok(())
        })
    }

    /// Runs `musterctl` on the operator's machine with every control-plane address.
    pub fn ctl(&self, args: &[&str]) -> Result<CommandOutput> {
        self.admit_waiting();
        self.ctl_bare(&self.with_endpoints(args))
    }

    fn with_endpoints(&self, args: &[&str]) -> Vec<String> {
        let nodes = self.nodes.iter().filter(|(name, _)| name.starts_with("cp-"));
        let endpoints =
            nodes.flat_map(|(_, node)| ["--endpoint".to_owned(), node.host.ip().to_string()]);
        args.iter().map(ToString::to_string).chain(endpoints).collect()
    }

    /// Runs `musterctl` with this node as its only endpoint.
    pub fn ctl_at(&self, name: &str, args: &[&str]) -> Result<CommandOutput> {
        self.admit_waiting();
        let endpoint = self.node(name).host.ip().to_string();
        let mut all: Vec<&str> = args.to_vec();
        all.extend(["--endpoint", &endpoint]);
        self.ctl_bare(&all)
    }

    /// Runs `musterctl` with the endpoints of its context.
    pub fn ctl_bare(&self, args: &[impl AsRef<std::ffi::OsStr>]) -> Result<CommandOutput> {
        let mut command = self.operator.client(binary("musterctl")?);
        command.args(args).env("MUSTER_CONFIG", self.operator.dir().join("contexts"));
        command.env("HOME", self.operator.dir());
        output_of(&mut command)
    }

    /// `members -o json`.
    pub fn members(&self) -> Result<Value> {
        self.ctl(&["members", "-o", "json"])?.json()
    }

    /// Waits until `musterctl health` succeeds.
    pub fn until_healthy(&self) -> Result<()> {
        self.until_healthy_within(HEALTHY)
    }

    /// Like [`Self::until_healthy`], with another time limit.
    pub fn until_healthy_within(&self, limit: Duration) -> Result<()> {
        until("`musterctl health` to succeed", limit, || match self.ctl(&["health"]) {
            Ok(output) if output.code == Some(0) => Ok(()),
            Ok(output) => Err(format!("{}{}", output.out, output.err)),
            Err(error) => Err(format!("{error:#}")),
        })
    }

    /// Waits until every node of the plan is a member, and the cluster is healthy. It is healthy before a
    /// worker has joined, too.
    pub fn until_complete(&self) -> Result<()> {
        let has_all =
            |members: &Value| members["members"].as_array().map(Vec::len) == Some(self.nodes.len());
        self.until_members("every node", has_all)?;
        self.until_healthy()
    }

    /// Waits until `members -o json` satisfies `fits`.
    pub fn until_members(&self, what: &str, fits: impl Fn(&Value) -> bool) -> Result<Value> {
        until(what, HEALTHY, || match self.members() {
            Ok(members) if fits(&members) => Ok(members),
            Ok(members) => Err(members.to_string()),
            Err(error) => Err(format!("{error:#}")),
        })
    }

    /// Directory of the operator's context for this cluster.
    pub fn context(&self) -> PathBuf {
        self.operator.dir().join("contexts/contexts").join(self.name)
    }

    /// Returns the directory with an etcd client certificate. The first call creates it.
    pub fn etcd_credentials(&self) -> Result<PathBuf> {
        let out = self.operator.dir().join("etcd-client");
        if !out.exists() {
            let out = out.display().to_string();
            self.ctl(&["etcd", "client-config", "--out", &out])?.success()?;
        }
        Ok(out)
    }

    /// Writes a key of etcd.
    pub fn etcd_put(&self, key: &str, value: &str) -> Result<()> {
        self.etcd_request(&["put", key, value]).map(drop)
    }

    /// Reads a key of etcd.
    pub fn etcd_get(&self, key: &str) -> Result<String> {
        Ok(self.etcd_request(&["get", key, "--print-value-only"])?.trim_end().to_owned())
    }

    /// Repeats a request that an election has interrupted, as every client of etcd must: a member forwards
    /// a request to a dead leader once, and never again. A member that is stopping may send an empty reply.
    /// Any other error is final.
    fn etcd_request(&self, args: &[&str]) -> Result<String> {
        let interruptions =
            ["code = DeadlineExceeded", "code = Unavailable", "missing content-type"];
        let answer = until("etcd to answer", ETCD_ELECTIONS, || match self.etcdctl(args) {
            Ok(output)
                if output.code != Some(0)
                    && interruptions.iter().any(|code| output.err.contains(code)) =>
            {
                Err(output.err)
            }
            answer => Ok(answer),
        });
        answer??.success()
    }

    /// Runs `etcdctl` on the operator's machine with the environment of `etcd client-config`.
    pub fn etcdctl(&self, args: &[&str]) -> Result<CommandOutput> {
        let out = self.etcd_credentials()?;
        let mut command = self.operator.client("sh");
        command
            .args(["-c", "set -a; . \"$0/etcdctl.env\"; exec etcdctl \"$@\""])
            .arg(&out)
            .args(args);
        output_of(&mut command)
    }
}
