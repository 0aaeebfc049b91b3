//! `cluster stop`.

use std::path::PathBuf;

use clap::Args;
use muster_types::NodeName;
use serde::Serialize;

use super::error::LocalError;
use super::find::directory;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::context::ContextStore;
use crate::local::LocalCluster;
use crate::output::{Printer, Render};

/// Stop the nodes of a local cluster; `cluster start` starts them again
#[derive(Debug, Args)]
pub(crate) struct Stop {
    #[arg(value_name = "NAME", default_value = "demo", value_parser = parse::cluster_name)]
    name: NodeName,
}

impl Stop {
    pub(crate) async fn run(
        self,
        store: &ContextStore,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let name = self.name.to_string();
        let directory = directory(store, &name)?;
        let cluster = LocalCluster::open(directory).map_err(LocalError::from)?;
        let all: Vec<_> = cluster.record.nodes.iter().map(|node| node.name.clone()).collect();
        let stopped = cluster.stop(&all).await.map_err(LocalError::from)?;
        let nodes = cluster.count(stopped);
        Ok(out.show(&StopView { name, directory: cluster.directory, stopped, nodes })?)
    }
}

#[derive(Debug, Serialize)]
struct StopView {
    name: String,
    directory: PathBuf,
    stopped: usize,
    /// The same number in words.
    #[serde(skip)]
    nodes: String,
}

impl Render for StopView {
    fn prose(&self) -> String {
        let Self { name, nodes, .. } = self;
        format!("Stopped {nodes} of {name}. `musterctl cluster start {name}` starts it again.")
    }
}
