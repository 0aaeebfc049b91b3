//! Tests new settings of the bucket, so that a mistake shows while the operator still looks.

use std::io::{Seek as _, Write as _};
use std::time::Duration;

use anyhow::Context as _;
use muster_config::{ClusterConfig, SnapshotStore};
use muster_messages::operator as wire;
use muster_types::error::chain;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use crate::backup::bucket::BucketDirectory;
use crate::backup::recipients;
use crate::operations::context::{Caller, Operations};
use crate::process::clock;

const PATH: &str = "cluster.etcd.snapshots.s3";

/// The ending of the object's name. It is new each time, because some credentials may not overwrite.
const SUFFIX: &str = ".test";

const CONTENT: &[u8] = b"Muster has tested this bucket. This object can be deleted.\n";

const TIMEOUT: Duration = Duration::from_secs(20);

impl Operations {
    /// Returns the problems of a bucket whose settings change. They are applied all the same: the server may
    /// come later.
    pub(super) async fn test_bucket(
        &self,
        caller: &Caller,
        [old, new]: [&ClusterConfig; 2],
    ) -> Option<wire::NodeConfigStatus> {
        let store = new.snapshot_store().filter(|it| Some(it) != old.snapshot_store().as_ref())?;
        let problem =
            |message, harmless| wire::ConfigProblem { path: PATH.to_owned(), message, harmless };
        let mut problems = Vec::new();
        if store.recipients.is_empty()
            && recipients::of_backups(&self.group.state(), new).is_empty()
        {
            problems.push(problem(recipients::NO_KEY.to_owned(), false));
        }
        // The commit follows.
        let limit = caller.time_left().map_or(TIMEOUT, |left| TIMEOUT.min(left * 3 / 5));
        match self.store_test_object(store, limit).await {
            Ok(notice) => problems.extend(notice.map(|notice| problem(notice, true))),
            Err(error) => {
                warn!(error = chain(&*error), "the test of the bucket has failed");
                let message = format!("the test of the bucket has failed: {}", chain(&*error));
                problems.push(problem(message, false));
            }
        }
        let node = self.node.name.to_string();
        (!problems.is_empty()).then(|| wire::NodeConfigStatus {
            node,
            problems,
            ..Default::default()
        })
    }

    /// Returns a notice if old uploads are to be deleted, and the object cannot be.
    async fn store_test_object(
        &self,
        store: SnapshotStore,
        limit: Duration,
    ) -> anyhow::Result<Option<String>> {
        let (deadline, state) = (Instant::now() + limit, self.group.state());
        let (path, prunes) = (store.path.clone(), store.retention_days.is_some());
        let birth = state.birth().context("the cluster is not founded yet")?;
        let bucket = BucketDirectory::open(store, birth).await?;
        let mut file = tempfile::tempfile_in(&self.node.paths.state_dir)?;
        file.write_all(CONTENT)?;
        file.rewind()?;
        let stored = bucket.put((clock::now_millis(), &self.node.name, SUFFIX), file);
        let url = timeout_at(deadline, stored).await.ok().with_context(|| {
            let seconds = limit.as_secs();
            format!(
                "{path} has not answered in {seconds} seconds; check the endpoint and the firewall"
            )
        })??;
        let Ok(deleted) = timeout_at(deadline, bucket.delete(&url)).await else {
            return Ok(Some(format!("the bucket works, and the object {url} may stay")));
        };
        Ok(deleted.err().filter(|_| prunes).map(|error| {
            format!(
                "uploads work, but {url} cannot be deleted: {error}; if that is intended, set `retention: off`"
            )
        }))
    }
}
