//! The cluster's configuration, read from the state or from a message. An error means that this version of Muster
//! cannot read it.

use std::collections::BTreeMap;

use muster_config::{ClusterConfig, NodeSettings};
use muster_init::settings::{Content, Resource, Settings};
use muster_messages::node::ConfigFile;
use muster_state::ClusterState;
use muster_types::Role;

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

/// Returns the kernel parameters and files among the settings.
pub fn resources(settings: NodeSettings) -> Settings {
    let NodeSettings { sysctls, files, labels: _, releases: _, kubernetes: _ } = settings;
    let parameters = sysctls.into_iter().map(|(path, value)| {
        (Resource::KernelParameter(path), Content::of_kernel_parameter(&value))
    });
    let files = files
        .into_iter()
        .map(|(path, file)| (Resource::File(path), Content::of_file(&file.content, file.mode)));
    parameters.chain(files).collect()
}

/// Returns the settings that have no effect on this node, each with the reason.
pub fn ineffective(
    settings: &NodeSettings,
    role: Role,
    has_kubernetes: bool,
) -> BTreeMap<String, String> {
    let paths = settings.kubernetes.values().into_keys().filter(|path| {
        !has_kubernetes && (role == Role::ControlPlane || path.starts_with("machine."))
    });
    paths.map(|path| (path, "has no effect: this node runs no Kubernetes".to_owned())).collect()
}
