//! The extensions of `machine.extensions`.

use muster_config::HostConfig;

/// Runs at each boot, before the files of the network are written.
pub fn prepare(_config: &HostConfig) {}

/// Returns the names of the extensions that are active.
pub fn active() -> Vec<String> {
    Vec::new()
}
