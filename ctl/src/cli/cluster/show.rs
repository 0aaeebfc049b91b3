//! `cluster show`.

use std::path::PathBuf;

use clap::Args;
use muster_types::{NodeName, Role};
use serde::Serialize;

use super::error::LocalError;
use super::find::directory;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::context::ContextStore;
use crate::local::{ClusterRecord, LocalCluster, LocalClusterNode, Provider};
use crate::output::{Printer, Render, or_dash, table};

/// Show the nodes of a local cluster
#[derive(Debug, Args)]
pub(crate) struct Show {
    #[arg(value_name = "NAME", default_value = "demo", value_parser = parse::cluster_name)]
    name: NodeName,
}

impl Show {
    pub(crate) fn run(
        self,
        store: &ContextStore,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let directory = directory(store, self.name.as_str())?;
        let cluster = LocalCluster::open(directory).map_err(LocalError::from)?;
        let (running, _) = cluster.running().map_err(LocalError::from)?;
        let view = |node: &LocalClusterNode| NodeView {
            name: node.name.to_string(),
            role: node.role,
            address: node.address.to_string(),
            pid: node.process.as_ref().map(|process| process.pid),
            running: running.contains(&node.name),
            place: NodePlace::of(&cluster, node),
        };
        let nodes = cluster.record.nodes.iter().map(view).collect();
        let LocalCluster { directory, record: ClusterRecord { name, block, .. }, .. } = cluster;
        Ok(out.show(&Shown { name, block, directory, nodes })?)
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    name: String,
    block: String,
    directory: PathBuf,
    nodes: Vec<NodeView>,
}

#[derive(Debug, Serialize)]
struct NodeView {
    name: String,
    role: Role,
    address: String,
    pid: Option<u32>,
    running: bool,
    #[serde(flatten)]
    place: NodePlace,
}

/// The fields of a node that depend on the provider.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum NodePlace {
    Process { log: PathBuf },
    Container { container: String, endpoint: Option<String>, server: Option<String> },
}

impl NodePlace {
    fn of(cluster: &LocalCluster, node: &LocalClusterNode) -> Self {
        match cluster.record.provider() {
            Provider::Process | Provider::Qemu(_) => {
                Self::Process { log: cluster.record.log(&cluster.directory, node.name.as_str()) }
            }
            Provider::Docker(docker) => {
                let ports = docker.ports.get(&node.name);
                Self::Container {
                    container: docker.container(&node.name),
                    endpoint: ports.map(|ports| ports.endpoint()),
                    server: ports.map(|ports| ports.server()),
                }
            }
        }
    }
}

impl Render for Shown {
    fn text(&self) -> String {
        let rows = self.nodes.iter().map(|node| {
            let (what, place) = match &node.place {
                NodePlace::Process { log } => {
                    (node.pid.map(|pid| pid.to_string()), log.display().to_string())
                }
                NodePlace::Container { container, endpoint, server } => {
                    let published = endpoint.iter().chain(server).cloned().collect::<Vec<_>>();
                    (Some(container.clone()), published.join(" "))
                }
            };
            [
                node.name.clone(),
                node.role.to_string(),
                node.address.clone(),
                or_dash(what.unwrap_or_default()),
                if node.running { "running" } else { "stopped" }.to_owned(),
                or_dash(place),
            ]
        });
        let (what, place) = match self.nodes.first().map(|node| &node.place) {
            Some(NodePlace::Container { .. }) => ("CONTAINER", "PUBLISHED"),
            Some(NodePlace::Process { .. }) | None => ("PID", "LOG"),
        };
        table(["NODE", "ROLE", "ADDRESS", what, "STATE", place], rows)
    }

    fn prose(&self) -> String {
        format!("{} on {}, in {}", self.name, self.block, self.directory.display())
    }
}
