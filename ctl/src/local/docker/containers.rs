//! Creates, starts, stops and removes the containers of a cluster, with their network and volumes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use muster_types::NodeName;
use zeroize::Zeroizing;

use super::command::DockerCommand;
use super::engine::{DockerEngine, current_endpoint};
use super::error::DockerError;
use super::ports::PublishedPorts;
use super::record::DockerRecord;
use crate::files::{self, FileError};
use crate::local::addresses::AddressBlock;
use crate::local::log::last_line;

/// Seconds for a node to stop, as in musterd.service.
const STOP_SECONDS: &str = "60";

/// Largest `node.yaml`, in bytes.
const MAX_CONFIG: usize = 1 << 20;

/// Options of a new cluster in Docker.
pub(crate) struct DockerOptions<'a> {
    pub(crate) cluster: &'a str,
    pub(crate) image: Option<&'a str>,
    pub(crate) isolated: bool,
    /// Each node, and whether its ports are published.
    pub(crate) nodes: Vec<(&'a NodeName, bool)>,
}

impl DockerRecord {
    /// Checks the names and the image, and chooses the ports. Changes nothing, except that it loads an image's file.
    pub(crate) fn plan(
        engine: &DockerEngine,
        options: &DockerOptions<'_>,
    ) -> Result<Self, DockerError> {
        let mut record = Self {
            id: format!("{:032x}", rand::random::<u128>()),
            endpoint: engine.endpoint.clone(),
            image: String::new(),
            network: format!("muster-{}", options.cluster),
            isolated: options.isolated,
            ports: BTreeMap::new(),
        };
        let list = |arguments| DockerCommand::new("list the names in Docker", arguments).lines();
        if list(&["network", "ls", "--format={{.Name}}"])?.contains(&record.network) {
            return Err(DockerError::NameInUse { kind: "network", name: record.network });
        }
        let containers = list(&["ps", "--all", "--format={{.Names}}"])?;
        let mut free = PublishedPorts::free();
        for (node, is_published) in options.nodes.iter().copied() {
            let name = record.container(node);
            if containers.contains(&name) {
                return Err(DockerError::NameInUse { kind: "container", name });
            }
            if is_published {
                record.ports.insert(node.clone(), free.next().ok_or(DockerError::NoPort)?);
            }
        }
        record.image = engine.node_image(options.image)?;
        Ok(record)
    }

    /// Fails unless `docker` reaches the engine that has this cluster. In another one, it would seem to be gone.
    pub(crate) fn check_engine(&self) -> Result<(), DockerError> {
        let now = current_endpoint()?;
        if now != self.endpoint {
            return Err(DockerError::OtherEngine { own: self.endpoint.clone(), now });
        }
        DockerEngine::connect(now).map(drop)
    }

    pub(crate) fn create_network(&self, block: AddressBlock) -> Result<(), DockerError> {
        let create = DockerCommand::new("create the network", &["network", "create"]);
        create.with(self.network_arguments(block)).uninterrupted().run()
    }

    /// Creates a node's container, with a copy of the file `config`.
    pub(crate) fn create_container(
        &self,
        node: &NodeName,
        address: IpAddr,
        config: &Path,
    ) -> Result<(), DockerError> {
        let archive = config_archive(config)?;
        let create = DockerCommand::new("create a container", &["create"]);
        create.with(self.container_arguments(node, address)).uninterrupted().run()?;
        let target = format!("{}:/etc/muster", self.container(node));
        let copy = DockerCommand::new("copy node.yaml into a container", &["cp", "-", &target]);
        copy.uninterrupted().run_with_input(&archive)
    }

    /// Fails if a container is gone, or if a port of a stopped one is in use.
    pub(crate) fn check_startable(&self, stopped: &[NodeName]) -> Result<(), DockerError> {
        let existing = self.list(&["ps", "--all", "--format={{.Names}}"])?;
        for node in stopped {
            let container = self.container(node);
            if !existing.contains(&container) {
                return Err(DockerError::Gone(container));
            }
            if let Some((port, reason)) = self.ports.get(node).and_then(|ports| ports.taken()) {
                return Err(DockerError::PortInUse { container, port, reason });
            }
        }
        Ok(())
    }

    pub(crate) fn start(&self, node: &NodeName) -> Result<(), DockerError> {
        let container = self.container(node);
        DockerCommand::new("start a container", &["start", &container]).uninterrupted().run()
    }

