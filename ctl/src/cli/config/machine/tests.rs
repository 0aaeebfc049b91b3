use super::*;

const SHARED: &str =
    "machine:\n  # Stays.\n  sysctls: {vm.a: 1}\n  files: [{path: /a, content: a}]\n";

fn target(name: &str) -> ConfiguredNode {
    ConfiguredNode { name: name.parse().unwrap(), role: Role::Worker, cluster: "lab".to_owned() }
}

fn shared() -> ConfigFiles {
    [("cluster.yaml".to_owned(), SHARED.to_owned())].into()
}

fn merging(files: &ConfigFiles) -> StoredFiles {
    StoredFiles { files: files.clone(), rule: ListRule::Merge }
}

/// Returns the files, and the lines about what was not applied.
fn change(
    before: &ConfigFiles,
    verb: &str,
    nodes: &[&str],
    text: &str,
) -> (ConfigFiles, Vec<String>) {
    let targets: Vec<_> = nodes.iter().map(|name| target(name)).collect();
    let (layer, before) = (Layer::parse("f", text).unwrap(), merging(before));
    let mut change = DraftVersion::of(&before);
    let done = match verb {
        "patch" => change.patch(&targets, &[&layer], &BTreeMap::new()),
        _ => change.replace(&targets, &[&layer]),
    };
    done.unwrap();
    (checked(change.files).unwrap(), lines(&change.findings, NOT_CONVERTED))
}

fn paths(files: &ConfigFiles, node: &str) -> Vec<Value> {
    let document = target(node).document(&merging(files));
    let files = document["machine"]["files"].as_array().into_iter().flatten();
    files.map(|file| file["path"].clone()).collect()
}

/// The bug: adding a second file deleted the first.
#[test]
fn a_patch_appends_for_its_nodes_and_repeating_it_changes_nothing() {
    let patch = "machine: {files: [{path: /b, content: b, op: create}]}";
    for (nodes, of_other) in [(&[][..], &["/a", "/b"][..]), (&["a", "c"], &["/a"])] {
        let (files, lost) = change(&shared(), "patch", nodes, patch);
        assert_eq!(paths(&files, "a"), ["/a", "/b"], "{lost:?}");
        assert_eq!(paths(&files, "b"), of_other);
        assert!(files["cluster.yaml"].contains("# Stays."), "{files:?}");
        assert_eq!(change(&files, "patch", nodes, patch).0, files);
    }
}

fn own_patch(files: &ConfigFiles) -> Value {
    shared_document(files)["patches"][0]["patch"]["machine"].clone()
}

/// The bug: the node got a copy of the shared file, and kept it when the shared one changed.
#[test]
fn the_patch_of_a_node_copies_nothing_shared_and_keeps_its_directives() {
    for (verb, list) in [
        ("patch", json!([{"path": "/b", "content": "b"}])),
        ("patch", json!([{"path": "/a", "permissions": "0600"}])),
        ("patch", json!([{"$patch": "replace"}, {"path": "/b", "content": "b"}])),
        ("apply", json!([{"path": "/b", "content": "b"}])),
        ("apply", json!([{"$patch": "replace"}, {"path": "/b", "content": "b"}])),
        ("apply", json!([{"path": "/a", "$patch": "delete"}])),
    ] {
        let text = json!({"machine": {"files": list}}).to_string();
        let (first, lost) = change(&shared(), verb, &["a"], &text);
        assert_eq!((&own_patch(&first)["files"], lost), (&list, vec![]), "{verb} {text}");
        let (second, _) = change(&first, "patch", &["a"], "machine: {nodeLabels: {a: b}}");
        assert_eq!(own_patch(&second)["files"], list, "{verb} {text}");
    }
}

#[test]
fn where_lists_replace_the_patch_of_a_node_has_the_whole_list() {
    let before = StoredFiles { files: shared(), rule: ListRule::Replace };
    let layer = Layer::parse("f", "machine: {files: [{path: /b, content: b}]}").unwrap();
    let mut change = DraftVersion::of(&before);
    change.patch(&[target("a")], &[&layer], &BTreeMap::new()).unwrap();
    assert_eq!(own_patch(&change.files)["files"].as_array().unwrap().len(), 2);
}

#[test]
fn a_node_can_lose_what_it_inherits() {
    for patch in [
        "machine: {sysctls: {vm.a: {$patch: delete}}}",
        "{kind: SysctlConfig, params: {vm.a: {$patch: delete}}}",
        "[{op: remove, path: /machine/sysctls/vm.a}]",
    ] {
        let (files, lost) = change(&shared(), "patch", &["a"], patch);
        let values = ["a", "b"].map(|node| {
            target(node).document(&merging(&files))["machine"]["sysctls"]["vm.a"].clone()
        });
        assert_eq!((values, lost), ([Value::Null, json!(1)], vec![]), "{patch}");
    }
}

