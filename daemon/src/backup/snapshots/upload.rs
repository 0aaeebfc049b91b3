//! Follows one scheduled snapshot: uploads a backup to the bucket, and gives the snapshot to those who get only that.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use muster_backup::{SEALED_SUFFIX, seal};
use muster_config::SnapshotStore;
use muster_types::error::chain;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use crate::backup::bucket::BucketDirectory;
use crate::backup::recipients::NO_KEY;
use crate::backup::take::BackupTaker;
use crate::etcd::snapshot::own_sound_member;
use crate::machine::hooks::HookProgram;
use crate::pki::etcd_clients::EtcdClients;
use crate::status::SavedSnapshot;

/// Name of the hook, next to `node.yaml`.
pub(super) const HOOK: &str = "upload-snapshot";

/// Time limit for the hook: etcd's 8 GiB at 20 Mbit/s.
const HOOK_TIMEOUT: Duration = Duration::from_hours(1);

/// The bucket, and the keys that backups are sealed for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) store: SnapshotStore,
    pub(super) recipients: Vec<String>,
}

/// A snapshot with its destinations.
#[derive(Debug)]
pub(super) struct Upload {
    pub(super) taker: BackupTaker,
    pub(super) snapshot: SavedSnapshot,
    pub(super) destination: Option<Destination>,
    /// The directory of the hook, if there is one.
    pub(super) hooks: Option<PathBuf>,
}

/// What the bucket has got after one snapshot. A retry leaves that out: each backup is another object.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    /// The number of the snapshot.
    pub(super) snapshot: u64,
    pub(super) has_snapshot: bool,
    pub(super) has_backup: bool,
    /// A flaw of the backup, or the reason why older uploads were not deleted. The next upload tries again.
    pub(super) problem: Option<String>,
}

impl Upload {
    /// A failure of one destination does not keep the data from the others.
    pub(super) async fn run(self, mut progress: Progress) -> (Progress, Result<(), String>) {
        let stored = match &self.destination {
            Some(destination) => self.store_in(destination, &mut progress).await,
            None => Ok(()),
        };
        progress.problem.as_ref().inspect(|reason| warn!(reason, "an upload has a problem"));
        let hooked = self.run_hook().await;
        let result = stored.map_err(|error| chain(&*error)).and(hooked).and_then(|()| {
            info!(path = %self.snapshot.path.display(), "uploaded a snapshot of etcd");
            self.snapshot.mark_uploaded().map_err(|error| chain(&error))
        });
        (progress, result)
    }

    async fn run_hook(&self) -> Result<(), String> {
        let Some(directory) = &self.hooks else { return Ok(()) };
        let path = self.snapshot.path.display().to_string();
        let arguments = [&path, self.taker.node.name.as_str()];
        let hook = HookProgram::find(directory, HOOK)?;
        hook.run(&arguments, HOOK_TIMEOUT).await.map(drop).map_err(|error| error.to_string())
    }

    async fn store_in(&self, to: &Destination, progress: &mut Progress) -> anyhow::Result<()> {
        let Destination { store, recipients } = to;
        let has_key = !recipients.is_empty() || !store.recipients.is_empty();
        anyhow::ensure!(has_key, "cannot upload to {}: {NO_KEY}", store.path);
        let state = self.taker.group.state();
        let birth = state.birth().context("the cluster is not founded yet")?;
        let bucket = BucketDirectory::open(store.clone(), birth).await?;
        let mut of_snapshot = Ok(());
        if !store.recipients.is_empty() && !progress.has_snapshot {
            of_snapshot = self.store_snapshot(&bucket, store.recipients.clone()).await;
            progress.has_snapshot = of_snapshot.is_ok();
            // Snapshots must not displace the last backups.
            if progress.has_snapshot && recipients.is_empty() {
                progress.problem = bucket.prune(SEALED_SUFFIX).await;
            }
        }
        if !recipients.is_empty() && !progress.has_backup {
            progress.problem = self.store_backup(&bucket).await?;
            progress.has_backup = true;
        }
        of_snapshot
    }

    async fn store_snapshot(
        &self,
        bucket: &BucketDirectory,
        keys: Vec<String>,
    ) -> anyhow::Result<()> {
        let path = self.snapshot.path.clone();
        let sealed = spawn_blocking(move || seal(&path, &keys)).await?;
        let name = (self.snapshot.time, &self.taker.node.name, SEALED_SUFFIX);
        bucket.put(name, sealed.context("cannot encrypt a snapshot")?).await.map(drop)
    }

    /// The backup has a snapshot of its own, because the keys may have changed since the saved one.
    async fn store_backup(&self, bucket: &BucketDirectory) -> anyhow::Result<Option<String>> {
        let backup = async {
            let (state, me) = (self.taker.group.state(), self.taker.group.me());
            let member = own_sound_member(&mut EtcdClients::default(), &state, &me).await?;
            self.taker.take(&member, None).await
        };
        let backup = backup.await.context("cannot take a backup")?;
        let flaw =
            backup.problem.as_ref().map(|why| format!("the last backup is incomplete: {why}"));
        let (_, pruning_problem) = bucket.store(backup, &self.taker.node.name).await?;
        Ok(flaw.or(pruning_problem))
    }
}
