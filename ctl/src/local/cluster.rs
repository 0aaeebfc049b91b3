//! A local cluster, whatever runs its nodes. The commands use only this; a new provider is a case in each method.

use std::path::PathBuf;

use muster_types::{NodeName, Role};

use super::log::last_log_line;
use super::program::NodePrograms;
use super::qemu::QemuRecord;
use super::record::{ClusterRecord, ClusterRecordError, LocalClusterNode, Provider};
use crate::files;

/// A local cluster whose provider can be used.
#[derive(Debug)]
pub(crate) struct LocalCluster {
    pub(crate) directory: PathBuf,
    pub(crate) record: ClusterRecord,
    /// Only its files exist yet.
    is_new: bool,
}

impl LocalCluster {
    /// Returns a cluster whose files have just been written.
    pub(crate) fn new(directory: PathBuf, record: ClusterRecord) -> Self {
        Self { directory, record, is_new: true }
    }

    pub(crate) fn open(directory: PathBuf) -> Result<Self, ClusterRecordError> {
        let record = ClusterRecord::read(&directory)?;
        match record.provider() {
            Provider::Process | Provider::Qemu(_) => {}
            Provider::Docker(docker) => docker.check_engine()?,
        }
        Ok(Self { directory, record, is_new: false })
    }

    /// Returns true if all nodes have been started before.
    pub(crate) fn has_run(&self) -> bool {
        match self.record.provider() {
            Provider::Process | Provider::Qemu(_) => {
                self.record.nodes.iter().all(|node| node.process.is_some())
            }
            Provider::Docker(_) => !self.is_new,
        }
    }

    /// Returns the nodes that run, and the others.
    pub(crate) fn running(&self) -> Result<(Vec<NodeName>, Vec<NodeName>), ClusterRecordError> {
        let nodes = self.record.nodes.iter();
        let (running, stopped): (Vec<_>, Vec<_>) = match self.record.provider() {
            Provider::Process | Provider::Qemu(_) => nodes.partition(|node| node.is_running()),
            Provider::Docker(docker) => {
                let containers = docker.running()?;
                nodes.partition(|node| containers.contains(&docker.container(&node.name)))
            }
        };
        let names = |nodes: Vec<&LocalClusterNode>| nodes.iter().map(|n| n.name.clone()).collect();
        Ok((names(running), names(stopped)))
    }

    /// Fails if the nodes that do not run cannot be started. Changes nothing.
    pub(crate) fn check_startable(&self) -> Result<(), ClusterRecordError> {
        match self.record.provider() {
            Provider::Process => {
                let programs = NodePrograms::find()?;
                if let Some(machines) = &self.record.kubernetes {
                    machines.check_host(&self.directory, &[programs.musterd()])?;
                }
                self.record.check_startable(&self.directory)
            }
            Provider::Docker(docker) => Ok(docker.check_startable(&self.running()?.1)?),
            Provider::Qemu(_) => {
                QemuRecord::check_host(&self.directory)?;
                let mut vms = self.record.nodes.iter().map(|node| node.vm(&self.directory));
                Ok(vms.try_for_each(|vm| vm.check_files())?)
            }
        }
    }

    /// Creates the network if it does not exist.
    pub(crate) async fn start_network(&mut self) -> Result<(), ClusterRecordError> {
        match self.record.provider() {
            Provider::Process | Provider::Qemu(_) => {
                self.record.start_network(&self.directory).await
            }
            Provider::Docker(docker) if self.is_new => {
                Ok(docker.create_network(self.record.address_block(&self.directory)?)?)
            }
            Provider::Docker(_) => Ok(()),
        }
    }

    /// Starts the node at this index of the record.
    pub(crate) fn start_node(&mut self, index: usize) -> Result<(), ClusterRecordError> {
        let (directory, node) = (&self.directory, &self.record.nodes[index]);
        let log = || files::open_log(&self.record.log(directory, node.name.as_str()));
        let process = match self.record.provider() {
            Provider::Process => {
                let machines = self.record.kubernetes.as_ref();
                node.start(&NodePrograms::find()?, machines, directory, &log()?)?
            }
            Provider::Qemu(qemu) => node.vm(directory).start(qemu, &log()?)?,
            Provider::Docker(docker) => {
                if self.is_new {
                    let config = directory.join("node.yaml");
                    docker.create_container(&node.name, node.address, &config)?;
                }
                return Ok(docker.start(&node.name)?);
            }
        };
        self.record.nodes[index].process = Some(process);
        // At once, so that `destroy` finds the process even if this program is killed.
        self.record.write(directory)
    }

