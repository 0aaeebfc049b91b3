//! `cluster list`.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use super::find::{directory, names};
use crate::cli::failure::{CommandFailure, ExitCode, Incomplete};
use crate::context::ContextStore;
use crate::local::{ClusterRecord, ClusterRecordError, LocalCluster};
use crate::output::{Printer, Render, table};

/// List the local clusters
#[derive(Debug, Args)]
pub(crate) struct List {}

impl List {
    pub(crate) fn run(
        self,
        store: &ContextStore,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self {} = self;
        let (mut clusters, mut unknown) = (Vec::new(), Vec::new());
        for name in names(store)? {
            let directory = directory(store, &name)?;
            // A cluster whose record is missing or damaged is listed without nodes.
            let nodes = ClusterRecord::read(&directory).map_or(0, |record| record.nodes.len());
            let running = LocalCluster::open(directory.clone()).and_then(|one| one.running());
            if let Err(ClusterRecordError::Docker(error)) = &running {
                unknown.push(format!("cannot tell which nodes of {name} run: {error}"));
            }
            let running = running.map_or(0, |(running, _)| running.len());
            clusters.push(Listed { name, nodes, running, directory });
        }
        out.show_before_verdict(&Clusters { clusters })?;
        Incomplete::check(&unknown, ExitCode::Failed)
    }
}

#[derive(Debug, Serialize)]
struct Clusters {
    clusters: Vec<Listed>,
}

#[derive(Debug, Serialize)]
struct Listed {
    name: String,
    nodes: usize,
    running: usize,
    directory: PathBuf,
}

impl Render for Clusters {
    fn text(&self) -> String {
        if self.clusters.is_empty() {
            return String::new();
        }
        let rows = self.clusters.iter().map(|cluster| {
            [
                cluster.name.clone(),
                format!("{} of {} running", cluster.running, cluster.nodes),
                cluster.directory.display().to_string(),
            ]
        });
        table(["NAME", "NODES", "DIRECTORY"], rows)
    }

    fn prose(&self) -> String {
        if self.clusters.is_empty() {
            return "There is no local cluster: `musterctl cluster create` creates one.".to_owned();
        }
        String::new()
    }
}
