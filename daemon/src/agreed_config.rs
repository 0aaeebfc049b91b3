//! The cluster's configuration, read from the state or from a message. An error means that this version of Muster
//! cannot read it.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt as _;

use muster_config::{ClusterConfig, NodeSettings, RequiredDevices};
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
    let NodeSettings {
        sysctls,
        files,
        labels: _,
        releases: _,
        kubernetes: _,
        devices: _,
        snapshots: _,
    } = settings;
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

/// Returns the devices that this machine lacks, each with a message. May block.
pub fn missing_devices(devices: &RequiredDevices) -> BTreeMap<String, String> {
    let mut missing = BTreeMap::new();
    if let Some(disk) = &devices.disk
        && !disk.metadata().is_ok_and(|found| found.file_type().is_block_device())
    {
        missing.insert(
            disk.display().to_string(),
            "the machine has no such disk; see `musterctl disks`".to_owned(),
        );
    }
    if devices.links.is_empty() {
        return missing;
    }
    let present = muster_machine::interfaces();
    for link in &devices.links {
        let why = match &present {
            Ok(present) if present.iter().any(|one| one.name == *link) => continue,
            Ok(_) => "the machine has no such link; see `musterctl interfaces`".to_owned(),
            Err(error) => format!("cannot list the links: {error}"),
        };
        missing.insert(link.clone(), why);
    }
    missing
}
