//! `cluster add`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use muster_types::{NodeName, Role};
use serde::Serialize;

use super::error::LocalError;
use super::find::directory;
use super::run::{healthy_timeout, run_until_joined};
use crate::cli::failure::CommandFailure;
use crate::cli::{candidates, parse};
use crate::client::{ApiClient, CALL_TIMEOUT};
use crate::context::ContextStore;
use crate::local::{LocalCluster, LocalClusterNode};
use crate::output::{Printer, Render};

/// Start one more machine in a local cluster, and wait until it has joined
#[derive(Debug, Args)]
pub(crate) struct AddMachine {
    /// Name of the cluster
    #[arg(value_name = "NAME", default_value = "demo", value_parser = parse::cluster_name)]
    name: NodeName,
    /// worker or control-plane; a machine for the control plane joins as a worker, and you promote it
    #[arg(long, value_name = "ROLE", default_value = "worker",
        add = candidates::words(&["control-plane", "worker"]))]
    role: Role,
}

impl AddMachine {
    pub(crate) async fn run(
        self,
        store: &ContextStore,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let name = self.name.to_string();
        let mut cluster = open_running(store, &name)?;
        // Before any change: a machine cannot join a cluster that does not answer.
        let mut api =
            ApiClient::new(store.open(Some(&name))?, Vec::new(), Vec::new(), CALL_TIMEOUT);
        let members = api.list_members().await?.members;
        let taken: Vec<_> = members.into_iter().map(|member| member.name).collect();

        let index = cluster.add_node(self.role, &taken).map_err(LocalError::from)?;
        let LocalClusterNode { name: node, role, address, .. } =
            cluster.record.nodes[index].clone();
        let timeout = healthy_timeout(timeout, &cluster.record);
        if let Err(why) = run_until_joined(&mut cluster, index, (store, timeout)).await {
            cluster.stop(std::slice::from_ref(&node)).await.map_err(LocalError::from)?;
            let log = cluster.describe_log(node.as_str());
            return Err(LocalError::NotJoined { name, node, why, log }.into());
        }
        Ok(out.show(&AddView { name, directory: cluster.directory, node, role, address })?)
    }
}

/// Opens a cluster that runs, and in which another machine can start.
fn open_running(store: &ContextStore, name: &str) -> Result<LocalCluster, LocalError> {
    let cluster = LocalCluster::open(directory(store, name)?)?;
    cluster.check_new_disk("add")?;
    if cluster.running()?.0.is_empty() {
        return Err(LocalError::Stopped(name.to_owned()));
    }
    cluster.check_startable()?;
    Ok(cluster)
}

#[derive(Debug, Serialize)]
struct AddView {
    name: String,
    directory: PathBuf,
    node: NodeName,
    /// The role that the machine is meant for. It has joined as a worker.
    role: Role,
    address: IpAddr,
}

impl Render for AddView {
    fn prose(&self) -> String {
        let Self { name, node, role, address, .. } = self;
        let joined = format!("{node} has joined {name} as a worker, at {address}.");
        match role {
            Role::Worker => joined,
            Role::ControlPlane => format!(
                "{joined} A control-plane node gets the keys of the CAs, which needs your consent.\n\n\
                 Next: musterctl node promote {node} --context {name}"
            ),
        }
    }
}
