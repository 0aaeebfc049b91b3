use std::collections::BTreeMap;

use muster_types::{ConfigFiles, NodeName, Role};
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::{ClusterConfig, ConfigDocument, HostConfig, NodeDocument, redact, settings_of_worker};

fn files(texts: &[&str]) -> ConfigFiles {
    let names = ["a.yaml", "b.yaml", "c.yaml"].map(str::to_owned);
    names.into_iter().zip(texts.iter().map(|text| (*text).to_owned())).collect()
}

fn worker() -> NodeName {
    "w".parse().unwrap()
}

fn patch(machine: &str) -> String {
    format!("patches: [{{match: {{role: worker}}, patch: {{machine: {machine}}}}}]")
}

/// Returns each file of the worker as `PATH=CONTENT/MODE`.
fn files_of(config: &ClusterConfig) -> String {
    let all = config.settings(&worker(), Role::Worker).files;
    let all =
        all.iter().map(|(path, it)| format!("{}={}/{:o}", path.display(), it.content, it.mode));
    all.collect::<Vec<_>>().join(" ")
}

const SHARED: &str =
    "machine: {files: [{path: /a, content: a, permissions: 0600}, {path: /b, content: b}]}";

#[test]
fn a_patch_adds_changes_deletes_and_replaces_items() {
    for (list, expected, level) in [
        ("[{path: /c, content: c}]", "/a=a/600 /b=b/644 /c=c/644", 2),
        ("[{path: /a, content: x}]", "/a=x/600 /b=b/644", 2),
        ("[{path: /b, permissions: 0400}]", "/a=a/600 /b=b/400", 7),
        ("[{path: /a, content: x, $patch: replace}]", "/a=x/644 /b=b/644", 7),
        ("[{path: /a, $patch: delete}]", "/b=b/644", 7),
        ("[{path: /c, content: c}, {$patch: replace}]", "/c=c/644", 7),
        ("[]", "", 2),
        ("null", "", 2),
    ] {
        let all = files(&[SHARED, &patch(&format!("{{files: {list}}}"))]);
        let config = ClusterConfig::parse(&all).unwrap();
        assert_eq!(
            (files_of(&config).as_str(), config.feature_level().0),
            (expected, level),
            "{list}"
        );
        assert_eq!(config.settings(&worker(), Role::ControlPlane).files.len(), 2);
        // A worker of any version reads the same from its own part.
        let own =
            ClusterConfig::parse(&settings_of_worker(&all, &worker(), ListRule::Merge)).unwrap();
        assert_eq!(
            (files_of(&own.clone().with_rule(ListRule::Replace)).as_str(), own.feature_level().0),
            (expected, 2)
        );
        let paths = |files: &ConfigFiles| {
            let document =
                NodeDocument::of(files, &worker(), Role::Worker, ListRule::Merge).effective();
            document["machine"]["files"].as_array().map_or(0, Vec::len)
        };
        assert_eq!(paths(&redact(&all)), expected.matches('=').count(), "{list}");
    }
}

#[test]
fn below_level_7_a_patch_replaces_the_list() {
    let config =
        ClusterConfig::parse(&files(&[SHARED, &patch("{files: [{path: /c, content: c}]}")]));
    let at =
        |level| files_of(&config.clone().unwrap().with_rule(ListRule::at(FeatureLevel(level))));
    assert_eq!([at(6), at(7)], ["/c=c/644", "/a=a/600 /b=b/644 /c=c/644"]);
}

#[test]
fn a_worker_never_sees_an_item_that_its_patch_deletes() {
    let shared = "machine: {files: [{path: /key, content: hunter2}]}";
    let all = files(&[shared, &patch("{files: [{path: /key, $patch: delete}]}")]);
    let own = settings_of_worker(&all, &worker(), ListRule::Merge);
    assert!(!format!("{own:?}").contains("hunter2"), "{own:?}");
}

#[test]
fn lists_of_plain_values_replace() {
    let shared = "machine: {time: {servers: [a]}, network: {interfaces: [{interface: eth0, mtu: 1400, addresses: [10.0.0.1/24]}]}}";
    let own = patch(
        "{time: {servers: [b]}, network: {interfaces: [{interface: eth0, addresses: [10.0.0.2/24]}]}}",
    );
    let config = ClusterConfig::parse(&files(&[shared, &own])).unwrap();
    let link = json!({"interface": "eth0", "mtu": 1400, "addresses": ["10.0.0.2/24"]});
    let expected = json!({"time": {"servers": ["b"]}, "network": {"interfaces": [link]}});
    assert_eq!(config.document(&worker(), Role::Worker)["machine"], expected);
}

