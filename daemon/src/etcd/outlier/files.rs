//! The files of a member's replacement. Each function blocks.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use muster_files::PRIVATE_MODE;
use muster_types::UnixMillis;
use muster_types::etcd::EtcdGeneration;
use muster_units::units::etcd::dir::EtcdDir;

use crate::process::clock;

/// Time between two replacements on one node. A disk that damages data again needs a person.
const MIN_INTERVAL: Duration = Duration::from_hours(24);

/// Returns the directory with the data of the last member that was given up. It lies in etcd's, which may be a disk of
/// its own.
pub(super) fn set_aside_path(dir: &EtcdDir) -> PathBuf {
    dir.root().join("set-aside")
}

/// Returns the file that exists from the stop of a wrong member until its successor has equal data.
pub(crate) fn replacement_marker(dir: &EtcdDir) -> PathBuf {
    dir.root().join("must-disarm")
}

/// Keeps etcd from starting on these data again.
pub(super) fn mark_wrong(dir: &EtcdDir, generation: EtcdGeneration) -> io::Result<()> {
    muster_files::replace(&replacement_marker(dir), &[], PRIVATE_MODE)?;
    Ok(muster_files::replace(&dir.wrong_data_marker(generation), &[], PRIVATE_MODE)?)
}

/// Moves the data of a stopped member aside. Returns false, and leaves them, if others were moved within the last day.
pub(super) fn set_aside(dir: &EtcdDir, generation: EtcdGeneration) -> io::Result<bool> {
    let data = dir.data(generation);
    let kept = set_aside_path(dir);
    if kept.try_exists()? {
        let last = UnixMillis::from(kept.metadata()?.modified()?);
        if clock::now_millis().abs_diff(last) < MIN_INTERVAL {
            return Ok(false);
        }
        fs::remove_dir_all(&kept)?;
    }
    // Its time of change becomes that of the replacement.
    File::open(&data)?.set_modified(clock::now())?;
    fs::rename(data, kept)?;
    muster_files::sync_directory(dir.root())?;
    Ok(true)
}
