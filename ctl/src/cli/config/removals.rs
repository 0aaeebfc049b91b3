//! All that a new version removes: settings, snapshots, objects of Kubernetes, and what `node.yaml` has. Pure.

use std::collections::BTreeMap;

use muster_config::{
    ClusterConfig, HostConfig, Manifest, redact, removed_settings, removed_values,
};
use muster_messages::operator::{ApplyConfigReply, ManifestLoss, NodeFileSettings};
use muster_types::text::short_list;
use muster_types::{ConfigFiles, NodeName, Role};
use serde_json::Value;

/// Returns a line for each removal. `before` is redacted, and `reply` is that of the dry run of `after`.
pub(super) fn list(
    before: &ConfigFiles,
    after: &ConfigFiles,
    nodes: &[(NodeName, Role)],
    reply: &ApplyConfigReply,
) -> Vec<String> {
    let mut lines = removed_settings(before, &redact(after), nodes);
    lines.extend(of_node_files(&ClusterConfig::parse(after).unwrap_or_default(), nodes, reply));
    lines.extend(manifests(reply).iter().flat_map(objects));
    lines
}

/// Returns the objects that are lost if the upload of this name is another add-on, and no earlier form of the new one.
pub(super) fn of_other_upload(reply: &ApplyConfigReply, name: &str) -> Option<Vec<String>> {
    let setting = format!("cluster.uploadedManifests.{name}");
    let loss = manifests(reply).into_iter().find(|loss| loss.setting == setting)?;
    let is_unknown = loss.is_incomplete && loss.deleted.is_empty();
    (loss.is_replaced || is_unknown).then(|| objects(&loss))
}

/// Finds a node that has not listed the disks or interfaces of its `node.yaml`, which the change begins to replace.
pub(super) fn unknown_devices(reply: &ApplyConfigReply) -> Option<(&str, &str)> {
    let answers = reply.losses.as_ref().map_or(&[][..], |losses| &losses.node_files);
    reply.changes.iter().find_map(|group| {
        let mut new = group.changes.iter().filter(|one| one.before.is_none());
        let list =
            new.find(|one| ["machine.disks", "machine.network.interfaces"].contains(&&*one.path))?;
        let silent =
            group.nodes.iter().find(|node| answers.iter().all(|own| own.node != **node))?;
        Some((list.path.as_str(), silent.as_str()))
    })
}

/// Returns the values that a node has sent, by their paths.
pub(super) fn values_of(own: &NodeFileSettings) -> BTreeMap<String, Value> {
    let values = own.values.iter().filter(|one| HostConfig::has(&one.path));
    values.filter_map(|one| Some((one.path.clone(), one.value.parse().ok()?))).collect()
}

/// An older node compares no objects, so each changed manifest may lose some.
fn manifests(reply: &ApplyConfigReply) -> Vec<ManifestLoss> {
    if let Some(losses) = &reply.losses {
        return losses.manifests.clone();
    }
    let all = reply.changes.iter().flat_map(|group| &group.changes);
    let changed = all.filter(|change| change.before.is_some() && Manifest::has(&change.path));
    let mut settings: Vec<_> = changed.map(|change| change.path.clone()).collect();
    settings.sort();
    settings.dedup();
    let unknown = |setting| ManifestLoss { setting, is_incomplete: true, ..Default::default() };
    settings.into_iter().map(unknown).collect()
}

fn objects(loss: &ManifestLoss) -> Vec<String> {
    let setting = &loss.setting;
    let named = loss.deleted.iter().map(|object| format!("the object {object} of {setting}"));
    let others = format!("any object that {setting} no longer has (the node cannot list them)");
    named.chain(loss.is_incomplete.then_some(others)).collect()
}

/// Lists the items of `node.yaml` that are missing where a field of the cluster begins to replace them.
fn of_node_files(
    after: &ClusterConfig,
    nodes: &[(NodeName, Role)],
    reply: &ApplyConfigReply,
) -> Vec<String> {
    let answers = reply.losses.iter().flat_map(|losses| &losses.node_files);
    let answers: BTreeMap<_, _> = answers.map(|own| (&own.node, values_of(own))).collect();
    let roles: BTreeMap<_, _> = nodes.iter().map(|node| (node.0.as_str(), node)).collect();
    let (mut losers, mut silent) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
    for group in &reply.changes {
        let new = group.changes.iter().filter(|one| one.before.is_none());
        for path in new.map(|change| &change.path).filter(|path| HostConfig::has(path)) {
            for node in &group.nodes {
                let Some((own, (name, role))) = answers.get(node).zip(roles.get(node.as_str()))
                else {
                    silent.entry(path).or_default().push(node.clone());
                    continue;
                };
                let kept = after.settings(name, *role).host.as_written().remove(path);
                let own = own.get(path).unwrap_or(&Value::Null);
                for item in removed_values(path, own, &kept.unwrap_or_default()) {
                    losers.entry(item).or_default().push(node.clone());
                }
            }
        }
    }
    let known =
        losers.iter().map(|(item, nodes)| format!("{item} of node.yaml on {}", short_list(nodes)));
    let unknown = silent.iter().map(|(path, nodes)| {
        format!("any {path} of node.yaml on {} (down, or too old to list it)", short_list(nodes))
    });
    known.chain(unknown).collect()
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::{ConfigChange, ConfigChanges};

    use super::*;

    #[test]
    fn what_an_older_or_silent_node_cannot_list_counts_as_removed() {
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
        let (reply, none) =
            (ApplyConfigReply { changes, ..Default::default() }, ConfigFiles::new());
        let lines = list(&none, &none, &[("a".parse().unwrap(), Role::Worker)], &reply);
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
