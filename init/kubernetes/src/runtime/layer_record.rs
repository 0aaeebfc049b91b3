//! The record of the layers whose files are known to be on the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use muster_files::{PRIVATE_MODE, replace_if_changed};
use muster_types::error::chain;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::layer_graph::{Snapshot, SnapshotId};

const FILE: &str = "layers.json";

/// Has the layers by their [`key`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LayerRecord {
    /// Those that existed before a sync of the disk.
    pub(super) synced: BTreeSet<String>,
    /// Those that a boot has found without a sync, and that are not verified yet. Each has the reason.
    pub(super) unverified: BTreeMap<String, String>,
}

/// Returns the key of a layer. One that was removed and unpacked again has another.
pub(super) fn key(id: &SnapshotId, layer: &Snapshot) -> String {
    format!("{} {} {}", id.snapshotter, id.name, layer.created)
}

pub(super) fn keys(snapshots: &BTreeMap<SnapshotId, Snapshot>) -> BTreeSet<String> {
    snapshots.iter().filter(|(_, one)| one.is_layer).map(|(id, layer)| key(id, layer)).collect()
}

impl LayerRecord {
    /// Returns `None` if there is none. A damaged one knows no layer. Blocks.
    pub(super) fn read(state_dir: &Path) -> io::Result<Option<Self>> {
        let bytes = match fs::read(state_dir.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        Ok(Some(serde_json::from_slice(&bytes).unwrap_or_else(|error| {
            warn!(error = chain(&error), "the record of synced layers is damaged");
            Self::default()
        })))
    }

    /// Blocks.
    pub(super) fn write(&self, state_dir: &Path) -> io::Result<()> {
        Ok(replace_if_changed(&state_dir.join(FILE), &serde_json::to_vec(self)?, PRIVATE_MODE)?)
    }

    /// Returns the record after a boot that has found these layers.
    pub(super) fn after_boot(&self, present: &BTreeSet<String>) -> Self {
        let reason = "its verification has not ended";
        let unverified = present.difference(&self.synced).map(|key| (key.clone(), reason.into()));
        Self { synced: present & &self.synced, unverified: unverified.collect() }
    }

    /// Returns the record after a sync of these layers. A sync brings back nothing that a power cut has lost.
    pub(super) fn after_sync(&self, present: &BTreeSet<String>) -> Self {
        let mut unverified = self.unverified.clone();
        unverified.retain(|key, _| present.contains(key));
        let synced = present.iter().filter(|key| !unverified.contains_key(*key)).cloned().collect();
        Self { synced, unverified }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(keys: &str) -> BTreeSet<String> {
        keys.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn a_layer_without_a_sync_before_the_boot_stays_unverified_until_it_is_gone() {
        let before = LayerRecord::default().after_sync(&set("old gone"));
        let after = before.after_boot(&set("old cut")).after_sync(&set("old cut new"));
        assert_eq!(after.synced, set("old new"));
        assert!(after.unverified.keys().eq(["cut"]));
        assert!(after.after_boot(&set("old cut new")).unverified.keys().eq(["cut"]));
        assert!(after.after_sync(&set("old new")).unverified.is_empty());
    }

    #[test]
    fn the_record_is_read_as_it_was_written_and_a_damaged_one_knows_no_layer() {
        let directory = tempfile::tempdir().unwrap();
        let read = || LayerRecord::read(directory.path()).unwrap();
        assert_eq!(read(), None);
        let record = LayerRecord {
            synced: ["overlayfs sha256:01 7.000000001".to_owned()].into(),
            unverified: [("native sha256:02 8.000000002".to_owned(), "why".to_owned())].into(),
        };
        record.write(directory.path()).unwrap();
        let path = directory.path().join(FILE);
        let sample = muster_compat::check("node/layers.json", &fs::read(&path).unwrap());
        assert_eq!(read(), Some(record));
        fs::write(&path, &sample[..9]).unwrap();
        assert_eq!(read(), Some(LayerRecord::default()));
    }
}
