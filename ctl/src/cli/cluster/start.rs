//! `cluster start`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use muster_types::NodeName;
use muster_types::text::counted;
use serde::Serialize;

use super::error::LocalError;
use super::find::directory;
use super::run::{Started, healthy_timeout, run_until_healthy};
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::context::ContextStore;
use crate::local::LocalCluster;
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
        Ok(out.show(&self.start(store, timeout).await?)?)
    }

    async fn start(
        self,
        store: &ContextStore,
        timeout: Option<Duration>,
    ) -> Result<StartView, LocalError> {
        let name = self.name.to_string();
        let mut cluster = LocalCluster::open(directory(store, &name)?)?;
        cluster.check_startable()?;
        let (timeout, mut started) = (healthy_timeout(timeout, &cluster.record), Vec::new());
        let awaits_restore =
            match run_until_healthy(&mut cluster, (store, timeout), &mut started).await {
                Ok(outcome) => outcome == Started::AwaitsRestore,
                Err(why) => {
                    cluster.stop(&started).await?;
                    return Err(LocalError::not_healthy(&cluster, why));
                }
            };
        for node in cluster.running()?.1 {
            let log = cluster.describe_log(node.as_str());
            print_notice(&format!("{node} is no member of the cluster, and has exited; see {log}"));
            started.retain(|other| *other != node);
        }
        let nodes = cluster.record.nodes.len();
        let (directory, started) = (cluster.directory, started.len());
        Ok(StartView { name, directory, nodes, started, awaits_restore })
    }
}

#[derive(Debug, Serialize)]
struct StartView {
    name: String,
    directory: PathBuf,
    nodes: usize,
    started: usize,
    #[serde(rename = "awaitsRestore", skip_serializing_if = "std::ops::Not::not")]
    awaits_restore: bool,
}

impl Render for StartView {
    fn prose(&self) -> String {
        let Self { name, nodes, started, .. } = self;
        let started = format!("{started} of {} had to be started.", counted(nodes, "node"));
        if self.awaits_restore {
            let next = format!("Next: musterctl restore --context {name}");
            return format!("The cluster {name} waits for its backup. {started}\n\n{next}");
        }
        format!("The cluster {name} is healthy. {started}")
    }
}
