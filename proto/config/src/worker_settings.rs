//! The part of the cluster's configuration that one worker gets. It is a valid configuration for every version that
//! reads the whole one.
//!
//! The patches stay apart from the document: limits hold for each of them, and not for their sum. Lists that merge are
//! the exception. The worker gets their sum, so it never sees an item that a patch deletes for it.

use muster_types::{ConfigFiles, NodeName, Role};

use super::cluster_config::ClusterConfig;
use super::fields::os::INTERFACES;
use super::fields::patches::PATCHES;
use super::lists::{self, ListRule};
use super::problem::Problems;
use super::tree::{self, Pair, Value, YamlNode, child_path};
use super::write;

/// The sections and fields that workers use. Any other is for the control plane.
const USED: [&str; 7] = [
    "machine",
    "cluster.network",
    "cluster.networkPolicy",
    "cluster.proxy",
    "cluster.releases",
    // kubelet's certificate lacks these names, and the worker must not wait for them.
    "cluster.apiServer.certSANs",
    "cluster.controlPlane",
];

/// Returns files that give this worker the same settings. They have no comment, no patch for other nodes, no setting of
/// the control plane, and no value that one of the worker's patches replaces.
pub fn settings_of_worker(files: &ConfigFiles, name: &NodeName, rule: ListRule) -> ConfigFiles {
    let config = ClusterConfig::unchecked(files).with_rule(rule);
    // Each with the name of its file, in the order in which they are merged.
    let (mut layers, mut patches) = (Vec::new(), Vec::new());
    for ((file, text), selects) in files.iter().zip(config.selected(name, Role::Worker)) {
        let root = tree::load(text, &mut Problems::default()).unwrap_or_default();
        let items = root.get(PATCHES.path()).map_or(&[][..], YamlNode::items).iter();
        let changes = items.filter_map(|item| item.get("patch")).zip(selects);
        patches.extend(changes.filter(|(_, selects)| *selects).map(|(one, _)| (file, one.clone())));
        layers.push((file, root));
    }
    layers.append(&mut patches);
    for at in 0..layers.len() {
        let (before, rest) = layers.split_at_mut(at);
        keep_used(&mut rest[0].1, "");
        for (_, earlier) in before.iter_mut().filter(|_| at >= files.len()) {
            remove_replaced(earlier, &rest[0].1, "");
        }
    }
    if rule.merges() {
        gather_lists(&mut layers, &config.merged(name, Role::Worker).unparsed(), files.len());
    }
    let patches = layers.split_off(files.len());
    let documents = layers.into_iter().filter_map(|(file, mut root)| {
        let own = patches.iter().filter(|(of, change)| *of == file && !is_empty(change));
        let items: Vec<_> = own.map(|(_, change)| for_this_worker(change)).collect();
        if !items.is_empty() {
            root.merge(&mapping(PATCHES.path(), Value::List(items)));
        }
        (!is_empty(&root)).then(|| (file.clone(), write::document(&root)))
    });
    documents.collect()
}

/// Replaces the lists with identities in all layers by those of the worker's document. The first `files` layers are no
/// patches.
fn gather_lists(layers: &mut [(&String, YamlNode)], document: &YamlNode, files: usize) {
    let mut gathered = YamlNode::mapping(0);
    for list in lists::lists_in("") {
        for (_, layer) in &mut *layers {
            layer.remove_at(list.path());
        }
        if let Some(items) = document.at(list.path()) {
            gathered.set(list.path(), items.clone());
        }
    }
    keep_used(&mut gathered, "");
    // The name of a file without settings of this worker is not for it either.
    let first_used = layers[..files].iter().position(|(_, layer)| !is_empty(layer)).unwrap_or(0);
    let home = if layers.len() > files { layers.len() - 1 } else { first_used };
    if let Some((_, layer)) = layers.get_mut(home) {
        lists::combine(layer, &gathered);
    }
}

fn is_empty(node: &YamlNode) -> bool {
    !matches!(&node.value, Value::Map(pairs) if !pairs.is_empty())
}

fn mapping(key: &str, value: Value) -> YamlNode {
    let pair = Pair { key: key.to_owned(), line: 0, node: YamlNode { line: 0, value } };
    YamlNode { line: 0, value: Value::Map(vec![pair]) }
}

/// Returns an item of `patches` that names no other node.
fn for_this_worker(change: &YamlNode) -> YamlNode {
    let mut item = mapping("patch", change.value.clone());
    item.add_text("match.role", "worker");
    item
}

