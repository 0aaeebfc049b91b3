//! This cluster's directory in the bucket of its configuration.

use std::fs::File;

use anyhow::Context as _;
use muster_backup::{BACKUP_SUFFIX, Bucket, BucketError, expired};
use muster_config::SnapshotStore;
use muster_state::FoundingRecord;
use muster_types::{NodeName, UnixMillis};
use tokio::task::spawn_blocking;

use super::take::SealedBackup;

/// Objects that may refuse their deletion, as under a legal hold, without keeping the later ones too.
const MAX_REFUSALS: usize = 16;

/// Each cluster has a directory of its own, so none deletes the objects of another.
#[derive(Debug)]
pub(crate) struct BucketDirectory {
    bucket: Bucket,
    store: SnapshotStore,
    key: String,
}

impl BucketDirectory {
    pub(crate) async fn open(store: SnapshotStore, of: &FoundingRecord) -> anyhow::Result<Self> {
        let (path, access) = (store.path.clone(), store.access.clone());
        let opened = spawn_blocking(move || Bucket::open(&path, &access)).await?;
        let bucket = opened.with_context(|| format!("cannot upload to {}", store.path))?;
        let key = format!("{}/{}-{}", store.path.key, of.cluster_name, of.cluster_id.short());
        Ok(Self { bucket, key: key.trim_start_matches('/').to_owned(), store })
    }

    /// Returns the URL of the new object. It has no time limit: the bucket ends an upload that makes no progress.
    pub(crate) async fn put(
        &self,
        (time, node, suffix): (UnixMillis, &NodeName, &str),
        file: File,
    ) -> anyhow::Result<String> {
        let seconds = UnixMillis::from_millis(time.as_millis() / 1000 * 1000);
        let time = seconds.to_rfc3339().replace(".000", "").replace([':', '-'], "");
        let key = format!("{}/{time}-{node}{suffix}", self.key);
        let stored = self.bucket.put(&key, file).await;
        stored.map_err(|error| anyhow::anyhow!("cannot upload to {}: {error}", self.store.path))?;
        Ok(format!("s3://{}/{key}", self.store.path.bucket))
    }

    /// Deletes the object with a URL that [`Self::put`] has returned.
    pub(crate) async fn delete(&self, url: &str) -> Result<(), BucketError> {
        let name = url.rsplit('/').next().unwrap_or(url);
        self.bucket.delete(&format!("{}/{name}", self.key)).await
    }

    /// Uploads a backup. Only one without a problem displaces old objects. Returns its URL, and the reason why those stay.
    pub(crate) async fn store(
        &self,
        backup: SealedBackup,
        node: &NodeName,
    ) -> anyhow::Result<(String, Option<String>)> {
        let url = self.put((backup.taken_at, node, BACKUP_SUFFIX), backup.file).await?;
        Ok((url, if backup.problem.is_none() { self.prune("").await } else { None }))
    }

    /// Deletes the old objects whose names end with `suffix`. Returns the reason why some stay.
    pub(crate) async fn prune(&self, suffix: &str) -> Option<String> {
        let days = self.store.retention_days?;
        let pruned = async {
            let all = self.bucket.list(&self.key).await?;
            let mut refusals = Vec::new();
            for old in expired(&all, days).iter().filter(|old| old.key.ends_with(suffix)) {
                match self.bucket.delete(&old.key).await {
                    Err(error) if error.is_final() && refusals.len() < MAX_REFUSALS => {
                        refusals.push(error);
                    }
                    deleted => deleted?,
                }
            }
            refusals.pop().map_or(Ok(()), Err::<(), BucketError>)
        };
        let error = pruned.await.err()?;
        let path = &self.store.path;
        Some(format!(
            "cannot delete old uploads in {path}: {error}; allow that, or set `retention: off`"
        ))
    }
}
