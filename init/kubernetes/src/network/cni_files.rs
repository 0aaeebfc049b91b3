//! The configuration of the built-in pod network, in the directory where Multus and Istio look for it. Everything blocks.

use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_files::{PRIVATE_MODE, create_private_directory, replace_if_changed};
use muster_types::Subnet;
use serde_json::{Value, json};

use super::attachments::{NETWORK_NAME, remove_torn_records};
use super::local::BRIDGE_NAME;
use crate::host::{
    CNI_CONFIG, CNI_CONFIG_DIR, CNI_PLUGIN_DIRS, CNI_PLUGINS, KubernetesHost, USUAL_CNI_CONFIG_DIR,
};
use crate::json::items;

fn paths() -> [PathBuf; 2] {
    [CNI_CONFIG_DIR, USUAL_CNI_CONFIG_DIR].map(|dir| Path::new(dir).join(CNI_CONFIG))
}

/// Writes the file to both directories, because containerd chooses one at its start.
pub(super) fn write(host: &KubernetesHost, own: &[Subnet], mtu: u32) -> io::Result<()> {
    let [private, usual] = paths();
    create_private_directory(Path::new(CNI_CONFIG_DIR))?;
    replace_if_changed(
        &private,
        config(own, mtu, &Value::Null).to_string().as_bytes(),
        PRIVATE_MODE,
    )?;
    let present = fs::read(&usual)
        .ok()
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default();
    let wanted = config(own, mtu, &present);
    if wanted != present {
        let written = fs::create_dir_all(USUAL_CNI_CONFIG_DIR).and_then(|()| {
            Ok(replace_if_changed(&usual, wanted.to_string().as_bytes(), PRIVATE_MODE)?)
        });
        if host.cni_config_dir() == Path::new(USUAL_CNI_CONFIG_DIR) {
            written?;
        }
    }
    lend_plugins(host);
    Ok(())
}

/// Lets no further pod start.
pub(crate) fn remove() {
    for path in paths() {
        fs::remove_file(path).ok();
    }
}

/// Returns true if the file was written in this boot.
pub fn is_configured() -> bool {
    paths()[0].exists()
}

/// Removes what has outlasted a boot. No pod may start before the bridge and its filter exist.
pub fn forget_last_boot() {
    if !is_configured() {
        remove();
        remove_torn_records();
    }
}

/// Multus starts the plugins itself, and only from the usual directory.
fn lend_plugins(host: &KubernetesHost) {
    let usual = Path::new(CNI_PLUGIN_DIRS[0]);
    let has_multus = ["multus", "multus-shim"].iter().any(|name| usual.join(name).exists());
    let Some(own) = host.cni_plugin_dir().filter(|_| has_multus) else { return };
    for name in CNI_PLUGINS.iter().filter(|name| !usual.join(name).exists()) {
        // The next repair tries again.
        fs::read(own.join(name))
            .map(|program| replace_if_changed(&usual.join(name), &program, 0o755))
            .ok();
    }
}

/// Keeps the plugins that an add-on has chained in `present`. Leases of addresses are in memory: no pod survives a boot.
fn config(own: &[Subnet], mtu: u32, present: &Value) -> Value {
    let ranges: Vec<_> = own.iter().map(|subnet| json!([{"subnet": subnet}])).collect();
    let bridge = json!({
        "type": "bridge",
        "bridge": BRIDGE_NAME,
        "mtu": mtu,
        "isDefaultGateway": true,
        // A node that joins again gets another subnet.
        "forceAddress": true,
        "hairpinMode": true,
        "ipam": {"type": "host-local", "ranges": ranges, "dataDir": "/run/muster/ipam"},
    });
    let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    let chained = items(&present["plugins"])
        .filter(|one| one["type"] != "bridge" && one["type"] != "portmap");
    let plugins: Vec<_> = [&bridge, &portmap].into_iter().chain(chained).collect();
    json!({"cniVersion": "0.4.0", "name": NETWORK_NAME, "plugins": plugins})
}
