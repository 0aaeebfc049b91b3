//! This node as the source of `musterctl etcd restore`: turns the upload into a data directory, saves the present
//! data, and proposes the switch. Never touches the running etcd, so after a power cut it simply begins again.

pub(crate) mod check;
pub(crate) mod files;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_backup::{BackupError, EtcdBackup, copy_with_checksum, read_revision};
use muster_files::{PRIVATE_MODE, PendingFile};
use muster_state::command::{BeginEtcdRestore, EtcdRestoreStep, RestoredEtcd};
use muster_state::{AuditActor, ClusterState, Command, EtcdRestorePhase};
use muster_types::error::chain;
use muster_types::etcd::{EtcdGeneration, EtcdPeer};
use muster_units::units::etcd::client::snapshot::{self, SaveError};
use muster_units::units::etcd::dir::EtcdDir;
use muster_units::units::etcd::restore::{RestoreError, stage};
use muster_units::units::etcd::{self, InstalledEtcdProgram};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::check::UnfitBackup;
use self::files::RestoreFiles;
use crate::pki::etcd_clients::EtcdClients;
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::status::unit_orders::UnitOrders;

const CLEANUP_INTERVAL: Duration = Duration::from_mins(10);

/// Delay after a call to the group has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Reason why a restore has ended with etcd unchanged.
#[derive(Debug, thiserror::Error)]
enum PrepareRestoreError {
    #[error("cannot use the uploaded backup")]
    Backup(#[from] BackupError),
    #[error("the uploaded backup has another SHA-256 than the file; was it written meanwhile?")]
    Digest,
    #[error("the node can have no further etcd member")]
    NoMember,
    #[error("cannot save the present data")]
    Save(#[source] io::Error),
    #[error(transparent)]
    Unfit(#[from] UnfitBackup),
    #[error(transparent)]
    Tool(#[from] RestoreError),
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// Inputs of the controller.
#[derive(Debug)]
pub(crate) struct EtcdRestoreController {
    group: RaftGroup,
    binary: InstalledEtcdProgram,
    etcd_dir: EtcdDir,
    files: RestoreFiles,
}

impl EtcdRestoreController {
    pub(crate) fn new(group: RaftGroup, binary: InstalledEtcdProgram, etcd_dir: EtcdDir) -> Self {
        Self { group, binary, files: RestoreFiles::new(&etcd_dir), etcd_dir }
    }

    /// Runs until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        while stop.run_until_cancelled(Box::pin(self.serve_next())).await.is_some() {}
    }

    /// Returns the restore that this node must prepare.
    fn assigned(&self, state: &ClusterState) -> Option<BeginEtcdRestore> {
        let (restore, phase) = state.etcd_restore()?;
        (phase == EtcdRestorePhase::Preparing && restore.request.source == self.group.me())
            .then(|| restore.request.clone())
    }

    async fn serve_next(&self) {
        let mut states = self.group.watch_state();
        let assigned = states.wait_for(|state| self.assigned(state).is_some());
        if timeout(CLEANUP_INTERVAL, assigned).await.is_err() {
            return self.clean_up(None).await;
        }
        // A node that has just started may not know of its own switch yet.
        let Ok(state) = self.group.catch_up().await else { return sleep(RETRY_DELAY).await };
        let Some(request) = self.assigned(&state) else { return };
        let id = request.id;
        info!(id, "preparing the restore of etcd");
        let step = tokio::select! {
            prepared = self.prepare(&state, &request) => Some(prepared.unwrap_or_else(|error| {
                let (reason, by) = (chain(&error), AuditActor::Node(request.source));
                warn!(id, reason, "the restore of etcd has failed; etcd is unchanged");
                EtcdRestoreStep::Fail { id, reason, by }
            })),
            _ = states.wait_for(|state| self.assigned(state).as_ref() != Some(&request)) => None,
        };
        // The prepared files must stay as they are until the outcome is known.
        while let Some(step) = step.clone()
            && (self.group.propose(Command::RestoreEtcd(step)).await.is_err()
                || self.group.catch_up().await.is_err())
        {
            sleep(RETRY_DELAY).await;
        }
        self.clean_up(Some(self.files.upload(request.digest))).await;
    }

    async fn prepare(
        &self,
        state: &ClusterState,
        request: &BeginEtcdRestore,
    ) -> Result<EtcdRestoreStep, PrepareRestoreError> {
        let BeginEtcdRestore { id, source, digest, allows_foreign, .. } = *request;
        let plan = state.etcd().node(&source).ok_or(PrepareRestoreError::NoMember)?;
        let generation = plan.generation.next().ok_or(PrepareRestoreError::NoMember)?;
        let paths = self.files.clone();
        let mut backup =
            spawn_blocking(move || EtcdBackup::open_database(&paths.upload(digest))).await??;
        if backup.digest != digest {
            return Err(PrepareRestoreError::Digest);
        }
        check::check_readable(state, &backup.contents)?;
        if !allows_foreign {
            check::check_origin(state, &backup.contents)?;
        }
        let present = self.present_revision(state, plan.generation).await;
        let revision =
            check::next_revision(state, backup.contents.revision, present, clock::now_millis());
        let (input, data) = (self.files.snapshot(id), self.files.data(id));
        let paths = self.files.clone();
        spawn_blocking(move || {
            files::remove(&paths.data(id))?;
            backup.write_snapshot(&paths.snapshot(id), Some(revision))
        })
        .await??;
        let peer = EtcdPeer::new(plan.peer.name.clone(), &source, generation);
        let token = state.birth().map_or_default(|birth| birth.cluster_id.to_string());
        stage(&self.binary, peer, token, &input, &data).await?;
        spawn_blocking(move || files::remove(&input)).await?.map_err(BackupError::Io)?;
        // Last, so that it lacks as few writes as possible.
        let file = self.files.previous_data(id);
        let is_saved = self.save(state, plan.generation, &file).await;
        let previous_data =
            is_saved.map_err(PrepareRestoreError::Save)?.then(|| file.display().to_string());
        let restored = RestoredEtcd { revision, previous_data };
        Ok(EtcdRestoreStep::Switch { id, generation, restored })
    }

    async fn present_revision(&self, state: &ClusterState, own: EtcdGeneration) -> Option<i64> {
        if let Ok(member) = EtcdClients::default().member(state, &self.group.me(), clock::now())
            && let Ok(status) = member.status().await
        {
            return Some(status.revision);
        }
        let database = self.etcd_dir.database(own);
        spawn_blocking(move || read_revision(&database).ok()).await.ok()?
    }

    /// Saves a snapshot of this node's etcd, or else its `db` file. Returns false if it has none.
    async fn save(&self, state: &ClusterState, own: EtcdGeneration, to: &Path) -> io::Result<bool> {
        // A node that waits to join still has the data of its last member.
        let mut databases = (0..=own.0).rev().map(|n| self.etcd_dir.database(EtcdGeneration(n)));
        let Some(database) = databases.find(|path| path.exists()) else { return Ok(false) };
        muster_files::create_private_directory(&self.files.previous)?;
        files::check_space(&self.files.previous, database.metadata()?.len())?;
        if let Ok(member) = EtcdClients::default().member(state, &self.group.me(), clock::now())
            && member.status().await.is_ok()
        {
            match snapshot::save(&member, to).await {
                Ok(_) => return Ok(true),
                Err(SaveError::Write(error)) => return Err(error.into()),
                Err(error) => {
                    warn!(error = chain(&error), "etcd gives no snapshot; copying its file");
                }
            }
        }
        let copy = PendingFile::create(to, PRIVATE_MODE)?;
        spawn_blocking(move || {
            copy_with_checksum(File::open(database)?, &copy.handle()?)?;
            copy.commit()?;
            Ok(true)
        })
        .await?
    }

    async fn clean_up(&self, upload: Option<PathBuf>) {
        let state = self.group.state();
        if self.assigned(&state).is_some() {
            return;
        }
        let in_use = state.etcd().node(&self.group.me()).and_then(|plan| plan.restore);
        let (last, paths) = (state.last_restore_id(), self.files.clone());
        let cleaned = spawn_blocking(move || {
            upload.as_deref().map_or(Ok(()), files::remove)?;
            paths.clean_up(|id| id <= last && Some(id) != in_use, clock::now())
        });
        if let Ok(Err(error)) = cleaned.await {
            warn!(error = chain(&error), "cannot delete the files of a restore");
        }
    }
}

/// Ends an operator's stop of this node's etcd when a restore has replaced the member. Runs until `stop`.
pub(crate) async fn start_after_restore(
    group: RaftGroup,
    orders: UnitOrders,
    stop: CancellationToken,
) {
    let mut states = group.watch_state();
    let mut known = group.state().restored_revision();
    while let Some(Ok(())) = stop.run_until_cancelled(states.changed()).await {
        let revision = states.borrow_and_update().restored_revision();
        if std::mem::replace(&mut known, revision) != revision {
            orders.start(etcd::NAME);
        }
    }
}