#[test]
fn the_files_of_a_directory_add_to_one_list() {
    let with = |list: &str| {
        let result =
            ClusterConfig::parse(&files(&[SHARED, &format!("machine: {{files: {list}}}")]));
        result.map(|it| (files_of(&it), it.feature_level())).map_err(|error| error.to_string())
    };
    let merged = |text: &str| Ok((text.to_owned(), MERGED_LISTS));
    assert_eq!(with("[{path: /c, content: c}]"), merged("/a=a/600 /b=b/644 /c=c/644"));
    assert_eq!(with("[{path: /a, $patch: delete}]"), merged("/b=b/644"));
    assert_eq!(with("[]"), merged("/a=a/600 /b=b/644"));
    let conflict = with("[{path: /a, content: x}]").unwrap_err();
    assert!(
        conflict.contains("b.yaml:1: machine.files[/a].content: is set in a.yaml too"),
        "{conflict}"
    );
}

#[test]
fn config_patch_replaces_a_list_and_leaves_each_item_in_its_file() {
    let before = files(&[SHARED, "machine: {files: [{path: /c, content: c}]} # stays"]);
    let change = "machine: {files: [{path: /c, content: c}, {path: /d, content: d}]}";
    let after = crate::merge_patch(&before, change).unwrap();
    assert_eq!(files_of(&ClusterConfig::parse(&after).unwrap()), "/c=c/644 /d=d/644");
    assert_eq!(after["b.yaml"], before["b.yaml"]);
}

#[test]
fn a_wrong_directive_or_an_incomplete_item_is_refused() {
    for (machine, expected) in [
        ("{files: [{path: /a, $patch: remove}]}", "must be `delete` or `replace`"),
        ("{files: [{path: /a, $patch: }]}", "must be `delete` or `replace`"),
        ("{files: [{$patch: delete}]}", "needs the `path`"),
        ("{files: [{content: a, $patch: replace}]}", "an item of its own"),
        ("{files: [{path: /new, permissions: 0600}]}", "files[0].content: is missing"),
        ("{files: [{path: /a, $patch: replace}]}", "files[0].content: is missing"),
        (
            "{network: {interfaces: [{interface: a, routes: [{$patch: replace}]}]}}",
            "always replaced",
        ),
        ("{time: {$patch: delete}}", "write null"),
    ] {
        let error =
            ClusterConfig::parse(&files(&[SHARED, &patch(machine)])).unwrap_err().to_string();
        assert!(error.contains(expected), "{machine}: {error}");
    }
}

#[test]
fn a_new_deletion_must_find_its_item() {
    let deletion = |path: &str| patch(&format!("{{files: [{{path: {path}, $patch: delete}}]}}"));
    let parse = |texts: &[&str]| ClusterConfig::parse(&files(texts)).unwrap();
    let stored = parse(&[SHARED, &deletion("/a")]);
    assert!(stored.new_idle_deletions(&ClusterConfig::default()).is_empty());
    assert_eq!(parse(&[SHARED, &deletion("/typo")]).new_idle_deletions(&stored).len(), 1);
    assert!(parse(&[&deletion("/a")]).new_idle_deletions(&stored).is_empty());
}

fn disk(name: &str) -> String {
    format!("{{device: /dev/{name}, partitions: [{{mountpoint: /var/mnt/{name}}}]}}")
}

fn mountpoints(host: &HostConfig) -> String {
    let partitions = host.disks.iter().flatten().flat_map(|disk| &disk.partitions);
    let names = partitions.map(|one| one.point().file_name().unwrap().display().to_string());
    names.collect::<Vec<_>>().join(" ")
}

/// Returns the settings of a worker whose `node.yaml` has a disk for all machines, and one in a patch.
fn node_file(rule: ListRule) -> HostConfig {
    let shared = format!("\nmachine:\n  disks: [{}]\n", disk("all"));
    let own =
        format!("  - {{match: {{name: w}}, patch: {{machine: {{disks: [{}]}}}}}}\n", disk("own"));
    let text = crate::tests::template_with("\nmachine:\n", &shared) + &own;
    let document = ConfigDocument::parse_without_token(&text).unwrap();
    document.with_rule(rule).effective(&worker()).unwrap().host
}