    /// Names of the containers that run.
    pub(crate) fn running(&self) -> Result<Vec<String>, DockerError> {
        self.list(&["ps", "--format={{.Names}}"])
    }

    /// Stops these nodes concurrently. Returns how many were still running.
    pub(crate) fn stop(&self, nodes: &[NodeName]) -> Result<usize, DockerError> {
        let mut running = self.running()?;
        running.retain(|name| nodes.iter().any(|node| self.container(node) == *name));
        let stop = DockerCommand::new("stop the containers", &["stop", "-t", STOP_SECONDS]);
        run_on(stop, &running).map(|()| running.len())
    }

    /// Kills the container of a running node.
    pub(crate) fn cut_power(&self, node: &NodeName) -> Result<(), DockerError> {
        let container = self.container(node);
        // First: the kernel would close the connections of the dead processes. The next start makes a new link.
        let unplug = ["exec", &container, "ip", "link", "set", "eth0", "down"];
        DockerCommand::new("disconnect the container", &unplug).uninterrupted().run()?;
        DockerCommand::new("kill the container", &["kill", &container]).uninterrupted().run()
    }

    /// Removes the container of a node with its volume, if it exists.
    pub(crate) fn remove_container(&self, node: &NodeName) -> Result<(), DockerError> {
        let mut existing = self.list(&["ps", "--all", "--format={{.Names}}"])?;
        existing.retain(|name| *name == self.container(node));
        let remove = DockerCommand::new("remove the container", &["rm", "--force", "--volumes"]);
        run_on(remove, &existing)
    }

    /// Removes whatever exists of the cluster. Returns how many nodes were still running.
    pub(crate) fn remove(&self) -> Result<usize, DockerError> {
        let running = self.running()?.len();
        let remove = DockerCommand::new("remove the containers", &["rm", "--force", "--volumes"]);
        run_on(remove, &self.list(&["ps", "--all", "--quiet"])?)?;
        // Those of containers that were removed by hand.
        let remove = DockerCommand::new("remove the volumes", &["volume", "rm"]);
        run_on(remove, &self.list(&["volume", "ls", "--quiet"])?)?;
        let networks = self.list(&["network", "ls", "--quiet"])?;
        for network in &networks {
            // The user's own containers stay, but no network can be removed while it has any.
            let filter = format!("--filter=network={network}");
            let arguments = ["ps", "--quiet", &filter];
            for guest in DockerCommand::new("list the containers", &arguments).lines()? {
                let arguments = ["network", "disconnect", network, &guest];
                DockerCommand::new("disconnect a container", &arguments).run()?;
            }
        }
        run_on(DockerCommand::new("remove the network", &["network", "rm"]), &networks)?;
        Ok(running)
    }

    pub(crate) fn last_log_line(&self, node: &NodeName) -> Option<String> {
        let arguments = ["logs", "--tail=5", &self.container(node)];
        last_line(&DockerCommand::new("read a log", &arguments).both_outputs().ok()?)
    }

    /// Runs a command that lists things, for those of this cluster.
    fn list(&self, arguments: &[&str]) -> Result<Vec<String>, DockerError> {
        let list = DockerCommand::new("list what the cluster has in Docker", arguments);
        list.with([format!("--filter=label={}", self.label())]).uninterrupted().lines()
    }
}

fn run_on(command: DockerCommand, names: &[String]) -> Result<(), DockerError> {
    if names.is_empty() { Ok(()) } else { command.with(names).uninterrupted().run() }
}

/// Returns a tar archive with this file as root's private `node.yaml`.
fn config_archive(path: &Path) -> Result<Zeroizing<Vec<u8>>, FileError> {
    let text = files::read(path, MAX_CONFIG)?;
    let mut header = tar::Header::new_ustar();
    header.set_size(text.len() as u64);
    header.set_mode(0o600);
    // With room for the header and the padding: a reallocation would leave a copy of the token in memory.
    let mut archive = tar::Builder::new(Vec::with_capacity(text.len() + 2048));
    let bytes = archive.append_data(&mut header, "node.yaml", text.as_bytes());
    let bytes = bytes.and_then(|()| archive.into_inner());
    bytes.map(Zeroizing::new).map_err(|error| FileError::Read(path.to_owned(), error))
}
