//! The pods on the bridge, as the container runtime has recorded them in libcni's cache.

use std::path::Path;
use std::{fs, io};

use data_encoding::HEXLOWER_PERMISSIVE;
use muster_types::error::chain;
use serde_json::{Value, json};
use tracing::warn;

use super::links::{Link, MacAddress};
use super::local::BRIDGE_NAME;
use crate::host::KubernetesHost;
use crate::json::{items, text};
use crate::program;

/// Has a file for each interface of a pod. Its name begins with that of the network.
const CACHE_DIR: &str = "/var/lib/cni/results";

/// Name of the network in the configuration of the plugins.
pub(super) const NETWORK_NAME: &str = "muster";

/// Removes the records that a power cut has left empty or torn. libcni does not sync them, and with such a record the libcni of
/// containerd 1.6 can never stop the old sandbox, so that the pod gets no new one. Blocks.
pub(super) fn remove_torn_records() {
    for path in fs::read_dir(CACHE_DIR).into_iter().flatten().flatten().map(|file| file.path()) {
        let is_torn =
            fs::read(&path).is_ok_and(|bytes| serde_json::from_slice::<Value>(&bytes).is_err());
        if is_torn && let Err(error) = fs::remove_file(&path) {
            warn!(path = %path.display(), error = chain(&error), "cannot remove a torn record of CNI");
        }
    }
}

/// A pod's port of the bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgePort {
    /// Name of the end on the node: only letters and digits.
    pub(crate) name: String,
    /// The address of the end in the pod.
    pub(crate) mac: MacAddress,
}

impl BridgePort {
    /// Reads libcni's record of a sandbox.
    pub fn read(record: &Value) -> Option<Self> {
        let [_, port, inner] = interfaces(record)?;
        let name = text(&port["name"]);
        let is_plain = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
        is_plain.then_some(Self { name: name.to_owned(), mac: mac_of(inner)? })
    }
}

/// Returns the bridge, the end on the node and the end in the pod: the order in which the plugin `bridge` reports them.
fn interfaces(record: &Value) -> Option<[&Value; 3]> {
    let all: [_; 3] = items(&record["result"]["interfaces"]).collect::<Vec<_>>().try_into().ok()?;
    (all[0]["name"] == BRIDGE_NAME).then_some(all)
}

fn mac_of(interface: &Value) -> Option<MacAddress> {
    let digits = text(&interface["mac"]).replace(':', "");
    HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()?.try_into().ok()
}

/// One pod's pair of interfaces.
#[derive(Debug)]
pub(super) struct Attachment {
    /// Name of the end on the node.
    pub(super) port: String,
    /// Name of the end in the pod.
    pub(super) interface: String,
    /// Path of the pod's network namespace.
    pub(super) namespace: String,
    /// The address that the pod knows for its gateway.
    pub(super) bridge_mac: Option<MacAddress>,
    record: Value,
}

impl Attachment {
    /// Returns those whose ports are among `links`: the files outlast a boot. Blocks.
    pub(super) fn all(links: &[Link]) -> Vec<Self> {
        let prefix = format!("{NETWORK_NAME}-");
        let files = fs::read_dir(CACHE_DIR).into_iter().flatten().flatten();
        files
            .filter(|file| file.file_name().to_string_lossy().starts_with(&prefix))
            .filter_map(|file| {
                Self::read(serde_json::from_slice(&fs::read(file.path()).ok()?).ok()?)
            })
            .filter(|found| links.iter().any(|link| link.name == found.port))
            .collect()
    }

    fn read(record: Value) -> Option<Self> {
        let [bridge, port, inner] = interfaces(&record)?;
        Some(Self {
            port: text(&port["name"]).to_owned(),
            interface: text(&inner["name"]).to_owned(),
            namespace: text(&inner["sandbox"]).to_owned(),
            bridge_mac: mac_of(bridge),
            record,
        })
    }

    /// Lets the plugin `portmap` add the rules for the pod's host ports again, if it has any.
    pub(super) async fn restore_host_ports(&self, host: &KubernetesHost) -> io::Result<()> {
        let ports = &self.record["capabilityArgs"]["portMappings"];
        let Some(plugins) = host.cni_plugin_dir().filter(|_| items(ports).next().is_some()) else {
            return Ok(());
        };
        let config = json!({
            "cniVersion": self.record["result"]["cniVersion"],
            "name": NETWORK_NAME,
            "type": "portmap",
            "runtimeConfig": {"portMappings": ports},
            "prevResult": self.record["result"],
        });
        let mut portmap = program::command(&plugins.join(Path::new("portmap")));
        portmap.env("CNI_PATH", plugins).envs([
            ("CNI_COMMAND", "ADD"),
            ("CNI_CONTAINERID", text(&self.record["containerId"])),
            ("CNI_NETNS", &self.namespace),
            ("CNI_IFNAME", &self.interface),
        ]);
        program::feed(portmap, &config.to_string()).await
    }
}
