//! `cluster create`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use muster_config::SecretText;
use muster_pki::encryption_key::EncryptionKey;
use muster_types::text::counted;
use muster_types::{DEFAULT_PORT, NodeName, Role};
use serde::Serialize;
use tokio::time::Instant;

use super::error::LocalError;
use super::find::{self, default_directory};
use super::run::{healthy_timeout, run_until_healthy};
use crate::cli::context::report_context_switch;
use crate::cli::failure::CommandFailure;
use crate::cli::init::{InitError, NewCluster};
use crate::cli::parse;
use crate::context::ContextStore;
use crate::files::{self, FileError};
use crate::local::{
    AddressBlock, ClusterRecord, LocalClusterNode, LocalMachinesRecord, NodePrograms, PROGRAMS_DIR,
    find_block,
};
use crate::output::{Printer, Render};

/// Start a cluster of processes on this machine and wait until it is healthy
#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Number of control-plane nodes: 1, 3, 5 or 7
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = parse::founders,
        allow_negative_numbers = true)]
    control_planes: u8,
    /// Number of workers
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = workers,
        allow_negative_numbers = true)]
    workers: u8,
    /// Name of the cluster and of its context
    #[arg(long, value_name = "NAME", default_value = "demo", value_parser = parse::cluster_name)]
    name: NodeName,
    /// Directory for all files of the nodes [default: muster/clusters/NAME in the user's state
    /// directory]
    #[arg(long, value_name = "DIR", value_parser = parse::path)]
    dir: Option<PathBuf>,
    /// etcd program to run [default: the one on the PATH]
    #[arg(long, value_name = "PROGRAM", value_parser = parse::path)]
    etcd: Option<PathBuf>,
    /// Run Kubernetes from the programs in this directory, each node in its own namespaces; needs root
    #[arg(long, value_name = "DIR", value_parser = parse::path)]
    kubernetes: Option<PathBuf>,
}

fn workers(text: &str) -> Result<u8, String> {
    let number = parse::number(text, 0..=100, 1)?;
    u8::try_from(number).map_err(|error| error.to_string())
}

impl Create {
    pub(crate) async fn run(
        self,
        store: &ContextStore,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let deadline = Instant::now() + healthy_timeout(timeout, self.kubernetes.is_some());
        let name = self.name.to_string();
        let programs = NodePrograms::find().map_err(LocalError::from)?;
        let (directory, mut record) = self.write(store, &programs)?;
        let has_kubernetes = record.kubernetes.is_some();
        match run_until_healthy(&programs, &directory, &mut record, (store, deadline)).await {
            Err(LocalError::NotHealthy { why, .. }) if has_kubernetes => {
                record.remove(&directory).map_err(LocalError::from)?;
                store.remove(&name)?;
                return Err(LocalError::NotCreated(why).into());
            }
            other => other?,
        };
        // Only now: the next command must not use the context of a cluster that failed to start.
        let previous = match store.set_current(&name) {
            Ok(previous) => previous,
            Err(source) => return Err(LocalError::NotChosen { name, source }.into()),
        };
        report_context_switch(&name, previous.as_deref());
        let ClusterRecord { block, nodes, .. } = record;
        Ok(out.show(&Created { name, directory, block, nodes, has_kubernetes })?)
    }

