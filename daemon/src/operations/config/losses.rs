//! What a new version of the configuration removes beyond its own settings: objects of Kubernetes, and what a
//! machine has in its `node.yaml`.

use std::collections::{BTreeMap, BTreeSet};

use muster_config::{HostConfig, Manifest};
use muster_kubernetes::manifests::KEPT_KINDS;
use muster_messages::operator as wire;
use muster_state::{ClusterState, Member};
use muster_types::kubernetes::ObjectName;
use muster_units::releases::ReleaseStore;
use muster_units::units::ProgramVersion;

use crate::config::agreed;
use crate::kubernetes::manifest_files;

/// Most objects in one reply. With the longest names they stay below the limit of a message.
const MAX_LISTED: usize = 2048;

/// The first version whose workers merge the cluster's lists with those of `node.yaml`.
const FIRST_WITH_MERGED_LISTS: ProgramVersion = ProgramVersion { major: 0, minor: 3, patch: 0 };

/// Returns the changed fields that `node.yaml` has too.
pub(super) fn host_fields(group: &wire::ConfigChanges) -> BTreeSet<&'static str> {
    group.changes.iter().filter_map(|change| HostConfig::field_of(&change.path)).collect()
}

/// Returns the nodes with such a change that merge lists. A worker may be older than the cluster's feature level.
pub(super) fn merging_nodes(state: &ClusterState, groups: &[wire::ConfigChanges]) -> Vec<String> {
    if !agreed::list_rule(state).merges() {
        return Vec::new();
    }
    let merges = |member: &Member| {
        member.is_control_plane() || member.version.parse() >= Some(FIRST_WITH_MERGED_LISTS)
    };
    let groups = groups.iter().filter(|group| !host_fields(group).is_empty());
    let names = groups.flat_map(|group| &group.nodes);
    names.filter(|name| state.find(name).is_ok_and(merges)).cloned().collect()
}

/// Removes the settings of `node.yaml` from the answers to a dry run, and returns those of the changed fields.
pub(super) fn take_node_files(
    groups: &[wire::ConfigChanges],
    answers: &mut [wire::NodeConfigStatus],
) -> Vec<wire::NodeFileSettings> {
    let mut answered: BTreeMap<_, _> = answers
        .iter_mut()
        .filter_map(|one| Some((one.node.clone(), one.node_file.take()?)))
        .collect();
    let mut found = Vec::new();
    for group in groups {
        let paths = host_fields(group);
        for node in group.nodes.iter().filter(|_| !paths.is_empty()) {
            let Some(mut own) = answered.remove(node) else { continue };
            own.values.retain(|value| paths.contains(value.path.as_str()));
            found.push(wire::NodeFileSettings { node: node.clone(), ..own });
        }
    }
    found
}

/// Returns the manifests that lose objects. An object that moves to another manifest stays. May block.
pub(super) fn of_manifests(
    before: &[Manifest],
    after: &[Manifest],
    uploads: &ReleaseStore,
) -> Vec<wire::ManifestLoss> {
    let names = |manifest: &Manifest| {
        let objects = manifest_files::objects(&manifest.source, uploads).ok()?;
        Some(
            objects
                .iter()
                .filter(|object| !object.is_hook)
                .map(|object| object.name.clone())
                .collect::<Vec<_>>(),
        )
    };
    let changed: Vec<_> = before.iter().filter(|old| !after.contains(old)).collect();
    let mut remaining = BTreeSet::new();
    for manifest in after.iter().filter(|_| !changed.is_empty()) {
        remaining.extend(names(manifest).iter().flatten().map(identity));
    }
    let mut found = Vec::new();
    let mut room = MAX_LISTED;
    for manifest in changed {
        let setting = manifest.setting.clone();
        let Some(objects) = names(manifest) else {
            found.push(wire::ManifestLoss { setting, is_incomplete: true, ..Default::default() });
            continue;
        };
        let (kept, dropped): (Vec<_>, Vec<_>) =
            objects.iter().partition(|name| remaining.contains(&identity(name)));
        let deleted = dropped.iter().filter(|name| !KEPT_KINDS.contains(&name.kind.as_str()));
        let mut deleted: Vec<_> = deleted.map(ToString::to_string).collect();
        let is_incomplete = deleted.len() > room;
        deleted.truncate(room);
        room -= deleted.len();
        if !dropped.is_empty() {
            // Add-ons that have nothing else in common often share a Namespace.
            let is_replaced = kept.iter().all(|name| name.kind == "Namespace");
            found.push(wire::ManifestLoss { setting, deleted, is_incomplete, is_replaced });
        }
    }
    found
}

/// One object has several names: by each version of its API, and with the namespace `default` or without.
fn identity(name: &ObjectName) -> ObjectName {
    let group = name.api_version.rsplit_once('/').map_or("", |(group, _)| group);
    let namespace = if name.namespace == "default" { "" } else { &name.namespace };
    ObjectName { api_version: group.to_owned(), namespace: namespace.to_owned(), ..name.clone() }
}

#[cfg(test)]
mod tests {
    use muster_config::ManifestSource;

    use super::*;

    fn no_uploads() -> ReleaseStore {
        ReleaseStore::new("/nowhere".into(), 0)
    }

    /// Each object is its `apiVersion`, kind, name and perhaps namespace.
    fn manifest(setting: &str, objects: &[&str]) -> Manifest {
        let object = |words: &&str| {
            let words: Vec<_> = words.split(' ').chain([""]).collect();
            let metadata = serde_json::json!({"name": words[2], "namespace": words[3]});
            serde_json::json!({"apiVersion": words[0], "kind": words[1], "metadata": metadata})
                .to_string()
        };
        let text = objects.iter().map(object).collect::<Vec<_>>().join("\n---\n");
        Manifest { setting: setting.to_owned(), source: ManifestSource::Inline(text.into()) }
    }

    #[test]
    fn only_an_object_that_no_manifest_has_is_deleted() {
        let before =
            [manifest("a", &["v1 Namespace n", "v1 Secret s", "apps/v1beta1 Deployment d"])];
        let lost = |after: &[Manifest]| {
            let losses = of_manifests(&before, after, &no_uploads()).into_iter();
            losses.map(|loss| (loss.deleted.join(", "), loss.is_replaced)).next()
        };
        let renamed = ["v1 Namespace n", "v1 Secret s default", "apps/v1 Deployment d"];
        assert_eq!(lost(&[manifest("a", &renamed[..1]), manifest("b", &renamed[1..])]), None);
        assert_eq!(
            lost(&[manifest("a", &renamed[1..2])]),
            Some(("Deployment d".to_owned(), false))
        );
        let other = manifest("a", &["v1 Namespace n", "v1 Secret s elsewhere"]);
        assert_eq!(lost(&[other]), Some(("Secret s, Deployment d".to_owned(), true)));
    }

    #[test]
    fn a_changed_manifest_that_cannot_be_read_may_lose_anything() {
        let upload = |digit: &str| {
            [Manifest { setting: "a".to_owned(), source: ManifestSource::Upload(digit.repeat(64)) }]
        };
        assert!(of_manifests(&upload("1"), &upload("2"), &no_uploads())[0].is_incomplete);
        assert!(of_manifests(&upload("1"), &upload("1"), &no_uploads()).is_empty());
    }
}
