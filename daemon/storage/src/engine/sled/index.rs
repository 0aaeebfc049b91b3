//! The snapshots of sled's index (`snap.*`), made safe against a power cut while sled opens.
//!
//! At an open, sled replays its log and renames a new snapshot into place. Then it erases the segments that this
//! snapshot does not need, without a sync of the directory in between. After a power cut the old snapshot may be back,
//! without the segments that continue it. So the new snapshot is taken from a copy of the store, and is durable before
//! sled opens the store itself.

use std::fs;
use std::path::{Path, PathBuf};

use muster_files::PRIVATE_MODE;
use tracing::warn;

use crate::engine::copy::{copy_files, entries, files_in};
use crate::error::{StoreError, io_error};

/// Size of a segment of sled's file, in bytes: its default.
const SEGMENT: usize = 512 << 10;

/// Directory of the copy, within that of the store.
const COPY: &str = "replay";

/// Makes a snapshot of the whole log durable. `open` opens and closes sled in a directory.
///
/// A failure of the copy is only logged. A disk without room for it must not keep the node from starting, and damage
/// is reported by the open of the store itself.
pub(super) fn advance(
    dir: &Path,
    open: impl FnOnce(&Path) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    remove_leftovers(dir)?;
    // sled never erases its only segment.
    if !dir.join("db").metadata().is_ok_and(|file| file.len() > SEGMENT as u64) {
        return Ok(());
    }
    // A killed process may have left writes and names that are not durable.
    muster_files::sync_tree(dir)?;
    let copy = dir.join(COPY);
    match copy_store(dir, &copy).and_then(|()| open(&copy)).and_then(|()| adopt(&copy, dir)) {
        Ok(()) | Err(StoreError::Corrupt { .. }) => {}
        Err(error) => warn!(
            error = muster_types::error::chain(&error),
            "cannot replay a copy of the Raft store; a power cut during this start may damage it"
        ),
    }
    remove_leftovers(dir)
}

/// Replaces the snapshots of `dir` by the newest one of `copy`.
fn adopt(copy: &Path, dir: &Path) -> Result<(), StoreError> {
    let Some(newest) = snapshots(copy)?.into_iter().max() else { return Ok(()) };
    // Its name is the position of the log's end. At the border of a segment, sled would read on in the next one, which
    // may have the rest of a torn commit.
    let end = newest.extension().and_then(|hex| u64::from_str_radix(hex.to_str()?, 16).ok());
    if end.is_none_or(|end| end.is_multiple_of(SEGMENT as u64)) {
        return Ok(());
    }
    let target = dir.join(newest.file_name().unwrap_or_default());
    let bytes = fs::read(&newest).map_err(io_error("read", &newest))?;
    muster_files::replace(&target, &bytes, PRIVATE_MODE)?;
    let mut older = snapshots(dir)?.into_iter().filter(|path| *path != target);
    older.try_for_each(|path| fs::remove_file(&path).map_err(io_error("remove", &path)))
}

/// Copies the files of a store into a new directory.
fn copy_store(dir: &Path, copy: &Path) -> Result<(), StoreError> {
    muster_files::create_private_directory(copy)?;
    copy_files(&files_in(dir)?, copy)
}

/// Removes the copy, and snapshots left incomplete by a power cut: sled would report the store as corrupt.
fn remove_leftovers(dir: &Path) -> Result<(), StoreError> {
    for path in entries(dir)? {
        if path.ends_with(COPY) {
            fs::remove_dir_all(&path).map_err(io_error("remove", &path))?;
        } else if path.extension().is_some_and(|end| end == "generating" || end == "new") {
            fs::remove_file(&path).map_err(io_error("remove", &path))?;
        }
    }
    Ok(())
}

/// Returns the paths of the snapshots. Their names sort by age.
pub(super) fn snapshots(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let is_snapshot = |path: &PathBuf| path.file_stem().is_some_and(|stem| stem == "snap");
    Ok(entries(dir)?.into_iter().filter(is_snapshot).collect())
}
