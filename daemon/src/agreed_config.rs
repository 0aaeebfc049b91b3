//! The cluster's configuration, read from the state or from a message. An error means that this version of Muster
//! cannot read it.

use muster_config::ClusterConfig;
use muster_messages::node::ConfigFile;
use muster_state::ClusterState;

/// Returns the configuration in force.
pub fn of_state(state: &ClusterState) -> Result<ClusterConfig, String> {
    let files = state.current_revision().map(|revision| revision.files.clone()).unwrap_or_default();
    ClusterConfig::parse(&files).map_err(|error| error.to_string())
}

/// Returns the configuration that these files make.
pub fn of_files(files: &[ConfigFile]) -> Result<ClusterConfig, String> {
    let files = files.iter().map(|file| (file.name.clone(), file.text.clone())).collect();
    ClusterConfig::parse(&files).map_err(|error| error.to_string())
}
