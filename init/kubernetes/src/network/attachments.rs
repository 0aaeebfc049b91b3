//! The pods on the bridge, as the container runtime has recorded them in libcni's cache.

use std::path::Path;
use std::{fs, io};

use data_encoding::HEXLOWER_PERMISSIVE;
use serde_json::{Value, json};

use super::links::{Link, MacAddress};
use super::local::BRIDGE_NAME;
use crate::api::{items, text};
use crate::host::KubernetesHost;
use crate::program;

/// Has a file for each interface of a pod. Its name begins with that of the network.
const CACHE_DIR: &str = "/var/lib/cni/results";

/// Name of the network in the configuration of the plugins.
pub(super) const NETWORK_NAME: &str = "muster";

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
        let all: Vec<_> = items(&record["result"]["interfaces"]).collect();
        // The order in which the plugin `bridge` reports them.
        let [bridge, port, inner] = all[..] else { return None };
        if bridge["name"] != BRIDGE_NAME {
            return None;
        }
        let mac = HEXLOWER_PERMISSIVE.decode(text(&bridge["mac"]).replace(':', "").as_bytes());
        Some(Self {
            port: text(&port["name"]).to_owned(),
            interface: text(&inner["name"]).to_owned(),
            namespace: text(&inner["sandbox"]).to_owned(),
            bridge_mac: mac.ok().and_then(|bytes| bytes.try_into().ok()),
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
