//! `cluster.yaml`: the nodes and processes of a local cluster.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use futures::future::join_all;
use muster_types::format::{self, NewerFormat, RecordError};
use muster_types::{NodeName, Role};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::addresses::AddressBlock;
use super::bridge::{Bridge, MachineError};
use super::docker::{DockerError, DockerRecord};
use super::machines::{LocalMachinesRecord, STATE_DIR, remove_cgroups};
use super::process::{GRACE_PERIOD, ProcessError, ProcessIdentity, kill_all, processes_with_open};
use super::program::{MusterdNotFound, NodePrograms};
use super::qemu::{QemuRecord, VirtualMachine};
use crate::context::{BACKUP_KEY, RECOVERY_KEY};
use crate::files::{self, FileError};

const FILE: &str = "cluster.yaml";

/// Largest record, in bytes.
const MAX: usize = 256 << 10;

/// Error of reading, writing or removing a local cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterRecordError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Program(#[from] MusterdNotFound),
    #[error(transparent)]
    Docker(#[from] DockerError),
    #[error("{} has no valid block of addresses", .0.display())]
    Block(PathBuf),
    #[error("{} is not the record of a local cluster", path.display())]
    Malformed { path: PathBuf, source: Box<serde_saphyr::Error> },
    #[error("{} was {newer}", path.display())]
    Newer { path: PathBuf, newer: NewerFormat },
    #[error("serialize {}", path.display())]
    Compose { path: PathBuf, source: Box<serde_saphyr::ser::Error> },
    #[error(
        "{} holds {found}, which `cluster create` did not put there\n\
         nothing was removed\n\
         try: move {found} elsewhere, then destroy the cluster",
        directory.display()
    )]
    UnknownEntry { directory: PathBuf, found: String },
    #[error(
        "{} is in use by {}, which `cluster create` did not start\n\
         nothing was changed\n\
         try: stop that musterd, then run the command again",
        state.display(),
        processes(pids)
    )]
    InUse { state: PathBuf, pids: Vec<u32> },
    #[error(
        "the cluster has no address left for a {0} node\n\
         try: use one of its machines again, with `musterctl cluster wipe`"
    )]
    Full(Role),
    #[error(
        "cannot {0} a virtual machine: the cluster keeps no copy of its image\n\
         try: a cluster of another --provider, or `musterctl reset` to empty a node of Muster OS"
    )]
    NoImage(&'static str),
    #[error("inspect {}", path.display())]
    Inspect { path: PathBuf, source: std::io::Error },
    #[error("cannot remove {}", path.display())]
    Remove { path: PathBuf, source: std::io::Error },
}

fn processes(pids: &[u32]) -> String {
    match pids {
        [] => "a process".to_owned(),
        pids => {
            format!("process {}", pids.iter().map(u32::to_string).collect::<Vec<_>>().join(", "))
        }
    }
}

/// Format of a record with `kubernetes`: a version without that field would start such nodes on the real machine.
const MACHINES_FORMAT: u32 = 2;

/// Format of a record with `docker`, for the same reason.
const DOCKER_FORMAT: u32 = 3;

/// Newest format that this build reads. A record with `qemu` has it.
const FORMAT: u32 = 4;

/// Record of a local cluster, written by `cluster create`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterRecord {
    #[serde(default = "format::first")]
    pub(crate) format: u32,
    pub(crate) name: String,
    /// Block of the nodes' addresses, `A.B.C.0/24`.
    pub(crate) block: String,
    pub(crate) nodes: Vec<LocalClusterNode>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kubernetes: Option<LocalMachinesRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    docker: Option<DockerRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    qemu: Option<QemuRecord>,
    /// None if `cluster create` adds the cluster to no kubeconfig.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kubeconfig: Option<KubeconfigRecord>,
}

/// What runs the nodes of a local cluster, with its part of the record.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Provider<'a> {
    Process,
    Docker(&'a DockerRecord),
    Qemu(&'a QemuRecord),
}

/// The kubeconfig to which a local cluster is added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KubeconfigRecord {
    pub(crate) file: PathBuf,
    /// The file was there before the cluster.
    pub(crate) existed: bool,
}

/// A node of a local cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LocalClusterNode {
    pub(crate) name: NodeName,
    pub(crate) role: Role,
    pub(crate) address: IpAddr,
    /// None until it is started.
    #[serde(default)]
    pub(crate) process: Option<ProcessIdentity>,
}

impl LocalClusterNode {
    pub(crate) fn directory(&self, cluster: &Path) -> PathBuf {
        cluster.join(self.name.as_str())
    }

