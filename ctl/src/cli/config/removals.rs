//! All that a new version removes: settings, snapshots, objects of Kubernetes, and what `node.yaml` has. Pure.

use std::collections::{BTreeMap, BTreeSet};

use muster_config::{ClusterConfig, HostConfig, removed_settings, removed_values};
use muster_messages::operator::{ApplyConfigReply, ConfigChanges, ManifestLoss};
use muster_types::text::short_list;
use muster_types::{ConfigFiles, NodeName, Role};
use serde_json::Value;

use super::chart_changes;
use super::fetch::StoredFiles;

/// The values of a node's `node.yaml` that a change concerns, by their paths.
#[derive(Default)]
pub(super) struct NodeFileValues {
    /// The cluster begins to replace these.
    pub(super) replaced: BTreeMap<String, Value>,
    /// The cluster's lists merge with these.
    pub(super) merged: BTreeMap<String, Value>,
}

/// Returns a line for each removal. Both versions are redacted, and `reply` is that of the dry run of `after`.
pub(super) fn list(
    before: &StoredFiles,
    after: &ConfigFiles,
    nodes: &[(NodeName, Role)],
    reply: &ApplyConfigReply,
) -> Vec<String> {
    let mut lines = removed_settings(&before.files, after, nodes, before.rule);
    let old = ClusterConfig::unchecked(&before.files).with_rule(before.rule);
    let new = ClusterConfig::unchecked(after).with_rule(before.rule);
    lines.extend(of_node_files(&old, &new, nodes, reply));
    lines.extend(manifests(reply).flat_map(objects));
    lines.extend(chart_changes::removals(&reply.charts));
    lines
}

/// Returns the objects that are lost if the upload of this name is another add-on, and no earlier form of the new one.
pub(super) fn of_other_upload(reply: &ApplyConfigReply, name: &str) -> Option<Vec<String>> {
    let setting = format!("cluster.uploadedManifests.{name}");
    let loss = manifests(reply).find(|loss| loss.setting == setting)?;
    let is_unknown = loss.is_incomplete && loss.deleted.is_empty();
    (loss.is_replaced || is_unknown).then(|| objects(loss))
}

/// Returns the fields of `node.yaml` that a change concerns on a node, each with true if it merges there.
fn concerned_fields(group: &ConfigChanges, merges: bool) -> BTreeMap<&'static str, bool> {
    let fields = group.changes.iter().filter_map(|change| {
        let field = HostConfig::field_of(&change.path)?;
        let is_merged = merges && HostConfig::has_identities(field);
        (is_merged || change.path == field && change.before.is_none()).then_some((field, is_merged))
    });
    fields.collect()
}

fn merging_nodes(reply: &ApplyConfigReply) -> BTreeSet<&String> {
    reply.losses.iter().flat_map(|losses| &losses.merging_nodes).collect()
}

/// Returns the values that the nodes have sent in a dry run, by the names of the nodes.
pub(super) fn node_files(reply: &ApplyConfigReply) -> BTreeMap<String, NodeFileValues> {
    let answers = reply.losses.iter().flat_map(|losses| &losses.node_files);
    let answers: BTreeMap<_, _> = answers.map(|own| (&own.node, own)).collect();
    let merging = merging_nodes(reply);
    let mut found = BTreeMap::new();
    for group in &reply.changes {
        for node in &group.nodes {
            let Some(sent) = answers.get(node) else { continue };
            let mut own = NodeFileValues::default();
            for one in &sent.values {
                let is_of_platform =
                    sent.has_platform_interfaces && one.path == "machine.network.interfaces";
                let fields = concerned_fields(group, merging.contains(node) && !is_of_platform);
                let Some(is_merged) = fields.get(one.path.as_str()) else { continue };
                let values = if *is_merged { &mut own.merged } else { &mut own.replaced };
                values.extend(one.value.parse().ok().map(|value| (one.path.clone(), value)));
            }
            found.insert(node.clone(), own);
        }
    }
    found
}

fn manifests(reply: &ApplyConfigReply) -> impl Iterator<Item = &ManifestLoss> {
    reply.losses.iter().flat_map(|losses| &losses.manifests)
}