#[test]
fn the_lists_of_the_cluster_merge_with_those_of_the_node_file() {
    assert_eq!(mountpoints(&node_file(ListRule::Replace)), "own");
    let new = disk("new");
    for (list, expected) in [
        (format!("[{new}]"), "all own new"),
        ("[]".to_owned(), "all own"),
        ("[{device: /dev/all, $patch: delete}]".to_owned(), "own"),
        (format!("[{{$patch: replace}}, {new}]"), "new"),
        ("[{device: /dev/all, partitions: [{name: raw}]}]".to_owned(), "all raw own"),
    ] {
        let all = files(&[&patch(&format!("{{disks: {list}}}"))]);
        let fetched = settings_of_worker(&all, &worker(), ListRule::Merge);
        let cluster =
            ClusterConfig::parse(&fetched).unwrap().settings(&worker(), Role::Worker).host;
        // A machine boots from this form.
        let stored: HostConfig = serde_json::from_value(json!(cluster)).unwrap();
        let merged = node_file(ListRule::Merge).with_cluster(&stored).unwrap();
        assert_eq!(mountpoints(&merged), expected, "{list}");
    }
    let of_level_6: HostConfig = serde_json::from_str(r#"{"disks": []}"#).unwrap();
    assert_eq!(
        mountpoints(&node_file(of_level_6.list_rule()).with_cluster(&of_level_6).unwrap()),
        ""
    );
}

#[test]
fn an_interface_of_the_node_file_keeps_the_fields_that_the_cluster_does_not_set() {
    let host = |items: &str| {
        let text = format!("machine: {{network: {{interfaces: [{items}]}}}}");
        ClusterConfig::parse(&files(&[&text])).unwrap().settings(&worker(), Role::Worker).host
    };
    let bond = "interface: bond0, bond: {interfaces: [eth0], mode: 802.3ad}, addresses: [10.0.0.1/24], \
                routes: [{gateway: 10.0.0.254}], vlans: [{vlanId: 7, dhcp: true}]";
    let merged = |items: &str| host(&format!("{{{bond}, dhcp: true}}")).with_cluster(&host(items));
    let changed = merged("{interface: bond0, mtu: 9000, dhcp: null}, {vip: {ip: 10.0.0.5}}");
    assert_eq!(changed.unwrap().interfaces, host(&format!("{{{bond}, mtu: 9000}}")).interfaces);
    let contradiction = merged("{interface: bond1, bond: {interfaces: [eth0]}}").unwrap_err();
    assert!(contradiction.contains("in another bond"), "{contradiction}");
}

/// The bug: the hidden disk came back first, and pods ran on its stale data.
#[test]
fn two_layers_cannot_mount_different_disks_at_one_place() {
    let moved = "{device: /dev/new, partitions: [{mountpoint: /var/mnt/all}]}";
    let config = |list: &str| {
        ClusterConfig::parse(&files(&[&patch(&format!("{{disks: [{list}]}}"))])).unwrap()
    };
    let merged = |list: &str| {
        node_file(ListRule::Merge)
            .with_cluster(&config(list).settings(&worker(), Role::Worker).host)
    };
    assert!(merged(moved).unwrap_err().contains("both /dev/all and /dev/new"));
    merged(&format!("{moved}, {{device: /dev/all, $patch: delete}}")).unwrap();

    let shared = format!("\nmachine:\n  disks: [{}]\n", disk("all"));
    let own = format!("  - {{match: {{name: w}}, patch: {{machine: {{disks: [{moved}]}}}}}}\n");
    let text = crate::tests::template_with("\nmachine:\n", &shared) + &own;
    let read = ConfigDocument::parse_without_token(&text).unwrap().effective(&worker()).unwrap();
    read.check_blanks().unwrap_err();
    assert_eq!(read.host.disks.unwrap().len(), 1, "a member keeps its disk");
}

/// A list of files with any of four paths, and with any directive.
fn any_list() -> impl Strategy<Value = Json> {
    let item = (0..4, 0..3, 0..5).prop_map(|(path, content, form)| match form {
        0 => json!({"path": format!("/{path}"), DIRECTIVE: "delete"}),
        1 => json!({"path": format!("/{path}"), "content": format!("c{content}"), "permissions": "0600"}),
        _ => json!({"path": format!("/{path}"), "content": format!("c{content}")}),
    });
    (proptest::collection::vec(item, 0..4), 0..6).prop_map(|(items, form)| {
        let by_path: BTreeMap<_, _> =
            items.into_iter().map(|it| (it["path"].to_string(), it)).collect();
        by_path.into_values().chain((form == 0).then(|| json!({DIRECTIVE: "replace"}))).collect()
    })
}

proptest! {
    #[test]
    fn the_patch_for_a_node_gives_it_the_wanted_items(shared in any_list(), own in any_list(), wanted in any_list()) {
        let with = |patch: Option<Json>| {
            let patches: Vec<_> = patch.into_iter().map(|it| json!({"match": {"name": "w"}, "patch": it})).collect();
            files(&[&json!({"machine": {"files": shared}, "patches": patches}).to_string()])
        };
        let before = with(Some(json!({"machine": {"files": own}})));
        let goal = files(&[&json!({"machine": {"files": wanted}}).to_string()]);
        let machine = NodeDocument::of(&goal, &worker(), Role::Worker, ListRule::Merge).effective()["machine"].clone();
        let patch = NodeDocument::of(&before, &worker(), Role::Worker, ListRule::Merge).patch_for(&machine);
        let result = files_of(&ClusterConfig::parse(&with(patch)).unwrap());
        prop_assert_eq!(result, files_of(&ClusterConfig::parse(&goal).unwrap()));
    }
}
