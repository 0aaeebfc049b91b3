//! The fields that the `node.yaml` of a rebuilt cluster takes from the file of one lost machine.

use super::ConfigDocument;
use super::fields::cluster::FOUNDERS;
use super::fields::machine::{ADDRESSES, HOSTNAME, RECOVERY_KEYS, ROLE};
use super::fields::os::{
    self, DISK_SERIAL, DISK_WWID, INSTALL_IMAGE, INSTALL_WIPE, INTERFACES, SELECTOR_MAC, VLANS,
};
use super::fields::patches::{PATCH, PATCHES};
use super::problem::Problems;
use super::source::to_json;
use super::tree::{self, Value, YamlNode};
use super::{workers, write};

/// The only part of the section `cluster` that is not new in a rebuilt cluster.
const CLUSTER_NETWORK: &str = "cluster.network";
const DISK_SELECTOR: &str = "machine.install.diskSelector";

/// The machines that get the new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heirs {
    /// One, in place of the only member. It may have that one's interfaces and disk.
    OneMachine,
    Machines,
    /// They have nothing in common with the lost ones, as the nodes of a local cluster and real machines.
    OtherKind,
}

/// The result of [`inherit`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct InheritedFields {
    /// A merge patch for a new document.
    pub patch: String,
    /// Each as `PATH: VALUE`.
    pub left_out: Vec<String>,
    /// The file makes each of its machines a control-plane node.
    pub is_for_control_plane: bool,
}

/// Returns the fields of a lost machine's document that hold for its heirs. Whichever machine was encrypted is so again,
/// for `recovery_key` alone. `None` for a document that is not valid.
pub fn inherit(text: &str, heirs: Heirs, recovery_key: &str) -> Option<InheritedFields> {
    let text = workers::without_secrets(text)?;
    ConfigDocument::parse_without_token(&text).ok()?;
    let mut old = tree::load(&text, &mut Problems::default())?;
    let (mut left_out, mut sections) = (Vec::new(), vec![CLUSTER_NETWORK]);
    if heirs != Heirs::OtherKind {
        left_out = remove_unshared(&mut old, heirs);
        replace_recovery_keys(&mut old, recovery_key);
        sections.extend(["machine", PATCHES.path()]);
    }
    let mut patch = YamlNode::mapping(0);
    for (path, section) in sections.into_iter().filter_map(|path| Some((path, old.at(path)?))) {
        patch.set(path, section.clone());
    }
    let is_for_control_plane =
        patch.at(ROLE.path()).is_some_and(|it| to_json(it) == "control-plane");
    Some(InheritedFields { patch: write::document(&patch), left_out, is_for_control_plane })
}

/// A patch names its machines, so it keeps their names and addresses.
fn remove_unshared(root: &mut YamlNode, heirs: Heirs) -> Vec<String> {
    // The release may be older than the backup, and nobody has said that the disks of other machines may be erased.
    let of_installation = [INSTALL_IMAGE.path(), INSTALL_WIPE.path()];
    let mut paths = of_installation.to_vec();
    paths.extend([FOUNDERS.path(), HOSTNAME.path(), ADDRESSES.path()]);
    if has_needless_role(root) {
        paths.push(ROLE.path());
    }
    let is_shared = heirs == Heirs::Machines;
    if is_shared && [&DISK_SERIAL, &DISK_WWID].iter().any(|field| is_exact(root.at(field.path()))) {
        paths.push(DISK_SELECTOR);
    }
    let describe = |path: &str, node: &YamlNode| format!("{path}: {}", to_json(node));
    let mut left_out = Vec::new();
    for path in paths {
        left_out.extend(root.at(path).map(|node| describe(path, node)));
        root.remove_at(path);
    }
    for item in root.items_mut(PATCHES.path()) {
        for path in of_installation.map(|it| format!("{}.{it}", PATCH.entry().local_path())) {
            let shown = format!("{}[].{path}", PATCHES.path());
            left_out.extend(item.at(&path).map(|node| describe(&shown, node)));
            item.remove_at(&path);
        }
    }
    if is_shared && let Some(list) = root.at_mut(INTERFACES.path()).filter(|it| it.is_list()) {
        let (own, shared): (Vec<_>, _) = list.take_items().into_iter().partition(is_of_one_machine);
        left_out.extend(own.iter().map(|item| describe(INTERFACES.path(), item)));
        list.value = Value::List(shared);
    }
    left_out
}

/// Returns true for a fixed role that `auto` can replace. It cannot where patches choose disks or interfaces by role.
fn has_needless_role(root: &YamlNode) -> bool {
    if root.at(ROLE.path()).is_none_or(|role| to_json(role) == "auto") {
        return false;
    }
    let mut with_auto = root.clone();
    with_auto.add_text(ROLE.path(), "auto");
    with_auto.remove_at(HOSTNAME.path());
    let any = "any".parse().expect("a node name");
    ConfigDocument::parse_without_token(&write::document(&with_auto))
        .and_then(|document| document.check_devices_of_any_machine(&any))
        .is_ok()
}