pub(super) fn keep_used(node: &mut YamlNode, path: &str) {
    let Value::Map(pairs) = &mut node.value else { return };
    pairs.retain_mut(|pair| {
        let path = child_path(path, &pair.key);
        let is_above = |used: &&str| used.strip_prefix(&path).is_some_and(|r| r.starts_with('.'));
        if !USED.iter().any(is_above) {
            return USED.contains(&path.as_str());
        }
        keep_used(&mut pair.node, &path);
        !is_empty(&pair.node)
    });
}

/// Removes the values that a later patch replaces or removes.
fn remove_replaced(node: &mut YamlNode, later: &YamlNode, path: &str) {
    let (Value::Map(pairs), Value::Map(changes)) = (&mut node.value, &later.value) else { return };
    pairs.retain_mut(|pair| {
        let Some(change) = changes.iter().find(|change| change.key == pair.key) else {
            return true;
        };
        let path = child_path(path, &pair.key);
        remove_replaced(&mut pair.node, &change.node, &path);
        // A later list with only floating addresses leaves the interfaces of this one.
        change.node.is_map() || path == INTERFACES.path()
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CLUSTER_CONFIG;

    const SHARED: &str = "
# The password was secret-1.
machine:
  files: [{path: /etc/a, content: secret-2}]
  sysctls: {vm.swappiness: 10, net.ipv4.tcp_fastopen_key: secret-3}
  network: {interfaces: [{interface: eth0, dhcp: true}]}
  kubelet: {extraConfig: {maxPods: 9, podPidsLimit: 99}}
  registries: {config: {a.example: {auth: {username: u, password: secret-4}}}}
cluster:
  apiServer: {certSANs: [api.example], extraArgs: {oidc-client-id: secret-5}}
  proxy: {extraArgs: {v: '2'}}
  network: {mtu: 1300}
patches:
  - match: {role: control-plane}
    patch: {machine: {files: [{path: /etc/b, content: secret-6}]}}
  - match: {name: [worker-1, secret-7]}
    patch: {machine: {nodeLabels: {zone: a}, files: [{path: /etc/c, content: \"one\\n two \\n\"}]}}
  - match: {name: worker-2}
    patch: {machine: {files: [{path: /etc/d, content: secret-8}]}}
";

    const PATCHED: &str = "
patches:
  - match: {labels: {zone: a}}
    patch:
      machine:
        sysctls: {net.ipv4.tcp_fastopen_key: null}
        network: {interfaces: [{vip: {ip: 10.0.0.5}}]}
        kubelet: {extraConfig: {maxPods: 10}}
        registries: {config: {a.example: {auth: {password: own}}}}
";

    const MANIFESTS: &str = "cluster: {inlineManifests: [{name: a, contents: \
        '{apiVersion: v1, kind: Secret, metadata: {name: secret-9, namespace: a}}'}]}";

    #[test]
    fn a_worker_gets_the_same_settings_and_nothing_else() {
        let files = [("a.yaml", SHARED), ("b.yaml", PATCHED), ("secret-0.yaml", MANIFESTS)];
        let files = files.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
        let name = "worker-1".parse().unwrap();
        let own = settings_of_worker(&files, &name, ListRule::Replace);
        assert!(!format!("{own:?}").contains("secret-"), "{own:?}");
        let [mut whole, own] = [&files, &own]
            .map(|files| ClusterConfig::parse(files).unwrap().with_rule(ListRule::Replace))
            .map(|config| config.settings(&name, Role::Worker));
        whole.kubernetes.manifests.clear();
        whole.kubernetes.charts.clear();
        whole.kubernetes.gates.clear();
        whole.kubernetes.flags.remove("kube-apiserver");
        assert_eq!(own, whole);
    }

    /// A new field of `cluster` fails here until it is in `USED` or in this list.
    #[test]
    fn every_field_is_for_workers_or_known_to_be_for_the_control_plane() {
        let others = "patches cluster.apiServer cluster.controllerManager cluster.scheduler cluster.etcd \
                      cluster.inlineManifests cluster.manifestFiles cluster.uploadedManifests \
                      cluster.allowSchedulingOnControlPlanes cluster.helmCharts cluster.addons \
                      cluster.uploadedCharts cluster.fastFailover cluster.rollouts cluster.healing \
                      cluster.gitOps cluster.backup";
        for field in CLUSTER_CONFIG.fields() {
            let mut known = USED.into_iter().chain(others.split(' '));
            assert!(known.any(|path| field.path().starts_with(path)), "{}", field.path());
        }
    }
}
