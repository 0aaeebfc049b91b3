//! The settings of the machine itself: network, time, kernel and disks. Muster OS applies them; on another system the
//! host manages them.

pub(crate) mod kinds;
mod selectors;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use muster_types::Subnet;
use serde::{Deserialize, Serialize};

pub use self::selectors::{DeviceSelector, DiskSelector};

pub use muster_types::wire::MACHINE;

/// The settings of a running machine. `None`: the document does not have the field.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HostConfig {
    pub interfaces: Option<Vec<InterfaceConfig>>,
    pub nameservers: Option<Vec<IpAddr>>,
    pub search_domains: Option<Vec<String>>,
    pub time_servers: Option<Vec<String>>,
    pub env: Option<BTreeMap<String, String>>,
    pub modules: Option<Vec<KernelModule>>,
    pub kernel_args: Option<Vec<String>>,
    pub disks: Option<Vec<DataDisk>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub extensions: Option<Vec<String>>,
    /// Only in the settings of a cluster whose lists merge: its lists with identities, as they are written and with
    /// their directives, by their paths.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub merged_lists: Option<BTreeMap<String, serde_json::Value>>,
}

/// An item of `machine.network.interfaces`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct InterfaceConfig {
    pub interface: Option<String>,
    pub device_selector: DeviceSelector,
    #[serde(flatten)]
    pub addressing: Addressing,
    pub vlans: Vec<VlanConfig>,
    pub bond: Option<BondConfig>,
    pub bridge: Option<BridgeConfig>,
}

/// What an interface and a VLAN have in common.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Addressing {
    pub dhcp: Option<bool>,
    /// With their prefix lengths.
    pub addresses: Vec<String>,
    pub routes: Vec<RouteConfig>,
    pub mtu: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteConfig {
    pub network: Option<Subnet>,
    pub gateway: Option<IpAddr>,
    pub metric: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VlanConfig {
    pub vlan_id: u32,
    #[serde(flatten)]
    pub addressing: Addressing,
}

/// Times are in milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BondConfig {
    pub interfaces: Vec<String>,
    pub mode: String,
    pub lacp_rate: Option<String>,
    pub xmit_hash_policy: Option<String>,
    pub miimon: u32,
    pub updelay: Option<u32>,
    pub downdelay: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BridgeConfig {
    pub interfaces: Vec<String>,
    pub stp: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KernelModule {
    pub name: String,
    pub parameters: Vec<String>,
}

/// An item of `machine.disks`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataDisk {
    pub device: PathBuf,
    pub partitions: Vec<DataPartition>,
    /// Of its new partitions; `None`: as the node's state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encrypted: Option<bool>,
}

/// It has either a mount point or a name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataPartition {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mountpoint: Option<PathBuf>,
    /// In bytes; `None` for the rest of the disk.
    pub size: Option<u64>,
    /// Of a new partition; `None` for ext4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filesystem: Option<String>,
    /// Of a raw partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

impl DataPartition {
    /// Returns where pods find it: its mount point, or the link to a raw one.
    pub fn point(&self) -> PathBuf {
        let link = || Path::new("/dev/muster").join(self.name.as_deref().unwrap_or_default());
        self.mountpoint.clone().unwrap_or_else(link)
    }

    /// Returns the bytes below which its file system cannot be made, with room for the header of an encrypted one.
    pub fn min_size(&self) -> u64 {
        if self.filesystem.as_deref() == Some("xfs") { 320 << 20 } else { 0 }
    }
}

/// `machine.install` apart from the kernel's arguments, and the encryption of the disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InstallConfig {
    pub disk: Option<PathBuf>,
    pub selector: DiskSelector,
    pub image: Option<String>,
    pub wipe: bool,
    /// Public keys of age; empty for a disk without encryption.
    pub recovery_keys: Vec<String>,
}

impl InterfaceConfig {
    /// Returns the members of its bond, or the ports of its bridge.
    pub fn members(&self) -> &[String] {
        let bond = self.bond.as_ref().map(|bond| &bond.interfaces);
        bond.or(self.bridge.as_ref().map(|bridge| &bridge.interfaces)).map_or(&[], Vec::as_slice)
    }
}

impl HostConfig {
    /// Returns these settings, with each field that `over` has replaced as a whole.
    #[must_use]
    pub fn with(self, over: Self) -> Self {
        Self {
            interfaces: over.interfaces.or(self.interfaces),
            nameservers: over.nameservers.or(self.nameservers),
            search_domains: over.search_domains.or(self.search_domains),
            time_servers: over.time_servers.or(self.time_servers),
            env: over.env.or(self.env),
            modules: over.modules.or(self.modules),
            kernel_args: over.kernel_args.or(self.kernel_args),
            disks: over.disks.or(self.disks),
            extensions: over.extensions.or(self.extensions),
            merged_lists: None,
        }
    }

    /// Returns only the settings that take effect at a boot. An empty one counts as absent.
    #[must_use]
    pub fn at_boot(&self) -> Self {
        // No `..`: a new field must be put on one side.
        let Self {
            interfaces: _,
            nameservers: _,
            search_domains: _,
            time_servers: _,
            env,
            modules,
            kernel_args,
            disks,
            extensions,
            merged_lists: _,
        } = self.clone();
        Self {
            env: env.filter(|all| !all.is_empty()),
            modules: modules.filter(|all| !all.is_empty()),
            kernel_args: kernel_args.filter(|all| !all.is_empty()),
            disks: disks.filter(|all| !all.is_empty()),
            extensions: extensions.filter(|all| !all.is_empty()),
            ..Self::default()
        }
    }
}

/// Omits the values: a proxy's URL may have a password.
impl std::fmt::Debug for HostConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HostConfig").field("interfaces", &self.interfaces).finish_non_exhaustive()
    }
}
