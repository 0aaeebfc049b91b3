//! A number in the state directory and in etcd's, which may be a disk of its own. If that one has a lower number, it
//! alone has gone back, and Muster's log does not show it.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use muster_files::PRIVATE_MODE;
use tokio::task::spawn_blocking;

use crate::controller::RoundReport;
use crate::machine::state_dir::StateDir;
use crate::process::tick::next_tick;
use crate::raft::RaftGroup;

const NAME: &str = "stamp";

const INTERVAL: Duration = Duration::from_secs(2);

/// Returns 0 for a file that is missing, or that a power cut has left empty.
fn read(directory: &Path) -> io::Result<u64> {
    match fs::read(directory.join(NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        bytes => Ok(bytes?.try_into().map_or(0, u64::from_le_bytes)),
    }
}

/// Writes within one sector, so that etcd's own writes wait for no commit of the file system's journal.
fn write(directory: &Path, number: u64) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).mode(PRIVATE_MODE).open(directory.join(NAME))?;
    file.write_all_at(&number.to_le_bytes(), 0)?;
    file.sync_data()
}

/// Blocks. A directory without a number has lost all its data, which etcd's unit notices.
pub(super) fn has_etcd_gone_back(state_dir: &Path) -> io::Result<bool> {
    Ok((1..read(state_dir)?).contains(&read(&StateDir::etcd_in(state_dir))?))
}

/// Blocks. etcd's number comes first, so that no power cut leaves it behind.
pub(super) fn raise(state_dir: &Path) -> io::Result<()> {
    let (etcd, number) = (StateDir::etcd_in(state_dir), read(state_dir)?.saturating_add(1));
    muster_files::create_private_directory(&etcd)?;
    write(&etcd, number)?;
    write(state_dir, number)
}

/// Raises the number after writes to etcd. Never returns.
pub(super) async fn run(group: RaftGroup, state_dir: PathBuf, mut report: RoundReport<'_>) {
    let mut stamped = None;
    loop {
        next_tick(INTERVAL).await;
        let revision = Some(group.state().recorded_revision());
        if revision == stamped || group.standing().borrow().holds_etcd {
            continue;
        }
        let state_dir = state_dir.clone();
        let raised = spawn_blocking(move || raise(&state_dir)).await.map_err(io::Error::from);
        match raised.flatten().context("cannot write the file `stamp`") {
            Ok(()) => {
                stamped = revision;
                report.success();
            }
            Err(error) => drop(report.failure(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lower_number_of_etcd_counts() {
        let state = tempfile::tempdir().unwrap();
        let (state, etcd) = (state.path(), StateDir::etcd_in(state.path()));
        raise(state).unwrap();
        raise(state).unwrap();
        // 3 is what a power cut between the two writes leaves.
        for (number, has_gone_back) in [(1, true), (2, false), (3, false)] {
            write(&etcd, number).unwrap();
            assert_eq!(has_etcd_gone_back(state).unwrap(), has_gone_back);
        }
        fs::remove_dir_all(etcd).unwrap();
        assert!(!has_etcd_gone_back(state).unwrap());
    }
}
