//! Saves snapshots of this node's etcd on a schedule, starts an upload after each, and deletes old ones. Needs no
//! Raft leader, and no problem of it makes the node unready.

mod schedule;
mod upload;

use std::path::PathBuf;
use std::time::Duration;

use muster_config::SnapshotSchedule;
use muster_state::ClusterState;
use muster_types::UnixMillis;
use muster_types::backoff::Backoff;
use muster_types::error::chain;
use muster_units::units::etcd::client::snapshot::SaveError;
use tokio::task::{JoinError, JoinSet, spawn_blocking};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::schedule::Schedule;
use self::upload::{Destination, HOOK, Progress, Upload};
use super::recipients;
use super::take::BackupTaker;
use crate::config::agreed;
use crate::etcd::saved_snapshots;
use crate::etcd::snapshot::{self as etcd_snapshot, MinFreeSpace, ROLLOUT_RESERVE, SnapshotError};
use crate::machine::state_dir::SNAPSHOTS;
use crate::pki::etcd_clients::EtcdClients;
use crate::process::clock;
use crate::process::clock_steps::BackoffStart;
use crate::process::tick::next_tick;
use crate::status::SnapshotFiles;
use crate::status::{SnapshotStatus, StatusWriter};

/// Leaves room for the snapshot before a rollout, for the encrypted copy of an upload, and for Raft and the logs.
const RESERVE: MinFreeSpace = MinFreeSpace { copies: ROLLOUT_RESERVE.copies + 2, bytes: 1 << 30 };

/// Interval at which the schedule is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the directory and the hook are looked at.
const RESYNC_INTERVAL: Duration = Duration::from_mins(1);

/// Delay after a failure. It becomes long, because an attempt may send the whole database.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_mins(15));

/// The last failure of a step, unless it has succeeded since.
#[derive(Debug, Default)]
struct Retry(Option<(String, BackoffStart, Duration)>);

impl Retry {
    /// Returns the start and the length of the delay. A step of the clock ends it: the wrong time may have been
    /// the cause.
    fn backoff(&self) -> Option<(BackoffStart, Duration)> {
        let (_, at, delay) = self.0.as_ref()?;
        (!at.has_stepped(clock::now_millis())).then_some((*at, *delay))
    }

    fn is_allowed(&self) -> bool {
        self.backoff().is_none_or(|(at, delay)| at.elapsed() >= delay)
    }

    fn problem(&self) -> Option<String> {
        self.0.as_ref().map(|(why, ..)| why.clone())
    }

    fn record(&mut self, result: Result<(), String>) {
        let delay = self.backoff().map_or(RETRY.first, |(_, delay)| RETRY.after(delay));
        self.0 = result.err().map(|reason| {
            warn!(reason, "a scheduled snapshot has failed; retrying");
            (reason, BackoffStart::new(clock::now_millis()), delay)
        });
    }
}

/// State of the controller.
#[derive(Debug)]
pub(crate) struct SnapshotController {
    taker: BackupTaker,
    status: StatusWriter,
    etcd: EtcdClients,
    /// The last settings that this version could read. Without any, nothing is saved or deleted.
    settings: Option<SnapshotSchedule>,
    destination: Option<Destination>,
    /// The bucket or the keys have changed, so the last upload does not count.
    is_destination_new: bool,
    files: SnapshotFiles,
    saving: Retry,
    uploading: Retry,
    progress: Progress,
    /// At most one task. A slow store delays no snapshot.
    upload: JoinSet<(Progress, Result<(), String>)>,
}

impl SnapshotController {
    pub(crate) fn new(taker: BackupTaker, status: StatusWriter) -> Self {
        Self {
            taker,
            status,
            etcd: EtcdClients::default(),
            settings: None,
            destination: None,
            is_destination_new: false,
            files: SnapshotFiles::default(),
            saving: Retry::default(),
            uploading: Retry::default(),
            progress: Progress::default(),
            upload: JoinSet::new(),
        }
    }

