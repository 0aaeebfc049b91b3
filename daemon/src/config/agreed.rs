//! The cluster's configuration, read from the state or from a message. An error means that this version of Muster
//! cannot read it.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use muster_config::{
    ClusterConfig, ManagedFile, NodeSettings, RequiredDevices, settings_of_worker,
};
use muster_init::settings::{MachineSettings, ManagedResource, ResourceContent};
use muster_messages::node::ConfigFile;
use muster_os::paths::is_muster_os;
use muster_state::ClusterState;
use muster_types::{NodeName, Role};

use super::registries;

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

/// Reduces the files of a message to the settings of a worker. Takes as long as parsing them.
pub fn keep_settings_of(worker: &NodeName, files: &mut Vec<ConfigFile>) {
    let all = files.drain(..).map(|file| (file.name, file.text)).collect();
    let own = settings_of_worker(&all, worker);
    files.extend(own.into_iter().map(|(name, text)| ConfigFile { name, text }));
}

/// Returns the kernel parameters and files among the settings. One of `machine.files` replaces that of a registry.
pub fn resources(settings: NodeSettings, has_kubernetes: bool) -> MachineSettings {
    let NodeSettings {
        sysctls,
        files,
        labels: _,
        releases: _,
        kubernetes,
        devices: _,
        snapshots: _,
        etcd_flags: _,
        host: _,
        telemetry: _,
    } = settings;
    let sysctls = sysctls.into_iter().filter(|(path, _)| parameter_refusal(path).is_none());
    let parameters = sysctls.map(|(path, value)| {
        (ManagedResource::KernelParameter(path), ResourceContent::of_kernel_parameter(&value))
    });
    let files = files.into_iter().filter(|(path, file)| refusal(path, file).is_none());
    let files = files.map(|(path, file)| {
        (ManagedResource::File(path), ResourceContent::of_file(&file.content, file.mode))
    });
    let mut all =
        if has_kubernetes { registries::files(&kubernetes) } else { MachineSettings::new() };
    all.extend(parameters.chain(files));
    all
}

/// Returns the reason why this machine must not have a file.
fn refusal(path: &Path, file: &ManagedFile) -> Option<String> {
    muster_os::managed_files::refusal(path, file.mode).filter(|_| is_muster_os())
}

fn parameter_refusal(path: &str) -> Option<String> {
    muster_os::managed_files::parameter_refusal(path).filter(|_| is_muster_os())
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
    let reasons =
        paths.map(|path| (path, "has no effect: this node runs no Kubernetes".to_owned()));
    let files = settings.files.iter();
    let files =
        files.filter_map(|(path, file)| Some((path.display().to_string(), refusal(path, file)?)));
    let files = files.chain(
        settings.sysctls.keys().filter_map(|path| Some((path.clone(), parameter_refusal(path)?))),
    );
    let of_host = settings.host.beyond_checks().into_iter().filter(|_| !is_muster_os());
    let of_host = of_host.map(|path| {
        let has_vip =
            path.ends_with(".interfaces") && !settings.kubernetes.api_access.floating.is_empty();
        let except = if has_vip { ", except for its vip" } else { "" };
        (path, format!("has no effect{except}: it is managed by the host, which is not Muster OS"))
    });
    let reasons = reasons.chain(shutdown_without_logind(settings).filter(|_| has_kubernetes));
    reasons.chain(settings.telemetry.ineffective()).chain(files).chain(of_host).collect()
}

/// Returns kubelet's settings for a graceful shutdown, if it cannot ask systemd-logind to delay one.
fn shutdown_without_logind(settings: &NodeSettings) -> impl Iterator<Item = (String, String)> {
    let paths = settings.kubernetes.values().into_keys().filter(|path| {
        path.starts_with("machine.kubelet.extraConfig.shutdownGracePeriod")
            && !["/run/systemd/system", "/run/dbus/system_bus_socket"]
                .iter()
                .all(|one| Path::new(one).exists())
    });
    paths.map(|path| {
        (path, "has no effect: kubelet needs systemd-logind and D-Bus for it".to_owned())
    })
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
    // Muster OS creates links, and reports those that it cannot.
    if devices.links.is_empty() || is_muster_os() {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_become_files_on_a_node_with_kubernetes_unless_a_file_is_given() {
        let text = "machine:
  registries:
    mirrors: {'*': {endpoints: ['https://b', 'http://a:5000']}, own.example: {endpoints: ['https://c']}}
  files: [{path: /etc/containerd/certs.d/own.example/hosts.toml, content: own}]";
        let config =
            ClusterConfig::parse(&[("a.yaml".to_owned(), text.to_owned())].into()).unwrap();
        let settings = config.settings(&"a".parse().unwrap(), Role::Worker);
        let file = |directory: &str, text: &str| {
            let path = format!("/etc/containerd/certs.d/{directory}/hosts.toml");
            (ManagedResource::File(path.into()), ResourceContent::of_file(text, 0o644))
        };
        let hosts = r#"[host."https://b"]
capabilities = ["pull", "resolve"]
[host."http://a:5000"]
capabilities = ["pull", "resolve"]
"#;
        let own = file("own.example", "own");
        assert_eq!(resources(settings.clone(), false), MachineSettings::from([own.clone()]));
        assert_eq!(
            resources(settings, true),
            MachineSettings::from([file("_default", hosts), own])
        );
    }
}