    /// Stops these nodes concurrently. Returns how many were still running.
    pub(crate) async fn stop(&self, names: &[NodeName]) -> Result<usize, ClusterRecordError> {
        match self.record.provider() {
            Provider::Process | Provider::Qemu(_) => {
                let nodes = self.record.nodes.iter().filter(|node| names.contains(&node.name));
                Ok(self.record.shut_down(&self.directory, &nodes.collect::<Vec<_>>()).await?)
            }
            Provider::Docker(docker) => Ok(docker.stop(names)?),
        }
    }

    /// Ends a node without a shutdown. Returns false if it was not running.
    pub(crate) async fn cut_power(
        &self,
        node: &LocalClusterNode,
    ) -> Result<bool, ClusterRecordError> {
        let is_running = self.running()?.0.contains(&node.name);
        match self.record.provider() {
            Provider::Process | Provider::Qemu(_) => self.record.cut_power(node).await?,
            Provider::Docker(docker) if is_running => docker.cut_power(&node.name)?,
            Provider::Docker(_) => {}
        }
        Ok(is_running)
    }

    /// Returns true if the nodes have loopback addresses, at which this machine answers also while a node is off.
    pub(crate) fn is_on_loopback(&self) -> bool {
        self.record.nodes.iter().any(|node| node.address.is_loopback())
    }

    /// Fails if the provider cannot make an empty machine. `action` completes "cannot … a virtual machine".
    pub(crate) fn check_new_disk(&self, action: &'static str) -> Result<(), ClusterRecordError> {
        match self.record.provider() {
            Provider::Process | Provider::Docker(_) => Ok(()),
            Provider::Qemu(_) => Err(ClusterRecordError::NoImage(action)),
        }
    }

    /// Cuts the power of a node, and leaves it as it was before its first start. Can be repeated.
    pub(crate) async fn wipe(&self, node: &LocalClusterNode) -> Result<(), ClusterRecordError> {
        self.check_new_disk("wipe")?;
        self.cut_power(node).await?;
        let Provider::Docker(docker) = self.record.provider() else {
            return self.record.erase(&self.directory, node);
        };
        docker.remove_container(&node.name)?;
        Ok(docker.create_container(&node.name, node.address, &self.directory.join("node.yaml"))?)
    }

    /// Adds an empty machine that does not run yet, and returns its index in the record. `taken`: the names of the
    /// cluster's members.
    pub(crate) fn add_node(
        &mut self,
        role: Role,
        taken: &[String],
    ) -> Result<usize, ClusterRecordError> {
        self.check_new_disk("add")?;
        let node = self.record.plan_node(&self.directory, role, taken)?;
        self.record.nodes.push(node.clone());
        // First, so that `destroy` knows the node's directory even if this program is killed.
        self.record.write(&self.directory)?;
        if let Provider::Docker(docker) = self.record.provider() {
            docker.create_container(&node.name, node.address, &self.directory.join("node.yaml"))?;
        } else {
            files::create_private_directory(&node.directory(&self.directory))?;
        }
        Ok(self.record.nodes.len() - 1)
    }

    /// Ends the nodes for good, and removes what they have outside of the directory. Returns how many were running.
    pub(crate) async fn discard(&self) -> Result<usize, ClusterRecordError> {
        match self.record.provider() {
            Provider::Process | Provider::Qemu(_) => Ok(self.record.discard().await?),
            Provider::Docker(docker) => Ok(docker.remove()?),
        }
    }

    pub(crate) fn last_log_line(&self, node: &LocalClusterNode) -> Option<String> {
        match self.record.provider() {
            Provider::Process | Provider::Qemu(_) => {
                last_log_line(&self.record.log(&self.directory, node.name.as_str()))
            }
            Provider::Docker(docker) => docker.last_log_line(&node.name),
        }
    }

    /// Says where the log of a node is. `node` may be `*`.
    pub(crate) fn describe_log(&self, node: &str) -> String {
        match self.record.provider() {
            Provider::Process | Provider::Qemu(_) => {
                self.record.log(&self.directory, node).display().to_string()
            }
            Provider::Docker(docker) => {
                format!("`docker logs {}-{}`", docker.network, node.replace('*', "NODE"))
            }
        }
    }

    /// Name of the program that ends when a node does.
    pub(crate) fn program(&self) -> &'static str {
        match self.record.provider() {
            Provider::Process | Provider::Docker(_) => "musterd",
            Provider::Qemu(_) => "QEMU",
        }
    }

    /// Formats a number of nodes as the things that they are on this machine.
    pub(crate) fn count(&self, number: usize) -> String {
        let (one, many) = self.nouns();
        format!("{number} {}", if number == 1 { one } else { many })
    }

    /// What a node is on this machine, in the singular and the plural.
    pub(crate) fn nouns(&self) -> (&'static str, &'static str) {
        match self.record.provider() {
            Provider::Process => ("process", "processes"),
            Provider::Docker(_) => ("container", "containers"),
            Provider::Qemu(_) => ("virtual machine", "virtual machines"),
        }
    }
}
