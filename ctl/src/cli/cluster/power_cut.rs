//! `cluster power-cut`.

use std::path::PathBuf;

use clap::Args;
use muster_types::NodeName;
use serde::Serialize;

use super::error::LocalError;
use super::find;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::context::ContextStore;
use crate::local::LocalCluster;
use crate::output::{Printer, Render};

/// End a node of a local cluster at once, without a shutdown; `cluster start` boots it again
#[derive(Debug, Args)]
pub(crate) struct PowerCut {
    /// Name of the node
    #[arg(value_name = "NODE", value_parser = parse::node_name)]
    node: NodeName,
    /// Name of the cluster
    #[arg(value_name = "NAME", default_value = "demo", value_parser = parse::cluster_name)]
    name: NodeName,
}

impl PowerCut {
    pub(crate) async fn run(
        self,
        store: &ContextStore,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { node, name } = self;
        let directory = find::directory(store, name.as_str())?;
        let cluster = LocalCluster::open(directory).map_err(LocalError::from)?;
        let target = find::node(&cluster.record, &node)?;
        let was_running = cluster.cut_power(target).await.map_err(LocalError::from)?;
        let (is_on_loopback, directory) = (cluster.is_on_loopback(), cluster.directory);
        Ok(out.show(&PowerCutView { name, directory, node, was_running, is_on_loopback })?)
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct PowerCutView {
    name: NodeName,
    directory: PathBuf,
    node: NodeName,
    was_running: bool,
    #[serde(skip)]
    is_on_loopback: bool,
}

impl Render for PowerCutView {
    fn prose(&self) -> String {
        let Self { name, node, .. } = self;
        let next = format!("`musterctl cluster start {name}` boots it again.");
        if !self.was_running {
            return format!("{node} was off already. {next}");
        }
        let remark = if self.is_on_loopback {
            "\nIts address is a loopback address, so this machine still answers pings there and refuses connections."
        } else {
            ""
        };
        format!("Cut the power of {node}. {next}{remark}")
    }
}
