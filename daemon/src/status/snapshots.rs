//! The scheduled snapshots of this node.

use std::path::PathBuf;

use muster_types::UnixMillis;

use super::StatusWriter;

/// One snapshot on the disk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SavedSnapshot {
    pub(crate) number: u64,
    pub path: PathBuf,
    /// In whole seconds.
    pub time: UnixMillis,
    pub bytes: u64,
    pub is_uploaded: bool,
}

/// The contents of the directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotFiles {
    /// Oldest first.
    pub saved: Vec<SavedSnapshot>,
    /// Time of the newest snapshot that was uploaded. It may be deleted by now.
    pub last_upload: Option<UnixMillis>,
    /// The reason why an old file is still there.
    pub problem: Option<String>,
}

/// The snapshots on the disk, and the state of the schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotStatus {
    pub files: SnapshotFiles,
    /// Reason why the last one that was due is not saved, or not uploaded.
    pub problem: Option<String>,
}

impl StatusWriter {
    pub fn set_snapshots(&self, snapshots: SnapshotStatus) {
        self.set(|node| &mut node.snapshots, Some(snapshots));
    }
}
