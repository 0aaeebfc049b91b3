//! Takes one snapshot off the machine: into the bucket of the configuration, and through the upload hook.

use std::path::PathBuf;
use std::time::Duration;

use muster_backup::{Bucket, SEALED_SUFFIX, expired, seal};
use muster_config::SnapshotStore;
use muster_types::error::chain;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::machine::hooks::HookProgram;
use crate::status::SavedSnapshot;

/// Name of the hook, next to `node.yaml`.
pub(super) const HOOK: &str = "upload-snapshot";

/// Time limit for each destination: etcd's 8 GiB at 20 Mbit/s.
const TIMEOUT: Duration = Duration::from_hours(1);

/// A snapshot with its destinations.
#[derive(Debug)]
pub(super) struct Upload {
    pub(super) snapshot: SavedSnapshot,
    pub(super) node: String,
    /// The cluster's directory in the bucket.
    pub(super) cluster: String,
    pub(super) store: Option<SnapshotStore>,
    /// The directory of the hook, if there is one.
    pub(super) hooks: Option<PathBuf>,
}

/// A snapshot that has reached all its destinations.
#[derive(Debug)]
pub(super) struct Uploaded {
    /// The reason why older uploads were not deleted. The next upload tries that again.
    pub(super) pruning_problem: Option<String>,
}

impl Upload {
    /// A failure of one destination does not keep the snapshot from the other.
    pub(super) async fn run(self) -> Result<Uploaded, String> {
        let stored = match &self.store {
            Some(store) => self.store_in(store).await,
            None => Ok(None),
        };
        let path = self.snapshot.path.display().to_string();
        if let Some(directory) = &self.hooks {
            let hook = HookProgram::find(directory, HOOK)?;
            hook.run(&[&path, &self.node], TIMEOUT).await.map_err(|error| error.to_string())?;
        }
        let bucket = stored?;
        info!(path, "uploaded a snapshot of etcd");
        self.snapshot.mark_uploaded().map_err(|error| chain(&error))?;
        let mut pruning_problem = None;
        if let Some((bucket, store)) = bucket.zip(self.store.as_ref()) {
            let pruned = self.prune(&bucket, store).await;
            pruning_problem = pruned.inspect_err(|reason| warn!(reason, "old uploads stay")).err();
        }
        Ok(Uploaded { pruning_problem })
    }

    fn directory(&self, store: &SnapshotStore) -> String {
        format!("{}/{}", store.path.key, self.cluster).trim_start_matches('/').to_owned()
    }

    async fn store_in(&self, store: &SnapshotStore) -> Result<Option<Bucket>, String> {
        let time = self.snapshot.time.to_rfc3339().replace(".000", "").replace([':', '-'], "");
        let key = format!("{}/{time}-{}{SEALED_SUFFIX}", self.directory(store), self.node);
        let (path, own) = (self.snapshot.path.clone(), store.clone());
        let prepare = move || {
            anyhow::Ok((Bucket::open(&own.path, &own.access)?, seal(&path, &own.recipients)?))
        };
        let stored = async {
            let (bucket, sealed) = spawn_blocking(prepare).await??;
            timeout(TIMEOUT, bucket.put(&key, sealed)).await??;
            anyhow::Ok(Some(bucket))
        };
        stored.await.map_err(|error| format!("cannot upload a snapshot to {}: {error}", store.path))
    }

    async fn prune(&self, bucket: &Bucket, store: &SnapshotStore) -> Result<(), String> {
        let Some(days) = store.retention_days else { return Ok(()) };
        let pruned = async {
            for old in expired(&bucket.list(&self.directory(store)).await?, days) {
                bucket.delete(&old.key).await?;
            }
            anyhow::Ok(())
        };
        let pruned = timeout(TIMEOUT, pruned).await.map_err(Into::into).flatten();
        pruned.map_err(|error| {
            format!(
                "cannot delete old snapshots in {}: {error}; allow that, or set `retention: off`",
                store.path
            )
        })
    }
}