    /// Returns true while the recorded process runs.
    pub(crate) fn is_running(&self) -> bool {
        self.process.as_ref().is_some_and(ProcessIdentity::is_alive)
    }

    /// State directory of `musterd`, the disk of its machine, or the files of its virtual machine.
    fn state(&self, cluster: &Path) -> PathBuf {
        self.directory(cluster).join("state")
    }

    /// Returns this node as a virtual machine.
    pub(crate) fn vm(&self, cluster: &Path) -> VirtualMachine {
        let (name, directory) = (self.name.clone(), self.state(cluster));
        VirtualMachine { name, address: self.address, directory }
    }

    /// Starts this node with its output in `log`.
    pub(crate) fn start(
        &self,
        programs: &NodePrograms,
        machines: Option<&LocalMachinesRecord>,
        cluster: &Path,
        log: &File,
    ) -> Result<ProcessIdentity, ProcessError> {
        let state = self.state(cluster);
        let command = |state: &Path| programs.command(state, self.arguments(cluster, state));
        if let Some(machines) = machines {
            let command = command(&Path::new("/").join(STATE_DIR));
            return machines.start(
                (cluster, &state),
                (self.name.as_str(), self.address),
                command,
                log,
            );
        }
        let (program, arguments) = command(&state);
        ProcessIdentity::start(program, &arguments, log)
    }

    /// Command-line arguments for this node's `musterd`.
    fn arguments(&self, cluster: &Path, state: &Path) -> Vec<String> {
        let path = |path: PathBuf| path.display().to_string();
        vec![
            "--config".to_owned(),
            path(cluster.join("node.yaml")),
            "--name".to_owned(),
            self.name.to_string(),
            "--address".to_owned(),
            self.address.to_string(),
            "--state-dir".to_owned(),
            path(state.to_owned()),
        ]
    }
}

impl ClusterRecord {
    pub(crate) fn new(
        name: &str,
        block: AddressBlock,
        nodes: Vec<LocalClusterNode>,
        kubernetes: Option<LocalMachinesRecord>,
    ) -> Self {
        let format = if kubernetes.is_some() { MACHINES_FORMAT } else { format::first() };
        let (name, block) = (name.to_owned(), block.to_string());
        Self { format, name, block, nodes, kubernetes, docker: None, qemu: None, kubeconfig: None }
    }

    /// Returns this cluster with containers as its nodes.
    pub(crate) fn in_docker(self, docker: DockerRecord, kubeconfig: KubeconfigRecord) -> Self {
        Self { format: DOCKER_FORMAT, docker: Some(docker), kubeconfig: Some(kubeconfig), ..self }
    }

    /// Returns this cluster with virtual machines as its nodes.
    pub(crate) fn in_qemu(self, qemu: QemuRecord) -> Self {
        Self { format: FORMAT, qemu: Some(qemu), ..self }
    }

