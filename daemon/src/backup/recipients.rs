//! Decides whom backups are sealed for. Pure.

use muster_config::ClusterConfig;
use muster_state::ClusterState;
use muster_state::feature_level::BACKUPS;

/// The reason why a cluster without recipients takes no backup.
pub(crate) const NO_KEY: &str =
    "the cluster has no key for backups; run `musterctl backup key cluster-backup.key`";

/// Returns the keys that backups are sealed for.
pub(crate) fn of_backups(state: &ClusterState, config: &ClusterConfig) -> Vec<String> {
    if state.feature_level() < BACKUPS {
        return Vec::new();
    }
    let of_state = || state.backup_key().map(str::to_owned).into_iter().collect();
    config.backup_recipients().unwrap_or_else(of_state)
}
