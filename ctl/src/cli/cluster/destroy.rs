//! `cluster destroy`.

use std::path::PathBuf;

use clap::Args;
use muster_types::NodeName;
use serde::Serialize;

use super::error::LocalError;
use super::find::directory;
use crate::cli::context::remove_context;
use crate::cli::failure::CommandFailure;
use crate::cli::{kubeconfig, parse};
use crate::context::{ContextError, ContextStore};
use crate::local::{ClusterRecordError, LocalCluster};
use crate::output::{Printer, Render};

/// Stop the nodes of a local cluster and remove what `cluster create` made, nothing else
#[derive(Debug, Args)]
pub(crate) struct Destroy {
    #[arg(value_name = "NAME", default_value = "demo", value_parser = parse::cluster_name)]
    name: NodeName,
}

impl Destroy {
    pub(crate) async fn run(
        self,
        store: &ContextStore,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let name = self.name.to_string();
        let directory = directory(store, &name)?;
        let (stopped, nodes) = match LocalCluster::open(directory.clone()) {
            Ok(cluster) => {
                let stopped = remove_cluster(&cluster, store).await?;
                (stopped, cluster.count(stopped))
            }
            // Removed by hand, including its nodes. Only the context is left.
            // An interrupted removal may also have left the empty directory.
            Err(ClusterRecordError::File(error))
                if error.is_missing()
                    && (!directory.exists() || std::fs::remove_dir(&directory).is_ok()) =>
            {
                (0, "0 processes".to_owned())
            }
            Err(error) => return Err(LocalError::from(error).into()),
        };
        match remove_context(store, &name) {
            Ok(()) | Err(ContextError::Unknown { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(out.show(&Destroyed { name, directory, stopped, nodes })?)
    }
}

/// Removes all of a cluster except its context. The record goes last, so that it can be repeated. Returns how many
/// nodes were running.
pub(super) async fn remove_cluster(
    cluster: &LocalCluster,
    store: &ContextStore,
) -> Result<usize, LocalError> {
    let LocalCluster { directory, record, .. } = cluster;
    record.check_removable(directory)?;
    if let Some(added) = &record.kubeconfig {
        let context = store.open(Some(&record.name)).ok();
        kubeconfig::remove_local(added, record, context.as_ref())?;
    }
    let stopped = cluster.discard().await?;
    record.remove(directory)?;
    Ok(stopped)
}

#[derive(Debug, Serialize)]
struct Destroyed {
    name: String,
    directory: PathBuf,
    stopped: usize,
    /// The same number in words.
    #[serde(skip)]
    nodes: String,
}

impl Render for Destroyed {
    fn prose(&self) -> String {
        let Self { name, directory, nodes, .. } = self;
        format!("Stopped {nodes} of {name} and removed {}.", directory.display())
    }
}
