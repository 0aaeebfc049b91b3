//! `cluster start`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use muster_types::NodeName;
use muster_types::text::counted;
use serde::Serialize;
use tokio::time::Instant;

use super::error::LocalError;
use super::find::directory;
use super::run::{healthy_timeout, run_until_healthy};
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::context::ContextStore;
use crate::local::{ClusterRecord, NodePrograms};
use crate::output::{Printer, Render, print_notice};

/// Start the nodes of a local cluster that do not run, and wait until it is healthy
#[derive(Debug, Args)]
pub(crate) struct Start {
    #[arg(value_name = "NAME", default_value = "demo", value_parser = parse::cluster_name)]
    name: NodeName,
}

impl Start {
    pub(crate) async fn run(
        self,
        store: &ContextStore,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let name = self.name.to_string();
        let directory = directory(store, &name)?;
        let programs = NodePrograms::find().map_err(LocalError::from)?;
        let mut record = ClusterRecord::read(&directory).map_err(LocalError::from)?;
        let deadline = Instant::now() + healthy_timeout(timeout, record.kubernetes.is_some());
        if let Some(machines) = &record.kubernetes {
            machines.check_host(&directory, &[programs.musterd()]).map_err(LocalError::from)?;
        }
        record.check_startable(&directory).map_err(LocalError::from)?;
        let started =
            run_until_healthy(&programs, &directory, &mut record, (store, deadline)).await?;
        for node in record.nodes.iter().filter(|node| !node.is_running()) {
            let log = node.log(&directory);
            print_notice(&format!(
                "{} is no member of the cluster, and has exited; see {}",
                node.name,
                log.display()
            ));
        }
        Ok(out.show(&StartView { name, directory, nodes: record.nodes.len(), started })?)
    }
}

#[derive(Debug, Serialize)]
struct StartView {
    name: String,
    directory: PathBuf,
    nodes: usize,
    started: usize,
}

impl Render for StartView {
    fn prose(&self) -> String {
        let Self { name, nodes, started, .. } = self;
        format!(
            "The cluster {name} is healthy. {started} of {} had to be started.",
            counted(nodes, "node")
        )
    }
}
