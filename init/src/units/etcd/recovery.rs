//! Makes a stopped member the only one of its cluster, and raises its revision.
//!
//! The revision must not change before etcd has applied its whole log: a transaction in it may compare
//! revisions. So etcd first runs once where no client finds it, until it has taken a Raft snapshot. Its
//! database is complete then, and later members get that database instead of the log.
//!
//! That run would ruin a log that the database is ahead of (etcd issue 22646), so such a member is restored from its
//! database first.

use std::fs::File;
use std::io;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use muster_backup::{
    BackupError, REVISION_STEP, copy_with_checksum, forget_cluster, raise_revision, read_revision,
};
use muster_files::{PRIVATE_MODE, PendingFile};
use muster_types::UnixMillis;
use muster_types::error::chain;
use muster_types::etcd::EtcdPeer;
use tracing::{info, warn};

use super::corruption_checks;
use super::data_end::{DataEnd, DataEndError};
use super::dir::{EtcdDir, EtcdDirError, GenerationState};
use super::log_errors::last_error;
use super::spec::EtcdSpec;
use super::start_record::RecoveryRecord;
use super::wal::{WalEnd, WalError};
use crate::logs::ProcessLog;
use crate::supervisor::{CommandSpec, TemporaryProcess};

/// Time limit for etcd to load 8 GiB and apply its log. The next start tries again.
const TIMEOUT: Duration = Duration::from_mins(15);

/// Name of the snapshot in the state directory that has the data from before the last recovery.
const COPY: &str = "etcd-before-recovery.snapshot";

/// Bytes that the copy leaves for the logs of etcd and Raft.
const RESERVE: u64 = 256 << 20;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Flags of the first run. An election and the member's announcement are two entries, which cause a snapshot.
const FLAGS: [(&str, &str); 3] = [
    ("--force-new-cluster=", "true"),
    ("--snapshot-count=", "1"),
    ("--listen-client-urls=", "https://127.0.0.1:0"),
];

/// Reason why a recovery is not finished. It may be repeated.
#[derive(Debug, thiserror::Error)]
pub(super) enum EtcdRecoveryError {
    #[error("cannot run etcd for the recovery")]
    Run(#[from] io::Error),
    #[error("etcd has not applied its log for the recovery: {0}")]
    Incomplete(String),
    #[error("cannot change etcd's `db` file; `musterctl etcd restore` replaces it")]
    Database(#[from] BackupError),
    #[error(transparent)]
    DataEnd(#[from] DataEndError),
    #[error(transparent)]
    EtcdDir(#[from] EtcdDirError),
    #[error(transparent)]
    Wal(#[from] WalError),
}

/// Carries out the recovery of this spec, unless it is over. Blocks.
pub(super) fn run(
    dir: &EtcdDir,
    spec: &EtcdSpec,
    command: &CommandSpec,
    log: &ProcessLog,
) -> Result<(), EtcdRecoveryError> {
    let (Some(timeline), GenerationState::Intact(record)) =
        (spec.recovery, dir.generation_state(spec.generation)?)
    else {
        return Ok(());
    };
    let (data, database) = (dir.data(spec.generation), dir.database(spec.generation));
    let begun = record.recovery.filter(|begun| begun.timeline >= timeline);
    let term = WalEnd::read(&data)?.current_term();
    if begun.is_some_and(|begun| begun.is_over(term)) {
        return Ok(());
    }
    if begun.is_none() {
        let copy = dir.root().with_file_name(COPY);
        match save_copy(&database, &copy) {
            Ok(()) => info!(path = %copy.display(), "etcd's data are saved before the recovery"),
            Err(error) => {
                warn!(error = chain(&error), "etcd's data are not saved before the recovery");
            }
        }
    }
    let write = |from_term, revision| {
        let timeline = begun.map_or(timeline, |begun| begun.timeline);
        let mut record = record.clone();
        record.recovery = Some(RecoveryRecord { timeline, from_term, revision });
        dir.write(spec.generation, &record)
    };
    let revision = match begun.and_then(|begun| begun.revision) {
        Some(revision) => revision,
        None => (read_revision(&database)? + REVISION_STEP).max(clock_revision()),
    };
    write(Some(term), Some(revision))?;
    let end = DataEnd::read(dir, spec.generation, &record)?;
    if end.is_database_ahead {
        restore_from_database(dir, spec, end)?;
    }
    warn!("starting etcd as the only member of its cluster");
    apply_log(&data, command.clone(), log)?;
    raise_revision(&database, revision)?;
    info!(revision, "raised and compacted etcd's revision");
    Ok(write(None, None)?)
}

/// Returns the microseconds since 1970. A restored disk may lack an earlier raise, and no etcd writes that fast.
fn clock_revision() -> i64 {
    #[expect(
        clippy::disallowed_methods,
        reason = "a start check runs long after its spec was made"
    )]
    let now = SystemTime::now();
    UnixMillis::from(now).as_millis().saturating_mul(1_000)
}

/// Saves a database as a snapshot, if that leaves as much space again.
fn save_copy(database: &Path, to: &Path) -> io::Result<()> {
    let (file, disk) = (File::open(database)?, rustix::fs::statvfs(muster_files::parent(to))?);
    if disk.f_bavail.saturating_mul(disk.f_frsize) < 2 * file.metadata()?.len() + RESERVE {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let copy = PendingFile::create(to, PRIVATE_MODE)?;
    copy_with_checksum(file, &copy.handle()?)?;
    copy.commit()?;
    Ok(())
}

/// Gives the database a new log, in which this member is the only one. The database changes last: until then it is
/// ahead of the new log too, so a power cut repeats everything.
fn restore_from_database(
    dir: &EtcdDir,
    spec: &EtcdSpec,
    end: DataEnd,
) -> Result<(), EtcdRecoveryError> {
    let data = dir.data(spec.generation);
    let log = WalEnd::read(&data)?;
    warn!(
        database_index = end.index,
        log_index = log.index,
        "etcd's database is ahead of its log; restoring the member from the database"
    );
    let own = EtcdPeer { name: spec.name.clone(), url: spec.initial_peer_url() };
    log.start_over(&data, &own, log.current_term().max(end.term))?;
    Ok(forget_cluster(&dir.database(spec.generation))?)
}

/// Runs etcd without its other members and without clients, until it has a snapshot from after its election.
fn apply_log(
    data: &Path,
    mut command: CommandSpec,
    log: &ProcessLog,
) -> Result<(), EtcdRecoveryError> {
    let before = WalEnd::read(data)?;
    before.commit_all()?;
    corruption_checks::skip_initial(&mut command);
    for (flag, value) in FLAGS {
        command.arguments.retain(|given| !given.as_encoded_bytes().starts_with(flag.as_bytes()));
        command.arguments.push(format!("{flag}{value}").into());
    }
    let is_done = |end: &WalEnd| end.snapshot_term() > before.current_term();
    let (mut etcd, start) = (TemporaryProcess::start(&command, log)?, Instant::now());
    while etcd.is_running()
        && start.elapsed() < TIMEOUT
        && !WalEnd::read(data).is_ok_and(|end| is_done(&end))
    {
        sleep(POLL_INTERVAL);
    }
    let last_lines = etcd.stop()?;
    let after = WalEnd::read(data)?;
    if !is_done(&after) {
        let why = last_error(&last_lines).unwrap_or_else(|| "see `musterctl logs etcd`".to_owned());
        return Err(EtcdRecoveryError::Incomplete(why));
    }
    // etcd ignores a snapshot beyond its stored commit index.
    Ok(after.commit_all()?)
}