fn is_of_one_machine(interface: &YamlNode) -> bool {
    let addresses = os::ADDRESSES.entry().local_path();
    let vlans = interface.at(VLANS.entry().local_path()).map_or(&[][..], YamlNode::items);
    let is_static = |link: &YamlNode| link.at(addresses).is_some_and(|it| !it.items().is_empty());
    vlans.iter().chain([interface]).any(is_static)
        || is_exact(interface.at(SELECTOR_MAC.entry().local_path()))
}

/// Returns true for a pattern without a wildcard.
fn is_exact(pattern: Option<&YamlNode>) -> bool {
    let value = pattern.map(|node| &node.value);
    matches!(value, Some(Value::Scalar { text, .. }) if !text.contains(['*', '?']))
}

/// The former private keys may be lost with the cluster.
fn replace_recovery_keys(root: &mut YamlNode, key: &str) {
    let replace = |keys: Option<&mut YamlNode>| {
        if let Some(keys) = keys.filter(|keys| keys.is_list()) {
            let value = Value::Scalar { text: key.to_owned().into(), quoted: true };
            keys.value = Value::List(vec![YamlNode { line: 0, value }]);
        }
    };
    replace(root.at_mut(RECOVERY_KEYS.path()));
    let in_patch = format!("{}.{}", PATCH.entry().local_path(), RECOVERY_KEYS.path());
    for patch in root.items_mut(PATCHES.path()) {
        replace(patch.at_mut(&in_patch));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const CLUSTER: &str = "
cluster:
  clusterName: a
  expect: 1
  founders: [cp-1]
  operators: [{name: a, role: admin, publicKey: 'ecdsa-p256:AgcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH'}]
  network: {podSubnet: 10.8.0.0/16}
";
    const OLD_KEY: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

    fn inherited(rest: &str, heirs: Heirs) -> (serde_json::Value, Vec<String>) {
        let fields = inherit(&format!("{CLUSTER}{rest}"), heirs, "new").unwrap();
        let paths = fields.left_out.iter().map(|line| line.split(':').next().unwrap().to_owned());
        (to_json(&tree::load(&fields.patch, &mut Problems::default()).unwrap()), paths.collect())
    }

    #[test]
    fn the_file_of_one_machine_gives_the_others_only_what_they_can_share() {
        let file = "
machine:
  type: control-plane
  install: {wipe: true, diskSelector: {serial: S1}}
  network:
    hostname: cp-1
    addresses: [192.0.2.1]
    interfaces:
      - {interface: eth0, vlans: [{vlanId: 7, addresses: [192.0.2.1/24]}]}
      - {interface: eth1, mtu: 9000}
";
        let (patch, left_out) = inherited(file, Heirs::Machines);
        let cluster = json!({"network": {"podSubnet": "10.8.0.0/16"}});
        let network = json!({"interfaces": [{"interface": "eth1", "mtu": 9000}]});
        let machine = json!({"install": {}, "network": network});
        assert_eq!(patch, json!({"cluster": cluster, "machine": machine}));
        assert_eq!(left_out.len(), 7, "{left_out:?}");

        let (patch, left_out) = inherited(file, Heirs::OneMachine);
        assert_eq!(patch["machine"]["network"]["interfaces"].as_array().unwrap().len(), 2);
        assert!(left_out.iter().any(|path| path == HOSTNAME.path()) && left_out.len() == 5);
        assert_eq!(inherited(file, Heirs::OtherKind).0, json!({"cluster": cluster}));
    }

    #[test]
    fn a_role_stays_only_if_it_chooses_the_disks() {
        let file = "machine: {type: control-plane}
patches: [{match: {role: control-plane}, patch: {machine: {install: {disk: /dev/sda, wipe: true}}}}]";
        let (patch, left_out) = inherited(file, Heirs::Machines);
        assert_eq!(patch["machine"]["type"], "control-plane");
        assert_eq!(patch["patches"][0]["patch"]["machine"]["install"], json!({"disk": "/dev/sda"}));
        assert!(left_out.iter().any(|path| path == "patches[].patch.machine.install.wipe"));
    }

    #[test]
    fn a_machine_that_was_encrypted_by_a_patch_gets_the_new_key() {
        let file = format!(
            "machine: {{type: auto}}
patches:
  - {{match: {{mac: '52:54:00:00:00:01'}}, patch: {{machine: {{systemDiskEncryption: {{recoveryKeys: [{OLD_KEY}]}}}}}}}}"
        );
        let (patch, _) = inherited(&file, Heirs::Machines);
        let encryption = json!({"systemDiskEncryption": {"recoveryKeys": ["new"]}});
        assert_eq!(patch["patches"][0]["patch"]["machine"], encryption);
        assert_eq!(patch["machine"], json!({"type": "auto"}));
    }

    #[test]
    fn nothing_comes_from_a_file_that_is_empty_or_not_valid() {
        for text in ["", "[", "machine: {type: auto}"] {
            assert_eq!(inherit(text, Heirs::Machines, "new"), None, "{text}");
        }
    }
}
