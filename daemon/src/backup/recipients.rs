//! Decides whom backups and snapshots are sealed for. Pure.

use muster_config::{ClusterConfig, SnapshotStore};
use muster_state::ClusterState;
use muster_state::feature_level::BACKUPS;

/// The reason why a cluster without recipients takes no backup.
pub(crate) const NO_KEY: &str =
    "the cluster has no key for backups; run `musterctl backup key backup.key`";

/// Returns the keys that backups are sealed for.
pub(crate) fn of_backups(state: &ClusterState, config: &ClusterConfig) -> Vec<String> {
    if state.feature_level() < BACKUPS {
        return Vec::new();
    }
    let of_state = || state.backup_key().map(str::to_owned).into_iter().collect();
    config.backup_recipients().unwrap_or_else(of_state)
}

/// Returns true if the bucket gets snapshots too. A key that opens the backups needs none: they have etcd's data.
pub(crate) fn needs_snapshots(store: &SnapshotStore, of_backups: &[String]) -> bool {
    store.recipients.iter().any(|key| !of_backups.contains(key))
}
