//! Reads the settings of the machine itself from a document, and shows them.

mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;

use muster_types::Subnet;
use serde_json::{Value, json};

pub(super) use self::rules::check_host;
use super::api_access::is_only_floating;
use super::field::{ChangeImpact, Field, MappingList};
use super::fields::{NODE_FILE, machine, os as fields};
use super::os::{
    Addressing, BondConfig, BridgeConfig, DataDisk, DataPartition, DeviceSelector, DiskSelector,
    HostConfig, InstallConfig, InterfaceConfig, KernelModule, RouteConfig, VlanConfig,
};
use super::tree::YamlNode;

type RouteFields =
    (&'static Field<Option<Subnet>>, &'static Field<Option<IpAddr>>, &'static Field<Option<u32>>);

/// Returns the value, or the default of its type if the check has rejected it.
fn get<V: Default>(field: &Field<V>, within: &YamlNode) -> V {
    field.find(within).unwrap_or_default()
}

/// Returns the value if the document has the field, even an empty one.
fn given<V>(field: &Field<V>, root: &YamlNode) -> Option<V> {
    root.at(field.path()).and_then(|_| field.find(root))
}

fn items<T>(
    list: &Field<MappingList>,
    within: &YamlNode,
    read: impl Fn(&YamlNode) -> T,
) -> Option<Vec<T>> {
    within.at(list.entry().local_path()).map(|list| list.items().iter().map(read).collect())
}

fn routes(list: &Field<MappingList>, within: &YamlNode, fields: RouteFields) -> Vec<RouteConfig> {
    let route = |item: &YamlNode| RouteConfig {
        network: get(fields.0, item),
        gateway: get(fields.1, item),
        metric: get(fields.2, item),
    };
    items(list, within, route).unwrap_or_default()
}

fn read_vlan(item: &YamlNode) -> VlanConfig {
    let route =
        (&fields::VLAN_ROUTE_NETWORK, &fields::VLAN_ROUTE_GATEWAY, &fields::VLAN_ROUTE_METRIC);
    VlanConfig {
        vlan_id: get(&fields::VLAN_ID, item),
        addressing: Addressing {
            dhcp: get(&fields::VLAN_DHCP, item),
            addresses: get(&fields::VLAN_ADDRESSES, item),
            routes: routes(&fields::VLAN_ROUTES, item, route),
            mtu: get(&fields::VLAN_MTU, item),
        },
    }
}

fn read_interface(item: &YamlNode) -> InterfaceConfig {
    let route = (&fields::ROUTE_NETWORK, &fields::ROUTE_GATEWAY, &fields::ROUTE_METRIC);
    InterfaceConfig {
        interface: get(&fields::INTERFACE_NAME, item),
        device_selector: DeviceSelector {
            hardware_addr: get(&fields::SELECTOR_MAC, item),
            driver: get(&fields::SELECTOR_DRIVER, item),
            bus_path: get(&fields::SELECTOR_BUS, item),
            physical: get(&fields::SELECTOR_PHYSICAL, item),
        },
        addressing: Addressing {
            dhcp: get(&fields::DHCP, item),
            addresses: get(&fields::ADDRESSES, item),
            routes: routes(&fields::ROUTES, item, route),
            mtu: get(&fields::MTU, item),
        },
        vlans: items(&fields::VLANS, item, read_vlan).unwrap_or_default(),
        bond: item.at("bond").map(|_| BondConfig {
            interfaces: get(&fields::BOND_INTERFACES, item),
            mode: get(&fields::BOND_MODE, item),
            lacp_rate: get(&fields::BOND_LACP_RATE, item),
            xmit_hash_policy: get(&fields::BOND_HASH_POLICY, item),
            miimon: get(&fields::BOND_MIIMON, item),
            updelay: get(&fields::BOND_UP_DELAY, item),
            downdelay: get(&fields::BOND_DOWN_DELAY, item),
        }),
        bridge: item.at("bridge").map(|_| BridgeConfig {
            interfaces: get(&fields::BRIDGE_INTERFACES, item),
            stp: get(&fields::BRIDGE_STP, item),
        }),
    }
}

/// Omits items with only a floating address. A list of only those counts as absent.
fn read_interfaces(root: &YamlNode) -> Option<Vec<InterfaceConfig>> {
    let all = root.at(fields::INTERFACES.path())?.items();
    let links: Vec<_> =
        all.iter().filter(|item| !is_only_floating(item)).map(read_interface).collect();
    (all.is_empty() || !links.is_empty()).then_some(links)
}

fn read_disk(item: &YamlNode) -> DataDisk {
    let partition = |item: &YamlNode| DataPartition {
        mountpoint: get(&fields::MOUNTPOINT, item),
        // Talos writes 0 for the rest.
        size: get(&fields::PARTITION_SIZE, item).filter(|size| *size != 0),
        filesystem: get(&fields::FILE_SYSTEM, item),
        name: get(&fields::PARTITION_NAME, item),
    };
    let partitions = items(&fields::PARTITIONS, item, partition).unwrap_or_default();
    let encrypted = get(&fields::DISK_ENCRYPTED, item);
    DataDisk { device: get(&fields::DISK_DEVICE, item), partitions, encrypted }
}

impl InstallConfig {
    pub(super) fn read(root: &YamlNode) -> Self {
        Self {
            disk: get(&fields::INSTALL_DISK, root),
            selector: DiskSelector {
                size: get(&fields::DISK_SIZE, root),
                model: get(&fields::DISK_MODEL, root),
                serial: get(&fields::DISK_SERIAL, root),
                wwid: get(&fields::DISK_WWID, root),
            },
            image: get(&fields::INSTALL_IMAGE, root),
            wipe: get(&fields::INSTALL_WIPE, root),
            recovery_keys: get(&machine::RECOVERY_KEYS, root),
        }
    }
}

impl HostConfig {
    pub(super) fn read(root: &YamlNode) -> Self {
        Self {
            interfaces: read_interfaces(root),
            nameservers: given(&fields::NAMESERVERS, root),
            search_domains: given(&fields::SEARCH_DOMAINS, root),
            time_servers: given(&fields::TIME_SERVERS, root),
            env: given(&fields::ENV, root),
            modules: items(&fields::MODULES, root, |item| KernelModule {
                name: get(&fields::MODULE_NAME, item),
                parameters: get(&fields::MODULE_PARAMETERS, item),
            }),
            kernel_args: given(&fields::KERNEL_ARGS, root),
            disks: items(&fields::DISKS, root, read_disk),
            extensions: given(&fields::EXTENSIONS, root),
            merged_lists: None,
        }
    }

    /// Returns each field with its path; null if the document lacks it.
    fn all(&self) -> [(&'static str, Value); 9] {
        // No `..`: a new field must be listed.
        let Self {
            interfaces,
            nameservers,
            search_domains,
            time_servers,
            env,
            modules,
            kernel_args,
            disks,
            extensions,
            merged_lists: _,
        } = self;
        [
            (fields::INTERFACES.path(), json!(interfaces)),
            (fields::NAMESERVERS.path(), json!(nameservers)),
            (fields::SEARCH_DOMAINS.path(), json!(search_domains)),
            (fields::TIME_SERVERS.path(), json!(time_servers)),
            (fields::ENV.path(), json!(env)),
            (fields::MODULES.path(), json!(modules)),
            (fields::KERNEL_ARGS.path(), json!(kernel_args)),
            (fields::DISKS.path(), json!(disks)),
            (fields::EXTENSIONS.path(), json!(extensions)),
        ]
    }

    /// Returns true for a field that both documents have.
    pub fn has(path: &str) -> bool {
        Self::field_of(path) == Some(path)
    }

    /// Returns the field of both documents that has the setting at this path.
    pub fn field_of(path: &str) -> Option<&'static str> {
        let mut fields = Self::default().all().into_iter().map(|(field, _)| field);
        fields.find(|field| {
            path.strip_prefix(field).is_some_and(|below| below.is_empty() || below.starts_with('.'))
        })
    }

    /// Every setting as text, by its path in the document.
    pub fn values(&self) -> BTreeMap<String, String> {
        let given = self.all().into_iter().filter(|(_, value)| !value.is_null());
        given.map(|(path, value)| (path.to_owned(), show(&value))).collect()
    }

    /// Every setting that is not empty, as a document has it, by its path.
    pub fn as_written(&self) -> BTreeMap<String, Value> {
        let all = self.all().into_iter();
        all.filter_map(|(path, value)| Some((path.to_owned(), written("", value)?))).collect()
    }

    /// Returns the paths of the settings that only Muster OS knows. Any system checks the names of interfaces.
    pub fn beyond_checks(&self) -> Vec<String> {
        let is_only_named = |one: &InterfaceConfig| {
            *one == InterfaceConfig {
                interface: one.interface.clone(),
                ..InterfaceConfig::default()
            }
        };
        let interfaces = self.interfaces.clone().filter(|all| !all.iter().all(is_only_named));
        Self { interfaces, ..self.clone() }.values().into_keys().collect()
    }

    /// Returns true if the setting at this path takes effect at a boot.
    pub fn needs_reboot(path: &str) -> bool {
        let field = Self::field_of(path);
        NODE_FILE
            .fields()
            .any(|one| Some(one.path()) == field && one.disturbs() == ChangeImpact::Reboot)
    }
}

/// Returns the value of a key in the form of a document; `None` if it is empty.
fn written(key: &str, value: Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Bool(enabled) if key == "stp" => Some(json!({ "enabled": enabled })),
        Value::Array(items) => {
            let items: Vec<_> = items.into_iter().filter_map(|item| written("", item)).collect();
            (!items.is_empty()).then(|| items.into())
        }
        Value::Object(pairs) => {
            let pair = |(key, value): (String, Value)| written(&key, value).map(|own| (key, own));
            let pairs: serde_json::Map<_, _> = pairs.into_iter().filter_map(pair).collect();
            (!pairs.is_empty()).then(|| pairs.into())
        }
        scalar => Some(scalar),
    }
}

/// Shows a value without its empty parts. An interface that has only a name is that name.
fn show(value: &Value) -> String {
    let nested = |value: &Value| match show(value) {
        text if value.is_array() && !text.is_empty() => format!("[{text}]"),
        text => text,
    };
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(show).collect::<Vec<_>>().join(", "),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(key, value)| (key.as_str(), nested(value)));
            let fields: Vec<_> = fields.filter(|(_, text)| !text.is_empty()).collect();
            let pairs: Vec<_> = fields.iter().map(|(key, text)| format!("{key}: {text}")).collect();
            match &fields[..] {
                [] => String::new(),
                [("interface", name)] => name.clone(),
                _ => format!("{{{}}}", pairs.join(", ")),
            }
        }
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}
