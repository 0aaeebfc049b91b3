//! `cluster destroy`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use muster_messages::AuditAction;
use muster_messages::operator::ListAuditRequest;
use muster_types::NodeName;
use serde::Serialize;

use super::error::LocalError;
use super::find::directory;
use crate::cli::context::remove_context;
use crate::cli::failure::CommandFailure;
use crate::cli::{kubeconfig, parse};
use crate::client::{ApiClient, CallError};
use crate::context::{BACKUP_KEY, ContextError, ContextStore};
use crate::files::FileError;
use crate::local::{ClusterRecordError, LocalCluster};
use crate::output::{Printer, Render, print_notice};

/// Time in which a cluster says whether it has taken backups.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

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
                Box::pin(keep_backup_key(&cluster, store)).await?;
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

/// Gives the key for backups a place beside the directory, unless the cluster is known to have taken none.
async fn keep_backup_key(cluster: &LocalCluster, store: &ContextStore) -> Result<(), LocalError> {
    let LocalCluster { directory, record, .. } = cluster;
    let key = directory.join(BACKUP_KEY);
    let context = store.open(Some(&record.name)).ok();
    let described = context.as_ref().map(|context| &context.description);
    if !key.exists() || described.is_some_and(|it| it.owed_backup_key.is_some()) {
        return Ok(());
    }
    let id = described.and_then(|it| it.cluster_id);
    record.check_removable(directory)?;
    if let Some(context) = context
        && cluster.running().is_ok_and(|(running, _)| !running.is_empty())
    {
        let mut api = ApiClient::new(context, Vec::new(), Vec::new(), ANSWER_TIMEOUT);
        if matches!(has_taken_backups(&mut api).await, Ok(false)) {
            return Ok(());
        }
    }
    let id = id.unwrap_or_else(|| muster_types::ClusterId::from_bytes(rand::random()));
    let kept = directory.with_file_name(format!("{}-{}.{BACKUP_KEY}", record.name, id.short()));
    if let Err(error) = std::fs::copy(&key, &kept) {
        return Err(LocalError::KeyNotKept(key, FileError::Write(kept, error)));
    }
    print_notice(&format!("kept the key that opens its backups as {}", kept.display()));
    Ok(())
}

async fn has_taken_backups(api: &mut ApiClient) -> Result<bool, CallError> {
    const WHAT: &str = "ask whether the cluster has taken backups";
    let entries = api.list_audit(WHAT, ListAuditRequest { limit: 0 }).await?.entries;
    if entries.iter().any(|entry| entry.action == AuditAction::TakeBackup.as_str()) {
        return Ok(true);
    }
    let nodes = api.status_of_all().await?.nodes;
    Ok(nodes.into_iter().filter_map(|node| node.snapshots).any(|of| of.last_upload_ms.is_some()))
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