    /// Runs until `stop`.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        stop.run_until_cancelled(Box::pin(self.run_passes())).await;
    }

    async fn run_passes(&mut self) {
        let (mut known, mut last_pass) = (None, Instant::now());
        // A node that never finds a majority again lists them too.
        let problem = self.prune().await.err();
        self.status.set_snapshots(SnapshotStatus { files: self.files.clone(), problem });
        loop {
            next_tick(POLL_INTERVAL).await;
            // Until then the configuration may be an earlier one, with a lower `keep`.
            let state = self.taker.group.state();
            if state.index() < self.taker.group.index_at_start() || state.awaits_restore() {
                continue;
            }
            let inputs = Some((state.config_version(), state.backup_key().map(str::to_owned)));
            let is_new = inputs != known;
            if is_new {
                known = inputs;
                self.read_settings(&state);
            }
            let uploaded = self.upload.try_join_next();
            let must_pass = is_new || uploaded.is_some() || last_pass.elapsed() >= RESYNC_INTERVAL;
            if let Some(joined) = uploaded {
                let failed = |error: JoinError| (Progress::default(), Err(error.to_string()));
                let (progress, result) = joined.unwrap_or_else(failed);
                self.progress = progress;
                self.is_destination_new |= result.is_err() && self.destination.is_some();
                self.uploading.record(result);
            }
            if self.saving.is_allowed() && (must_pass || self.is_due(&state)) {
                let result = self.pass(&state).await;
                self.saving.record(result);
                last_pass = Instant::now();
            } else if must_pass {
                self.prune().await.ok();
            }
            self.start_upload();
            let problem = self.saving.problem().or_else(|| self.uploading.problem());
            let problem = problem.or_else(|| self.progress.problem.clone());
            let problem = problem.or_else(|| self.files.problem.clone());
            self.status.set_snapshots(SnapshotStatus { files: self.files.clone(), problem });
        }
    }

    fn read_settings(&mut self, state: &ClusterState) {
        (self.saving, self.uploading) = Default::default();
        let Ok(config) = agreed::of_state(state) else { return };
        let recipients = recipients::of_backups(state, &config);
        let destination = config.snapshot_store().map(|store| Destination { store, recipients });
        if self.settings.is_some() && destination != self.destination {
            let [old, new] = [&self.destination, &destination].map(|it| Some(&it.as_ref()?.store));
            let uploaded = self.files.saved.last().filter(|last| last.is_uploaded);
            let kept = uploaded.filter(|_| old == new && !self.is_destination_new);
            self.progress = kept.map_or_default(|last| Progress {
                snapshot: last.number,
                has_snapshot: true,
                ..Progress::default()
            });
            self.is_destination_new = true;
            // It may be stuck at the former server.
            self.upload = JoinSet::new();
        }
        (self.settings, self.destination) = (Some(config.snapshots()), destination);
    }

    /// A bucket gets its first upload at once.
    fn is_due(&self, state: &ClusterState) -> bool {
        let last = self.files.saved.last().map(|last| last.time);
        let is_first = last.is_none() && self.destination.is_some();
        self.schedule(state).is_some_and(|it| is_first || it.is_due(last, clock::now_millis()))
    }

    /// `None` while this node takes no snapshots.
    fn schedule(&self, state: &ClusterState) -> Option<Schedule> {
        let nodes = state.control_plane_ids();
        Some(Schedule {
            founded_at: state.birth()?.founded_at,
            interval: self.settings?.interval?,
            rank: (nodes.iter().position(|node| *node == self.taker.group.me())?, nodes.len()),
        })
    }

    fn directory(&self) -> PathBuf {
        self.taker.node.paths.state_dir.join(SNAPSHOTS)
    }

    async fn pass(&mut self, state: &ClusterState) -> Result<(), String> {
        self.prune().await?;
        if self.settings.is_none() {
            return Err("cannot read the schedule; see `musterctl config status`".to_owned());
        }
        if self.is_due(state) {
            let saved = self.save(state, clock::now_millis()).await;
            saved.map_err(|error| format!("cannot save a snapshot: {}", chain(&error)))?;
            self.prune().await?;
        }
        Ok(())
    }

    async fn prune(&mut self) -> Result<(), String> {
        let active = self.settings.filter(|settings| settings.interval.is_some());
        let (directory, keep) =
            (self.directory(), active.map_or(usize::MAX, |settings| settings.keep));
        let pruned = spawn_blocking(move || saved_snapshots::prune(&directory, keep)).await;
        self.files = pruned.map_err(std::io::Error::other).flatten().map_err(|error| {
            format!("cannot list or prune {}: {error}", self.directory().display())
        })?;
        Ok(())
    }

    async fn save(&mut self, state: &ClusterState, now: UnixMillis) -> Result<(), SnapshotError> {
        let me = self.taker.group.me();
        let member = etcd_snapshot::own_sound_member(&mut self.etcd, state, &me).await?;
        let directory = self.directory();
        muster_files::create_private_directory(&directory).map_err(SaveError::from)?;
        let path = saved_snapshots::next_path(&directory, self.files.saved.last(), now);
        let bytes = etcd_snapshot::save(&member, &path, RESERVE).await?.size;
        info!(path = %path.display(), bytes, "saved a snapshot of etcd");
        Ok(())
    }

    /// Begins to upload the newest snapshot, if there is a destination.
    fn start_upload(&mut self) {
        let hooks = Some(self.taker.node.paths.config_dir.clone())
            .filter(|dir| dir.join(HOOK).symlink_metadata().is_ok());
        let has_destination = hooks.is_some() || self.destination.is_some();
        let newest = self.files.saved.last();
        let newest =
            newest.filter(|one| has_destination && (!one.is_uploaded || self.is_destination_new));
        let Some(snapshot) = newest.cloned() else {
            if self.upload.is_empty() {
                self.uploading = Retry::default();
            }
            return;
        };
        if !self.upload.is_empty() || !self.uploading.is_allowed() {
            return;
        }
        self.is_destination_new = false;
        let (taker, destination) = (self.taker.clone(), self.destination.clone());
        let new = || Progress { snapshot: snapshot.number, ..Progress::default() };
        let progress = Some(self.progress.clone()).filter(|it| it.snapshot == snapshot.number);
        let progress = progress.unwrap_or_else(new);
        self.upload.spawn(Box::pin(Upload { taker, snapshot, destination, hooks }.run(progress)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: the next attempt came up to 15 minutes after the clock was right.
    #[tokio::test(start_paused = true)]
    async fn a_step_of_the_clock_ends_the_backoff_of_snapshots() {
        let wrong = BackoffStart::new(UnixMillis::default());
        let mut retry = Retry(Some((String::new(), wrong, Duration::from_mins(15))));
        assert!(retry.is_allowed());
        retry.record(Err("etcd is starting".to_owned()));
        assert!(!retry.is_allowed());
        tokio::time::advance(RETRY.first).await;
        assert!(retry.is_allowed());
    }
}