    /// Writes the configuration, the record and the context. Starts no process.
    fn write(
        self,
        store: &ContextStore,
        programs: &NodePrograms,
    ) -> Result<(PathBuf, ClusterRecord), LocalError> {
        let Self { control_planes, workers, name, dir, etcd, kubernetes } = self;
        let name = name.as_str();
        let directory = match dir {
            Some(dir) => absolute(dir)?,
            None => default_directory(name)?,
        };
        if let Ok(existing) = find::directory(store, name)
            && let Ok(record) = ClusterRecord::read(&existing)
        {
            let (running, stopped) = record.running();
            return Err(LocalError::Exists { name: name.to_owned(), running, stopped });
        }
        if directory.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(LocalError::DirectoryNotEmpty(directory));
        }
        let context = store.unused_directory(name)?;
        let etcd = etcd.map(absolute).transpose()?;
        let machines = kubernetes.map(absolute).transpose()?;
        let machines = machines.map(|programs| LocalMachinesRecord { programs, bridge: None });
        let block = if let Some(machines) = &machines {
            let needed = [Some(programs.musterd()), etcd.as_deref()];
            machines.check_host(&directory, &needed.into_iter().flatten().collect::<Vec<_>>())?;
            // A cluster that is stopped has no route.
            find_block(find::records(store)?.into_iter().map(|record| record.block))?
        } else {
            AddressBlock::find_loopback(control_planes, workers, rand::random)?
        };
        let nodes = plan_nodes(block, control_planes, workers);
        let record = ClusterRecord::new(name, block, nodes, machines);
        let plan = plan_cluster(&record, control_planes, etcd);
        let document = plan.document().map_err(InitError::Config)?;
        if let Some(machines) = &record.kubernetes {
            machines.check_node(programs, &document, block.control_plane(1))?;
        }

        store.pin_current()?;
        let mut all = vec![
            (directory.join("node.yaml"), document),
            (ClusterRecord::path(&directory), record.compose(&directory)?.into()),
        ];
        all.extend(plan.context(&context, &plan.template.static_peers, Some(directory.clone()))?);
        files::create_private_directory(&directory)?;
        files::create_private_directory(&context)?;
        for node in &record.nodes {
            files::create_private_directory(&node.directory(&directory))?;
        }
        let borrowed: Vec<_> =
            all.iter().map(|(path, text)| (path.clone(), text.as_bytes())).collect();
        files::create_all(&borrowed)?;
        Ok((directory, record))
    }
}

fn absolute(path: PathBuf) -> Result<PathBuf, FileError> {
    std::path::absolute(&path).map_err(|e| FileError::Read(path, e))
}

fn plan_cluster(record: &ClusterRecord, control_planes: u8, etcd: Option<PathBuf>) -> NewCluster {
    let mut plan = NewCluster::new(&record.name, control_planes, "admin");
    plan.template.mdns = false;
    plan.template.static_peers = record
        .nodes
        .iter()
        .filter(|node| node.role == Role::ControlPlane)
        .map(|node| format!("{}:{DEFAULT_PORT}", node.address))
        .collect();
    plan.template.etcd_binary = etcd;
    let key = || SecretText::new(EncryptionKey::generate().expose().to_string());
    plan.template.kubernetes = record.kubernetes.as_ref().map(|_| (PROGRAMS_DIR.into(), key()));
    plan
}

fn plan_nodes(block: AddressBlock, control_planes: u8, workers: u8) -> Vec<LocalClusterNode> {
    let member = |name: String, role, address| LocalClusterNode {
        name: name.parse().expect("a prefix and a number are a node name"),
        role,
        address,
        process: None,
    };
    let control = (1..=control_planes)
        .map(|n| member(format!("cp-{n}"), Role::ControlPlane, block.control_plane(n)));
    let workers =
        (1..=workers).map(|n| member(format!("worker-{n}"), Role::Worker, block.worker(n)));
    control.chain(workers).collect()
}

#[derive(Debug, Serialize)]
struct Created {
    name: String,
    directory: PathBuf,
    block: String,
    nodes: Vec<LocalClusterNode>,
    #[serde(skip)]
    has_kubernetes: bool,
}

impl Render for Created {
    fn prose(&self) -> String {
        let Self { name, directory, block, nodes, has_kubernetes } = self;
        let next = if *has_kubernetes { "kubeconfig\n  kubectl get nodes" } else { "etcd status" };
        format!(
            "The cluster {name} is healthy: {} on {block}, everything in {}.\nIts context is \
             the current one.\n\nTry:\n  musterctl members\n  musterctl {next}\n  musterctl \
             cluster destroy {name}",
            counted(nodes.len(), "node"),
            directory.display(),
        )
    }
}