    pub(crate) fn provider(&self) -> Provider<'_> {
        match (&self.docker, &self.qemu) {
            (Some(docker), _) => Provider::Docker(docker),
            (None, Some(qemu)) => Provider::Qemu(qemu),
            (None, None) => Provider::Process,
        }
    }

    /// Returns the file with the output of a node that is no container.
    pub(crate) fn log(&self, directory: &Path, node: &str) -> PathBuf {
        directory.join(node).join(if self.qemu.is_some() { "console.log" } else { "musterd.log" })
    }

    pub(crate) fn has_kubernetes(&self) -> bool {
        self.kubernetes.is_some()
            || self.docker.is_some()
            || self.qemu.as_ref().is_some_and(|qemu| qemu.kubernetes)
    }

    /// Returns the endpoint and the URL of Kubernetes' API of each node whose ports are published.
    pub(crate) fn published(&self) -> Vec<(String, String)> {
        let ports = self.docker.iter().flat_map(|docker| docker.ports.values());
        ports.map(|ports| (ports.endpoint(), ports.server())).collect()
    }

    pub(super) fn address_block(
        &self,
        directory: &Path,
    ) -> Result<AddressBlock, ClusterRecordError> {
        AddressBlock::parse(&self.block)
            .ok_or_else(|| ClusterRecordError::Block(Self::path(directory)))
    }

    pub(crate) fn path(directory: &Path) -> PathBuf {
        directory.join(FILE)
    }

    pub(crate) fn read(directory: &Path) -> Result<Self, ClusterRecordError> {
        let path = Self::path(directory);
        let text = files::read(&path, MAX)?;
        let (header, record) = (|| serde_saphyr::from_str(&text), || serde_saphyr::from_str(&text));
        format::parse(FORMAT, header, record).map_err(|error| match error {
            RecordError::Newer(newer) => ClusterRecordError::Newer { path, newer },
            RecordError::Malformed(error) => {
                ClusterRecordError::Malformed { path, source: Box::new(error) }
            }
        })
    }

    pub(crate) fn compose(&self, directory: &Path) -> Result<String, ClusterRecordError> {
        let path = Self::path(directory);
        serde_saphyr::to_string(self)
            .map_err(|e| ClusterRecordError::Compose { path, source: Box::new(e) })
    }

    pub(crate) fn write(&self, directory: &Path) -> Result<(), ClusterRecordError> {
        let text = self.compose(directory)?;
        Ok(files::replace(&Self::path(directory), text.as_bytes())?)
    }

    /// Returns one more node, named like the others. `taken`: the names of the cluster's members.
    pub(super) fn plan_node(
        &self,
        directory: &Path,
        role: Role,
        taken: &[String],
    ) -> Result<LocalClusterNode, ClusterRecordError> {
        let mut addresses = self.address_block(directory)?.of_role(role).into_iter();
        let address = addresses.find(|free| self.nodes.iter().all(|node| node.address != *free));
        let address = address.ok_or(ClusterRecordError::Full(role))?;
        let names = self.nodes.iter().map(|node| node.name.as_str());
        let prefix = match role {
            _ if names.clone().all(|name| name.starts_with("node-")) => "node",
            Role::ControlPlane => "cp",
            Role::Worker => "worker",
        };
        let used: Vec<_> = names.chain(taken.iter().map(String::as_str)).collect();
        let mut candidates = (1..=used.len() + 1).map(|number| format!("{prefix}-{number}"));
        let name = candidates.find(|name| !used.contains(&name.as_str()));
        let name = name.expect("there are more candidates than used names");
        let name = name.parse().expect("a prefix and a number are a node name");
        Ok(LocalClusterNode { name, role, address, process: None })
    }

    fn processes(&self) -> Vec<ProcessIdentity> {
        self.nodes.iter().filter_map(|node| node.process.clone()).collect()
    }

    fn bridge(&self) -> Option<&Bridge> {
        let of_vms = self.qemu.as_ref().map(|qemu| &qemu.bridge);
        of_vms.or(self.kubernetes.as_ref().map(|machines| &machines.bridge))
    }

    /// Creates the bridge of a cluster that has one, unless nodes run on it. Nodes that have lost theirs are stopped.
    pub(crate) async fn start_network(
        &mut self,
        directory: &Path,
    ) -> Result<(), ClusterRecordError> {
        let Some(bridge) = self.bridge() else { return Ok(()) };
        if bridge.is_alive() && self.has_running_node() {
            return Ok(self.clean_up_after(&self.processes())?);
        }
        self.shut_down(directory, &self.nodes.iter().collect::<Vec<_>>()).await?;
        let block = self.address_block(directory)?;
        let bridge = Bridge::start(block)?;
        if let Some(machines) = &mut self.kubernetes {
            machines.bridge.clone_from(&bridge);
        } else if let Some(qemu) = &mut self.qemu {
            qemu.bridge.clone_from(&bridge);
        }
        // At once, so that `destroy` finds the process even if this program is killed.
        self.write(directory)?;
        if self.kubernetes.is_some() {
            LocalMachinesRecord::write_script(directory)?;
        }
        Ok(bridge.connect(block)?)
    }

    fn has_running_node(&self) -> bool {
        self.nodes.iter().any(LocalClusterNode::is_running)
    }

    /// Shuts these nodes down concurrently, and the network with the last one. Returns how many were still running.
    pub(super) async fn shut_down(
        &self,
        directory: &Path,
        nodes: &[&LocalClusterNode],
    ) -> Result<usize, MachineError> {
        let running = nodes.iter().filter(|node| node.is_running()).count();
        let started = nodes.iter().filter_map(|node| Some((*node, node.process.as_ref()?)));
        if self.qemu.is_some() {
            let vms = started.clone();
            join_all(vms.map(|(node, process)| node.vm(directory).power_off(process))).await;
        }
        self.stop_nodes(started.map(|(_, process)| process.clone()).collect()).await?;
        Ok(running)
    }

    /// Like [`Self::shut_down`], for all nodes. Machines get no time to shut down.
    pub(crate) async fn discard(&self) -> Result<usize, MachineError> {
        let running = self.nodes.iter().filter(|node| node.is_running()).count();
        if self.kubernetes.is_some() {
            self.processes()
                .iter()
                .flat_map(ProcessIdentity::children)
                .for_each(|init| init.kill());
        }
        self.stop_nodes(self.processes()).await.map(|()| running)
    }

    /// Kills all processes of a node, and ends the network with the last node.
    pub(super) async fn cut_power(&self, node: &LocalClusterNode) -> Result<(), MachineError> {
        let Some(process) = &node.process else { return Ok(()) };
        let processes = process.with_descendants();
        // First: the kernel would close the connections of the dead processes, and go on answering for a while.
        if let Some(machines) = &self.kubernetes {
            machines.bridge.unplug(node.address)?;
        }
        kill_all(&processes).await?;
        self.stop_nodes(vec![process.clone()]).await
    }

    /// Removes the state of a node that does not run. Its log stays.
    pub(super) fn erase(
        &self,
        directory: &Path,
        node: &LocalClusterNode,
    ) -> Result<(), ClusterRecordError> {
        check_not_in_use(self.locked_by(node, directory))?;
        remove_tree(node.state(directory))
    }

    /// Ends the processes of these nodes concurrently, and the network with the last one.
    async fn stop_nodes(&self, nodes: Vec<ProcessIdentity>) -> Result<(), MachineError> {
        if self.kubernetes.is_some() {
            // A machine's process ignores SIGTERM. Its child is the machine's init, which ends last.
            let inits: Vec<_> = nodes.iter().flat_map(ProcessIdentity::children).collect();
            stop_all(&inits).await?;
        }
        stop_all(&nodes).await?;
        if let Some(bridge) = self.bridge().filter(|_| !self.has_running_node()) {
            bridge.stop().await?;
        }
        self.clean_up_after(&nodes)
    }

    /// Removes what those of these nodes that have ended leave in the kernel.
    fn clean_up_after(&self, nodes: &[ProcessIdentity]) -> Result<(), MachineError> {
        if self.kubernetes.is_some() { remove_cgroups(nodes) } else { Ok(()) }
    }

    /// Fails if a `musterd` that is not on record runs in the directory of a node.
    pub(crate) fn check_startable(&self, directory: &Path) -> Result<(), ClusterRecordError> {
        let mut stopped = self.nodes.iter().filter(|node| !node.is_running());
        stopped.try_for_each(|node| check_not_in_use(self.locked_by(node, directory)))
    }

    /// Returns the directory that a node's `musterd` locks.
    fn locked_by(&self, node: &LocalClusterNode, directory: &Path) -> PathBuf {
        let state = node.state(directory);
        if self.kubernetes.is_some() { state.join(STATE_DIR) } else { state }
    }

    /// Fails if the directory holds a file that the cluster did not create, or if a `musterd` that
    /// is not on record runs in it.
    pub(crate) fn check_removable(&self, directory: &Path) -> Result<(), ClusterRecordError> {
        let mut ours = vec![directory.join("node.yaml"), Self::path(directory)];
        ours.push(directory.join(BACKUP_KEY));
        ours.extend(self.qemu.as_ref().map(|_| directory.join(RECOVERY_KEY)));
        ours.extend(self.nodes.iter().map(|node| node.directory(directory)));
        ours.extend(self.kubernetes.iter().map(|_| LocalMachinesRecord::script(directory)));
        check_entries(directory, &ours)?;
        for node in &self.nodes {
            let log = self.log(directory, node.name.as_str());
            let ours = [node.state(directory), files::earlier_log(&log), log];
            match check_entries(&node.directory(directory), &ours) {
                Err(ClusterRecordError::Inspect { source, .. })
                    if source.kind() == ErrorKind::NotFound => {}
                other => other?,
            }
            // A recorded process that is alive is the one that holds the lock.
            if !node.is_running() {
                check_not_in_use(self.locked_by(node, directory))?;
            }
        }
        Ok(())
    }

    /// Removes the directory with everything that the cluster created. If it holds anything else,
    /// fails before removing anything.
    pub(crate) fn remove(&self, directory: &Path) -> Result<(), ClusterRecordError> {
        self.check_removable(directory)?;
        for node in &self.nodes {
            remove_tree(node.directory(directory))?;
        }
        files::remove(&LocalMachinesRecord::script(directory))?;
        files::remove(&directory.join("node.yaml"))?;
        files::remove(&directory.join(RECOVERY_KEY))?;
        files::remove(&directory.join(BACKUP_KEY))?;
        files::remove(&Self::path(directory))?;
        fs::remove_dir(directory)
            .map_err(|source| ClusterRecordError::Remove { path: directory.to_owned(), source })
    }
}

