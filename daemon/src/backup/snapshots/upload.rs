//! Follows one scheduled snapshot: uploads a backup to the bucket, and gives the snapshot to those who get only that.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use muster_backup::{BACKUP_SUFFIX, SEALED_SUFFIX, seal};
use muster_config::SnapshotStore;
use muster_types::error::chain;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use crate::backup::bucket::BucketDirectory;
use crate::backup::recipients::{NO_KEY, needs_snapshots};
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

/// An upload that has reached all its destinations.
#[derive(Debug, Default)]
pub(super) struct Uploaded {
    /// A flaw of the backup, or the reason why older uploads were not deleted. The next upload tries again.
    pub(super) problem: Option<String>,
}

impl Upload {
    /// A failure of one destination does not keep the snapshot from the other.
    pub(super) async fn run(self) -> Result<Uploaded, String> {
        let stored = match &self.destination {
            Some(destination) => self.store_in(destination).await,
            None => Ok(Uploaded::default()),
        };
        let path = self.snapshot.path.display().to_string();
        if let Some(directory) = &self.hooks {
            let hook = HookProgram::find(directory, HOOK)?;
            let arguments = [&path, self.taker.node.name.as_str()];
            hook.run(&arguments, HOOK_TIMEOUT).await.map_err(|error| error.to_string())?;
        }
        let uploaded = stored.map_err(|error| chain(&*error))?;
        info!(path, "uploaded a snapshot of etcd");
        self.snapshot.mark_uploaded().map_err(|error| chain(&error))?;
        uploaded.problem.as_ref().inspect(|reason| warn!(reason, "an upload has a problem"));
        Ok(uploaded)
    }

    async fn store_in(&self, destination: &Destination) -> anyhow::Result<Uploaded> {
        let Destination { store, recipients } = destination;
        let state = self.taker.group.state();
        let birth = state.birth().context("the cluster is not founded yet")?;
        let bucket = BucketDirectory::open(store.clone(), birth).await?;
        let node = &self.taker.node.name;
        if needs_snapshots(store, recipients) {
            let (path, keys) = (self.snapshot.path.clone(), store.recipients.clone());
            let sealed = spawn_blocking(move || seal(&path, &keys)).await?;
            let sealed = sealed.context("cannot encrypt a snapshot")?;
            bucket.put((self.snapshot.time, node, SEALED_SUFFIX), sealed).await?;
            // Snapshots must not displace the last backups.
            if recipients.is_empty() {
                return Ok(Uploaded { problem: bucket.prune(SEALED_SUFFIX).await });
            }
        }
        anyhow::ensure!(!recipients.is_empty(), "cannot upload to {}: {NO_KEY}", store.path);
        // It has a snapshot of its own, because the keys may have changed since the saved one.
        let backup = async {
            let me = self.taker.group.me();
            let member = own_sound_member(&mut EtcdClients::default(), &state, &me).await?;
            self.taker.take(&member, None).await
        };
        let backup = backup.await.context("cannot take a backup")?;
        bucket.put((backup.taken_at, node, BACKUP_SUFFIX), backup.file).await?;
        let problem = match backup.problem {
            Some(problem) => Some(format!("the last backup is incomplete: {problem}")),
            None => bucket.prune("").await,
        };
        Ok(Uploaded { problem })
    }
}