fn objects(loss: &ManifestLoss) -> Vec<String> {
    let setting = &loss.setting;
    let named = loss.deleted.iter().map(|object| format!("the object {object} of {setting}"));
    let others = format!("any object that {setting} no longer has (the node cannot list them)");
    named.chain(loss.is_incomplete.then_some(others)).collect()
}

/// Returns the items and values of `node.yaml` that these settings of the cluster hide.
fn hidden(own: &BTreeMap<String, Value>, cluster: &HostConfig) -> BTreeSet<String> {
    let kept = cluster.over_written(own);
    let of_field =
        |(path, value)| removed_values(path, value, kept.get(path).unwrap_or(&Value::Null));
    own.iter().map(|(path, value)| (path.as_str(), value)).flat_map(of_field).collect()
}

/// Lists the items of `node.yaml` that the cluster's settings begin to hide.
fn of_node_files(
    old: &ClusterConfig,
    new: &ClusterConfig,
    nodes: &[(NodeName, Role)],
    reply: &ApplyConfigReply,
) -> Vec<String> {
    let answers = node_files(reply);
    let merging = merging_nodes(reply);
    let roles: BTreeMap<_, _> = nodes.iter().map(|node| (node.0.as_str(), node)).collect();
    let mut losers = BTreeMap::<_, Vec<_>>::new();
    let mut silent = BTreeMap::<_, Vec<_>>::new();
    for group in &reply.changes {
        for node in &group.nodes {
            let fields = concerned_fields(group, merging.contains(node));
            if fields.is_empty() {
                continue;
            }
            let host_in = |config: &ClusterConfig| {
                roles.get(node.as_str()).map(|(name, role)| config.settings(name, *role).host)
            };
            let hosts = host_in(old).zip(host_in(new));
            let Some((own, (before, after))) = answers.get(node).zip(hosts.as_ref()) else {
                for (field, is_merged) in fields {
                    let only_adds = hosts.as_ref().is_some_and(|(_, it)| it.only_adds_to(field));
                    if !(is_merged && only_adds) {
                        silent.entry(field).or_default().push(node.clone());
                    }
                }
                continue;
            };
            let mut items =
                hidden(&own.replaced, &HostConfig { merged_lists: None, ..after.clone() });
            items.extend(&hidden(&own.merged, after) - &hidden(&own.merged, before));
            for item in items {
                losers.entry(item).or_default().push(node.clone());
            }
        }
    }
    let known =
        losers.iter().map(|(item, nodes)| format!("{item} of node.yaml on {}", short_list(nodes)));
    let unknown = silent.iter().map(|(path, nodes)| {
        format!("any {path} of node.yaml on {} (no answer)", short_list(nodes))
    });
    known.chain(unknown).collect()
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::{ConfigChange, ConfigLosses};

    use super::*;

    #[test]
    fn what_a_node_cannot_list_counts_as_removed() {
        let change = |path: &str, before: Option<&str>| ConfigChange {
            path: path.to_owned(),
            before: before.map(str::to_owned),
            ..ConfigChange::default()
        };
        let changes = vec![
            change("machine.disks", None),
            change("machine.time.servers", Some("a")),
            change("cluster.uploadedManifests.new", None),
            change("cluster.uploadedManifests.web", Some("a")),
        ];
        let changes = vec![ConfigChanges { nodes: vec!["a".to_owned()], changes }];
        let setting = "cluster.uploadedManifests.web".to_owned();
        let manifests = vec![ManifestLoss { setting, is_incomplete: true, ..Default::default() }];
        let losses = Some(ConfigLosses { manifests, ..Default::default() });
        let reply = ApplyConfigReply { changes, losses, ..Default::default() };
        let none = ConfigFiles::new();
        let stored = StoredFiles { files: none.clone(), rule: muster_config::ListRule::Replace };
        let lines = list(&stored, &none, &[("a".parse().unwrap(), Role::Worker)], &reply);
        assert!(
            lines.len() == 2 && lines[0].contains("disks") && lines[1].contains("web"),
            "{lines:?}"
        );
        assert_eq!(
            ["new", "web"].map(|name| of_other_upload(&reply, name).is_some()),
            [false, true]
        );
    }
}