/// Removes a directory with all that it holds, if it exists.
fn remove_tree(path: PathBuf) -> Result<(), ClusterRecordError> {
    match fs::remove_dir_all(&path) {
        Err(source) if source.kind() != ErrorKind::NotFound => {
            Err(ClusterRecordError::Remove { path, source })
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Stops processes concurrently.
async fn stop_all(processes: &[ProcessIdentity]) -> Result<(), ProcessError> {
    let stops = join_all(processes.iter().map(|process| process.stop(GRACE_PERIOD))).await;
    stops.into_iter().try_for_each(|outcome| outcome.map(drop))
}

fn inspect_error(path: &Path) -> impl Fn(std::io::Error) -> ClusterRecordError {
    |source| ClusterRecordError::Inspect { path: path.to_owned(), source }
}

/// Fails if the directory holds an entry that is not in `ours`.
fn check_entries(directory: &Path, ours: &[PathBuf]) -> Result<(), ClusterRecordError> {
    for entry in fs::read_dir(directory).map_err(inspect_error(directory))? {
        let path = entry.map_err(inspect_error(directory))?.path();
        if !ours.contains(&path) {
            let found = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            return Err(ClusterRecordError::UnknownEntry {
                directory: directory.to_owned(),
                found,
            });
        }
    }
    Ok(())
}

/// Fails if a running `musterd` has locked the state directory.
fn check_not_in_use(state: PathBuf) -> Result<(), ClusterRecordError> {
    let path = state.join("lock");
    let lock = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(inspect_error(&path))?,
    };
    match flock(&lock, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(()),
        Err(Errno::WOULDBLOCK) => {
            Err(ClusterRecordError::InUse { pids: processes_with_open(&path), state })
        }
        Err(error) => Err(inspect_error(&path)(error.into())),
    }
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> ClusterRecord {
        let node = LocalClusterNode {
            name: "cp-1".parse().unwrap(),
            role: Role::ControlPlane,
            address: "127.64.0.1".parse().unwrap(),
            process: None,
        };
        ClusterRecord::new("demo", AddressBlock::parse("127.64.0.0/24").unwrap(), vec![node], None)
    }

    #[test]
    fn a_record_is_read_as_it_was_written() {
        let mut record = record();
        record.nodes[0].process = Some(ProcessIdentity::sample());
        check_sample("ctl/cluster.yaml", &record);
    }

    #[test]
    fn so_is_one_with_kubernetes() {
        let block = AddressBlock::parse("10.77.3.0/24").unwrap();
        let node = LocalClusterNode { address: block.control_plane(1), ..record().nodes.remove(0) };
        let machines = LocalMachinesRecord {
            programs: "/opt/kubernetes".into(),
            bridge: Bridge(Some(ProcessIdentity::sample())),
        };
        let record = ClusterRecord::new("demo", block, vec![node], Some(machines));
        check_sample("ctl/cluster-with-kubernetes.yaml", &record);
    }

    #[test]
    fn so_is_one_in_docker() {
        let block = AddressBlock::parse("10.77.3.0/24").unwrap();
        let node = LocalClusterNode { address: block.control_plane(1), ..record().nodes.remove(0) };
        let kubeconfig = KubeconfigRecord { file: "/home/me/.kube/config".into(), existed: true };
        let record = ClusterRecord::new("demo", block, vec![node], None);
        let record = record.in_docker(DockerRecord::sample(), kubeconfig);
        check_sample("ctl/cluster-in-docker.yaml", &record);
    }

    #[test]
    fn so_is_one_in_qemu() {
        let block = AddressBlock::parse("10.77.3.0/24").unwrap();
        let node = LocalClusterNode { address: block.control_plane(1), ..record().nodes.remove(0) };
        let bridge = Bridge(Some(ProcessIdentity::sample()));
        let qemu = QemuRecord { kubernetes: true, memory: 2048, bridge };
        let record = ClusterRecord::new("demo", block, vec![node], None).in_qemu(qemu);
        check_sample("ctl/cluster-in-qemu.yaml", &record);
    }

    fn check_sample(name: &str, record: &ClusterRecord) {
        let dir = tempfile::tempdir().unwrap();
        record.write(dir.path()).unwrap();
        let path = ClusterRecord::path(dir.path());
        let sample = muster_compat::check(name, &fs::read(&path).unwrap());
        let text = String::from_utf8(sample).unwrap();
        // JSON is YAML.
        let json: serde_json::Value = serde_saphyr::from_str(&text).unwrap();
        let extended = muster_compat::with_new_fields_json(json.to_string().as_bytes(), &["ports"]);
        fs::write(&path, extended).unwrap();
        assert_eq!(ClusterRecord::read(dir.path()).unwrap(), *record);
        fs::write(&path, text.replace(&format!("format: {}", record.format), "format: 5")).unwrap();
        let error = ClusterRecord::read(dir.path()).unwrap_err();
        assert!(matches!(error, ClusterRecordError::Newer { .. }), "{error}");
    }

    #[test]
    fn an_added_node_gets_a_free_name_and_a_free_address() {
        let add = |record: &mut ClusterRecord, role, taken: &[String]| {
            let node = record.plan_node(Path::new("/c"), role, taken)?;
            record.nodes.push(node.clone());
            Ok::<_, ClusterRecordError>(format!("{} {}", node.name, node.address))
        };
        let mut named = record();
        assert_eq!(add(&mut named, Role::Worker, &[]).unwrap(), "worker-1 127.64.0.101");
        let member = ["worker-2".to_owned()];
        assert_eq!(add(&mut named, Role::Worker, &member).unwrap(), "worker-3 127.64.0.102");
        for number in 2..=7 {
            let expected = format!("cp-{number} 127.64.0.{number}");
            assert_eq!(add(&mut named, Role::ControlPlane, &[]).unwrap(), expected);
        }
        let error = add(&mut named, Role::ControlPlane, &[]).unwrap_err();
        assert!(matches!(error, ClusterRecordError::Full(Role::ControlPlane)), "{error}");

        let mut identical = record();
        identical.nodes[0].name = "node-1".parse().unwrap();
        assert_eq!(add(&mut identical, Role::Worker, &[]).unwrap(), "node-2 127.64.0.101");
    }

    #[test]
    fn what_is_written_is_read_and_removed_whole() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = dir.path().join("demo");
        fs::create_dir_all(cluster.join("cp-1/state")).unwrap();
        fs::write(cluster.join("cp-1/state/x"), "x").unwrap();
        // Regression: a log that was set aside counted as a file of someone else.
        fs::write(cluster.join("cp-1/musterd.log.1"), "x").unwrap();
        fs::write(cluster.join("node.yaml"), "x").unwrap();
        record().write(&cluster).unwrap();
        assert_eq!(ClusterRecord::read(&cluster).unwrap(), record());
        record().remove(&cluster).unwrap();
        assert!(!cluster.exists());
    }

    #[test]
    fn a_file_of_someone_else_stops_the_removal() {
        let dir = tempfile::tempdir().unwrap();
        record().write(dir.path()).unwrap();
        fs::write(dir.path().join("thesis.txt"), "precious").unwrap();
        let error = record().remove(dir.path()).unwrap_err();
        assert!(matches!(error, ClusterRecordError::UnknownEntry { .. }), "{error}");
        assert!(dir.path().join("thesis.txt").exists() && ClusterRecord::path(dir.path()).exists());
    }

    #[test]
    fn so_does_one_next_to_the_state_of_a_node() {
        let dir = tempfile::tempdir().unwrap();
        record().write(dir.path()).unwrap();
        let damaged = dir.path().join("cp-1/state.damaged");
        fs::create_dir_all(&damaged).unwrap();
        let error = record().remove(dir.path()).unwrap_err().to_string();
        assert!(error.contains("cp-1 holds state.damaged"), "{error}");
        assert!(damaged.exists() && ClusterRecord::path(dir.path()).exists());
    }

    #[test]
    fn so_does_a_lock_that_is_held_and_only_then() {
        let dir = tempfile::tempdir().unwrap();
        record().write(dir.path()).unwrap();
        let state = dir.path().join("cp-1/state");
        fs::create_dir_all(&state).unwrap();
        let lock = File::create(state.join("lock")).unwrap();
        flock(&lock, FlockOperation::NonBlockingLockExclusive).unwrap();
        let error = record().remove(dir.path()).unwrap_err().to_string();
        assert!(error.contains("cp-1/state is in use by"), "{error}");
        assert!(state.exists() && ClusterRecord::path(dir.path()).exists());
        drop(lock);
        record().check_removable(dir.path()).unwrap();
    }
}
