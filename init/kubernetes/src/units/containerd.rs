//! containerd, apart from any other one on the machine. Containers keep running while it restarts.

use std::path::Path;

use muster_types::kubernetes::CONTAINERD;
use muster_units::supervisor::Privileges;
use muster_units::units::{ProgramVersion, UnitName};
use serde_json::json;

use super::definition::{Renderer, StartDependency, UnitDefinition, UnitProbe};
use super::drop_ins;
use crate::host::{
    CNI_PLUGIN_DIRS, CONTAINERD_SOCKET, KubernetesHost, REGISTRY_CONFIG_DIR, RUN_DIR,
    USUAL_CNI_CONFIG_DIR,
};
use crate::runtime::SANDBOX_IMAGE;

/// From this version on, containerd's transfer service can sync a layer. 2.4 can since 2.4.4, and ignores the key before.
const TRANSFER_SYNCS: ProgramVersion = ProgramVersion { major: 2, minor: 3, patch: 9 };

/// Directory of the programs with which the transfer service verifies an image before a pull.
const VERIFIER_DIR: &str = "/opt/containerd/image-verifier/bin";

/// Lets containerd 2.1 and later pull through the transfer service, which `image_pull_with_sync_fs` turns off.
const WITH_TRANSFER_SERVICE: &str =
    r#"plugins."io.containerd.grpc.v1.cri".image_pull_with_sync_fs = false"#;

pub(super) static UNIT: UnitDefinition = UnitDefinition {
    name: UnitName::new(CONTAINERD),
    after: StartDependency::Nothing,
    keys: &[],
    ports: &[],
    privileges: Privileges::ContainerHost,
    check: UnitProbe::Runtime,
    invalid_flags: &[],
    render,
};

fn render(unit: &mut Renderer<'_>) {
    let own = own_config(unit.host, unit.spec.network.has_bridge)
        + &unit.spec.registry_logins.as_containerd_tables();
    let added = unit.host.drop_ins.iter().chain(unit.spec.documents.containerd.values());
    // The operator's verifiers and settings of that service must stay in force. The node then syncs the layers itself.
    let needs_transfer = Path::new(VERIFIER_DIR).is_dir()
        || added.clone().any(|text| {
            text.contains("io.containerd.image-verifier") || text.contains("io.containerd.transfer")
        });
    let first = needs_transfer.then(|| WITH_TRANSFER_SERVICE.to_owned());
    unit.file(&["config"], "config.toml", drop_ins::merge(&own, first.iter().chain(added)));
}

/// Returns the configuration without drop-ins. containerd 2 reads its version 2 too.
///
/// Without `imports`, 2.3.9 and 2.4.4 would read `/etc/containerd/conf.d` themselves, with the keys that Muster leaves out.
///
/// Three keys make containerd sync a layer before it records the layer: `image_pull_with_sync_fs` (since 1.7.14) for a pull
/// through CRI, and `sync_fs` for the diff service (since 1.7.26) and for the transfer service. An older containerd ignores
/// them, and [`crate::runtime::LayerStore`] covers what they miss.
pub(super) fn own_config(host: &KubernetesHost, has_bridge: bool) -> String {
    let KubernetesHost { state_dir, has_systemd, may_lower_oom_score, .. } = host;
    let networks = host
        .containerd
        .filter(|_| has_bridge)
        .map_or(Path::new(USUAL_CNI_CONFIG_DIR), |(_, dir)| dir)
        .display();
    // Add-ons install their plugins in the usual directory. containerd searches several since 2.1.
    let (own, usual) = (host.cni_plugin_dir().map(Path::to_string_lossy), CNI_PLUGIN_DIRS[0]);
    let plugins = match own {
        Some(own) if host.containerd.is_some_and(|(version, _)| version.series() >= (2, 1)) => {
            format!("bin_dirs = {}", json!([own, usual]))
        }
        Some(own) if has_bridge => format!("bin_dir = {}", json!(own)),
        _ => format!("bin_dir = {}", json!(usual)),
    };
    // A string of JSON is one of TOML.
    let root = json!(state_dir.join(CONTAINERD).to_string_lossy());
    let restricts_oom_score = !may_lower_oom_score;
    let transfer = if host.containerd.is_some_and(|(version, _)| version >= TRANSFER_SYNCS) {
        "[plugins.\"io.containerd.transfer.v1.local\"]\nsync_fs = true\n"
    } else {
        ""
    };
    format!(
        r#"version = 2
imports = []
root = {root}
state = "{RUN_DIR}/containers"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[grpc]
address = "{CONTAINERD_SOCKET}"
[plugins."io.containerd.snapshotter.v1.overlayfs"]
upperdir_label = true
[plugins."io.containerd.service.v1.diff-service"]
sync_fs = true
{transfer}[plugins."io.containerd.grpc.v1.cri"]
enable_cdi = true
image_pull_with_sync_fs = true
sandbox_image = "{SANDBOX_IMAGE}"
restrict_oom_score_adj = {restricts_oom_score}
[plugins."io.containerd.grpc.v1.cri".cni]
{plugins}
conf_dir = "{networks}"
[plugins."io.containerd.grpc.v1.cri".registry]
config_path = "{REGISTRY_CONFIG_DIR}"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
Root = "{RUN_DIR}/runc"
SystemdCgroup = {has_systemd}"#
    )
}
