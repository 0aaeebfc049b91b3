//! The scheduled snapshots of this node.

use super::StatusWriter;
use crate::etcd::saved_snapshots::SnapshotFiles;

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