#[test]
fn a_document_replaces_the_patch_of_its_node_and_the_rest_is_named() {
    let (first, _) = change(&shared(), "apply", &["a", "b"], "machine: {nodeLabels: {old: x}}");
    let text = "machine:\n  type: worker\n  nodeLabels: {new: x}\n  udev: {rules: [a]}\n";
    let (files, lost) = change(&first, "apply", &["a"], text);
    let labels = ["a", "b"]
        .map(|node| target(node).document(&merging(&files))["machine"]["nodeLabels"].clone());
    assert_eq!(labels, [json!({"new": "x"}), json!({"old": "x"})]);
    assert_eq!(paths(&files, "a"), ["/a"]);
    assert_eq!(lost, ["f:4: machine.udev.rules: Muster has no such setting"]);
    let shown = yaml(&target("a").document(&merging(&files)));
    assert_eq!(change(&files, "apply", &["a"], &shown), (files, vec![]));
}

fn refusal(before: &ConfigFiles, text: &str) -> String {
    let layer = Layer::parse("f", text).unwrap();
    DraftVersion::of(&merging(before)).replace(&[target("a")], &[&layer]).unwrap_err().to_string()
}

/// The bug: these values were dropped, and the stored ones with them.
#[test]
fn a_document_with_a_bad_value_or_without_a_setting_is_refused() {
    let redacted = yaml(&target("a").document(&merging(&muster_config::redact(&shared()))));
    for (text, words) in [
        (redacted.as_str(), "is redacted"),
        (
            "machine: {nodeLabels: {a: b}, network: {interfaces: [{interface: eth0, addresses: [10.0.0/24]}]}}",
            "machine.network.interfaces",
        ),
        ("machine: {install: {diskSelector: {model: a, serial: null}}}", "empty condition"),
        ("machine: {type: controlplane, nodeLabels: {a: b}}", "a member cannot change it"),
        ("services: {web: {image: a}}", "no field is a setting"),
    ] {
        let refusal = refusal(&shared(), text);
        assert!(refusal.contains(words), "{refusal}");
    }
}

#[test]
fn a_document_cannot_change_the_keys_of_releases() {
    let key = "ecdsa-p256:AgcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH";
    let text = format!("cluster: {{releases: {{keys: ['{key}']}}}}");
    let trusting: ConfigFiles = [("cluster.yaml".to_owned(), text)].into();
    let shown = yaml(&target("a").document(&merging(&trusting)));
    let (layer, stored) = (Layer::parse("f", &shown).unwrap(), merging(&trusting));
    let mut same = DraftVersion::of(&stored);
    same.replace(&[target("a")], &[&layer]).unwrap();
    assert_eq!((&same.files, same.is_wider, same.kept.len()), (&trusting, false, 0));
    assert!(refusal(&shared(), &shown).contains("cluster.releases: it differs"));
}

#[test]
fn a_round_trip_pins_nothing_and_keeps_deletions() {
    let deletion = "machine: {sysctls: {vm.a: {$patch: delete}}}";
    let of_file = "machine: {files: [{path: /a, $patch: delete}]}";
    for (patch, own) in [
        (deletion, json!({"sysctls": {"vm.a": null}, "nodeLabels": {"a": "b"}})),
        (of_file, json!({"files": [{"path": "/a", "$patch": "delete"}], "nodeLabels": {"a": "b"}})),
    ] {
        let (first, _) = change(&shared(), "patch", &["a"], patch);
        let mut document = target("a").document(&merging(&first));
        document["machine"]["nodeLabels"] = json!({"a": "b"});
        let (files, _) = change(&first, "apply", &["a"], &yaml(&document));
        assert_eq!(shared_document(&files)["patches"][0]["patch"], json!({"machine": own}));
    }
}

#[test]
fn a_document_keeps_the_shared_items_that_it_does_not_mention() {
    let with = |path: &str| format!("machine: {{files: [{{path: {path}, content: new}}]}}");
    let (first, _) = change(&shared(), "apply", &["a"], &with("/b"));
    assert_eq!(paths(&first, "a"), ["/a", "/b"]);
    let (second, _) = change(&first, "apply", &["a"], &with("/a"));
    let files = &target("a").document(&merging(&second))["machine"]["files"];
    assert_eq!(*files, json!([{"path": "/a", "content": "new"}]));
}
