use muster_types::ConfigFiles;
use serde_json::Value as Json;

use super::*;
use crate::{ChangeImpact, RestartTarget, removed_values, shared_document};

const EVERY_FIELD: &str = include_str!("every_field.yaml");

/// Returns the sample with the second value at this choice, and the first at all others.
fn sample(changed: Option<usize>) -> ConfigFiles {
    let body = EVERY_FIELD.split_once('\n').unwrap().1;
    let mut parts = body.split('«');
    let mut text = parts.next().unwrap().to_owned();
    for (at, part) in parts.enumerate() {
        let (choice, rest) = part.split_once('»').unwrap();
        let (first, second) = choice.split_once('|').unwrap();
        text.extend([if changed == Some(at) { second } else { first }, rest]);
    }
    files(&text)
}

fn files(text: &str) -> ConfigFiles {
    [("a.yaml".to_owned(), text.to_owned())].into()
}

fn changes(old: &ConfigFiles, new: &ConfigFiles, role: Role) -> Vec<SettingChange> {
    let [old, new] = [old, new].map(|files| ClusterConfig::parse(files).unwrap());
    let groups = plan(&old, &new, &[("a".parse().unwrap(), role)]);
    groups.into_iter().flat_map(|group| group.changes).collect()
}

/// Returns the path of the only value that differs, with `[]` for each item of a list.
fn changed_path(before: &Json, after: &Json, path: &str) -> Option<String> {
    match before {
        Json::Object(pairs) => pairs
            .iter()
            .find_map(|(key, value)| changed_path(value, &after[key], &child_path(path, key))),
        Json::Array(items) => items
            .iter()
            .enumerate()
            .find_map(|(at, item)| changed_path(item, &after[at], &format!("{path}[]"))),
        _ => (before != after).then(|| path.to_owned()),
    }
}

fn is_within(path: &str, field: &str) -> bool {
    path.strip_prefix(field).is_some_and(|below| below.is_empty() || below.starts_with(['.', '[']))
}

/// A new field fails here until `every_field.yaml` has it.
#[test]
fn a_change_of_any_field_is_in_the_plan_with_its_restart_and_without_its_secret() {
    let first = sample(None);
    let mut changed_paths = Vec::new();
    for choice in 0..EVERY_FIELD.matches('«').count() - 1 {
        let second = sample(Some(choice));
        let path = changed_path(&shared_document(&first), &shared_document(&second), "").unwrap();
        let field =
            CLUSTER_CONFIG.fields().filter(|it| is_within(&path, it.path())).last().unwrap();
        let section = field.path().split('[').next().unwrap();
        let all = changes(&first, &second, Role::ControlPlane);
        let Some(change) = all.iter().find(|change| is_within(&change.path, section)) else {
            panic!("{path} is not in {all:?}");
        };
        let restarts = match field.disturbs() {
            _ if path.contains(".tls.") => None,
            ChangeImpact::Restart(RestartTarget::Kubernetes(unit)) => Some(unit),
            ChangeImpact::Reboot => Some(MACHINE),
            _ => None,
        };
        assert_eq!(change.restarts, restarts, "{path}");
        assert!(!format!("{all:?}").contains("hunter"), "{all:?}");
        changed_paths.push(path);
    }
    for field in CLUSTER_CONFIG.fields().filter(|field| !field.path().starts_with("patches")) {
        let within: Vec<_> =
            changed_paths.iter().filter(|it| is_within(it, field.path())).collect();
        assert!(!within.is_empty(), "every_field.yaml changes no {}", field.path());
        if let Content::Records { fields, .. } = field.content() {
            for inner in fields.iter().map(|inner| format!(".{}", inner.path())) {
                assert!(within.iter().any(|path| path.contains(&inner)), "{}{inner}", field.path());
            }
        }
    }
}

#[test]
fn the_removal_of_any_field_is_in_the_plan_and_needs_consent() {
    let whole = sample(None);
    let planned = changes(&whole, &files("{}"), Role::ControlPlane);
    let removed = removed_values("", &shared_document(&whole), &Json::Null);
    let fields = CLUSTER_CONFIG.fields().filter(|field| field.list_path().is_empty());
    for field in fields.filter(|field| field.path() != "patches") {
        assert!(removed.iter().any(|path| is_within(path, field.path())), "{}", field.path());
        // The sample has the default of these, so nothing changes.
        let is_default = matches!(field.presence(), Presence::Default(_));
        let is_planned = planned.iter().any(|change| is_within(&change.path, field.path()));
        assert!(is_planned || is_default, "{}", field.path());
    }
}

#[test]
fn a_node_lists_only_what_it_uses_and_no_default() {
    let paths = |text: &str, role| {
        let all = changes(&files("{}"), &files(text), role).into_iter();
        all.map(|change| change.path).collect::<Vec<_>>()
    };
    let healing = "cluster: {healing: {gracePeriod: 15m}, gitOps: {enabled: false}}";
    assert_eq!(paths(healing, Role::ControlPlane), ["cluster.healing.gracePeriod"]);
    assert_eq!(paths(healing, Role::Worker), [""; 0]);
    let floating = "machine: {network: {interfaces: [{vip: {ip: 10.0.0.5}}]}}";
    assert_eq!(paths(floating, Role::ControlPlane), ["machine.network.interfaces.vip"]);
    assert_eq!(paths(floating, Role::Worker), [""; 0]);
}

#[test]
fn a_directive_for_the_lists_of_the_node_file_is_a_change() {
    let disks = |more: &str| {
        files(&format!(
            "machine: {{disks: [{{device: /dev/a, partitions: [{{name: a}}]}}, {more}]}}"
        ))
    };
    for more in ["{device: /dev/own, $patch: delete}", "{$patch: replace}"] {
        let all = changes(&disks(""), &disks(more), Role::Worker);
        assert!(all.len() == 1 && all[0].restarts == Some(MACHINE), "{all:?}");
    }
}
