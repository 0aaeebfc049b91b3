//! The settings and list items that a change of a document removes. A changed value is no removal.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use muster_types::text::{sanitize_within, short_list};
use muster_types::{ConfigFiles, NodeName, Role};
use serde_json::Value as Json;

use super::cluster_config::ClusterConfig;
use super::difference::merged;
use super::field::FieldDefinition;
use super::fields::patches::PATCHES;
use super::fields::settings::SNAPSHOTS_KEPT;
use super::lists::{self, ListRule, identity_text};
use super::source::to_json;
use super::tree::{YamlNode, child_path};

/// Keys that say which item of a list a mapping is. The first one that it has counts.
static IDENTITY_KEYS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let keys = lists::all_lists().flat_map(FieldDefinition::identity_keys);
    keys.copied().chain(["match"]).collect()
});

/// Bytes of the name of an item: enough for a public key.
const MAX_SHOWN_ITEM: usize = 160;

/// Returns the path of each value at or below `path` that `after` lacks. An item is `machine.disks[/dev/sdb]`.
pub fn removed_values(path: &str, before: &Json, after: &Json) -> Vec<String> {
    match before {
        Json::Null => Vec::new(),
        Json::Object(pairs) => pairs
            .iter()
            .flat_map(|(key, value)| removed_values(&child_path(path, key), value, &after[key]))
            .collect(),
        Json::Array(items) => {
            let kept = after.as_array().map_or(std::slice::from_ref(after), Vec::as_slice);
            let kept: Vec<_> = kept.iter().map(|item| (name_of(item), item)).collect();
            items.iter().flat_map(|item| removed_of_item(path, item, &kept)).collect()
        }
        _ if after.is_null() => vec![path.to_owned()],
        _ => Vec::new(),
    }
}

fn removed_of_item(list: &str, item: &Json, kept: &[(String, &Json)]) -> Vec<String> {
    let name = name_of(item);
    let path = format!("{list}[{}]", sanitize_within(&name, MAX_SHOWN_ITEM));
    let same = kept.iter().filter(|(other, _)| *other == name);
    let fewest = same.map(|(_, other)| removed_values(&path, item, other)).min_by_key(Vec::len);
    fewest.unwrap_or_else(|| vec![path])
}

/// Returns the value that identifies an item of a list; without one, the whole item.
pub(super) fn name_of(item: &Json) -> String {
    let name = IDENTITY_KEYS.iter().map(|key| &item[*key]).find(|value| !value.is_null());
    match name {
        Some(name) => identity_text(name),
        None => item.as_str().map_or_else(|| item.to_string(), str::to_owned),
    }
}

/// Returns a line for each setting that some of these nodes lose, for those of patches that select no node, and for
/// snapshots that are deleted. The files are redacted copies of valid ones.
pub fn removed_settings(
    before: &ConfigFiles,
    after: &ConfigFiles,
    nodes: &[(NodeName, Role)],
    rule: ListRule,
) -> Vec<String> {
    let [old, new] = [before, after].map(|files| Version::of(files, rule));
    // Nodes that the same patches select lose the same.
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (name, role) in nodes {
        let selection = [&old, &new].map(|version| version.config.selected(name, *role).concat());
        groups.entry(selection).or_default().push(name.to_string());
    }
    let mut losers = BTreeMap::<_, Vec<_>>::new();
    for ([of_old, of_new], names) in &groups {
        let before = old.document(|at, _| of_old.get(at) == Some(&true));
        let after = new.document(|at, _| of_new.get(at) == Some(&true));
        for path in removed_values("", &before, &after) {
            losers.entry(path).or_default().extend_from_slice(names);
        }
    }
    let line = |(path, mut names): (String, Vec<String>)| {
        names.sort();
        names.dedup();
        if names.len() == nodes.len() { path } else { format!("{path} on {}", short_list(&names)) }
    };
    let mut lines: Vec<_> = losers.into_iter().map(line).collect();
    for (at, (selector, patch)) in old.patches.iter().enumerate() {
        if groups.keys().all(|[of_old, _]| of_old.get(at) != Some(&true)) {
            let after = new.document(|_, other| other == selector);
            // A later patch with the same `match` may have removed a value before.
            let lost = removed_values("", &old.document(|_, other| other == selector), &after);
            let paths = removed_values("", &to_json(patch), &after).into_iter();
            let paths = paths.filter(|path| lost.contains(path));
            lines.extend(paths.map(|path| format!("{path} in the patch for {selector}")));
        }
    }
    lines.extend(new.config.uninstalled_since(&old.config));
    let [kept, keeps] = [&old, &new].map(|version| version.config.snapshots().keep);
    if keeps < kept {
        let field = SNAPSHOTS_KEPT.path();
        lines.push(format!("all but the last {keeps} snapshots of etcd ({field} was {kept})"));
    }
    lines
}

/// The files of a version, read once.
struct Version {
    config: ClusterConfig,
    base: YamlNode,
    /// Each with its `match`.
    patches: Vec<(Json, YamlNode)>,
}

impl Version {
    fn of(files: &ConfigFiles, rule: ListRule) -> Self {
        let mut base = merged(files);
        let items = base.get(PATCHES.path()).map_or(&[][..], YamlNode::items).iter();
        let patches = items.filter_map(|item| {
            Some((item.get("match").map_or_default(to_json), item.get("patch")?.clone()))
        });
        let patches = patches.collect();
        base.remove(PATCHES.path());
        Self { config: ClusterConfig::unchecked(files).with_rule(rule), base, patches }
    }

    /// Returns the document with the patches that are selected by their index or their `match`.
    fn document(&self, selects: impl Fn(usize, &Json) -> bool) -> Json {
        let mut tree = self.base.clone();
        for (at, (selector, patch)) in self.patches.iter().enumerate() {
            if selects(at, selector) {
                lists::apply(&mut tree, patch, self.config.list_rule());
            }
        }
        lists::resolve(&mut tree);
        to_json(&tree)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redact;

    fn removed(before: &str, after: &str) -> Vec<String> {
        let [before, after] = [before, after].map(|text| {
            let files = [("a.yaml".to_owned(), text.to_owned())].into();
            ClusterConfig::parse(&files).unwrap();
            redact(&files)
        });
        let nodes = [("a", Role::ControlPlane), ("b", Role::Worker)];
        let nodes = nodes.map(|(name, role)| (name.parse().unwrap(), role));
        removed_settings(&before, &after, &nodes, ListRule::Merge)
    }

    fn patch(name: &str, machine: &str) -> String {
        format!("patches: [{{match: {{name: {name}}}, patch: {{machine: {{{machine}}}}}}}]\n")
    }

    #[test]
    fn a_lost_key_or_item_is_a_removal_and_another_value_is_none() {
        let disk = |device: &str, mountpoint: &str| {
            format!(
                "disks: [{{device: /dev/{device}, partitions: [{{mountpoint: /var/mnt/{mountpoint}}}]}}]"
            )
        };
        let file = |rest: &str| format!("files: [{{path: /a, {rest}}}]");
        for (before, after, expected) in [
            ("nodeLabels: {a: b, c: d}", "nodeLabels: {a: x}", "machine.nodeLabels.c"),
            ("time: {servers: [a]}", "time: {servers: [b]}", "machine.time.servers[a]"),
            ("time: {servers: [a, b]}", "time: {servers: [c, b, a]}", ""),
            (&disk("a", "x"), &disk("b", "x"), "machine.disks[/dev/a]"),
            (&disk("a", "x"), &disk("a", "y"), "machine.disks[/dev/a].partitions[/var/mnt/x]"),
            (&file("content: a, permissions: 0600"), &file("content: b, permissions: 0644"), ""),
            ("env: {no_proxy: secret}", "", "machine.env.no_proxy"),
            (
                "kubelet: {extraArgs: {node-labels: 'a=b,c=d'}}",
                "kubelet: {extraArgs: {node-labels: a=b}}",
                "",
            ),
        ] {
            let [old, new] = [before, after].map(|fields| format!("machine: {{{fields}}}"));
            assert_eq!(removed(&old, &new).join("|"), expected, "{before} to {after}");
        }
    }

    #[test]
    fn patches_count_for_their_nodes_and_also_without_any() {
        let (setting, shared) = ("env: {no_proxy: a}", "machine: {env: {no_proxy: a}}\n");
        assert_eq!(removed(shared, &patch("a", setting)), ["machine.env.no_proxy on b"]);
        assert_eq!(removed(&patch("a", setting), shared), [""; 0]);
        let with_null = format!("{shared}{}", patch("a", "env: {no_proxy: null}"));
        assert_eq!(removed(shared, &with_null), ["machine.env.no_proxy on a"]);
        let unused = patch("c", setting);
        assert_eq!(
            removed(&unused, "{}"),
            [r#"machine.env.no_proxy in the patch for {"name":"c"}"#]
        );
        assert_eq!(removed(&unused, &unused), [""; 0]);
    }

    #[test]
    fn a_node_file_loses_only_what_its_patches_gave_to_that_node() {
        let disk = "{disks: [{device: /dev/b, partitions: [{mountpoint: /var/mnt/b}]}]}";
        let (plain, patch) = (
            crate::tests::template().render().to_string(),
            format!("  - {{match: {{role: worker}}, patch: {{machine: {disk}}}}}\n"),
        );
        let lost = |name: &str| {
            let [before, after] = [format!("{plain}{patch}"), plain.clone()].map(|text| {
                let document = crate::ConfigDocument::parse_without_token(&text).unwrap();
                document.machine_section(&text, &name.parse().unwrap())
            });
            assert!(before["token"].is_null());
            removed_values("machine", &before, &after)
        };
        assert_eq!(
            (lost("worker-1"), lost("cp-1")),
            (vec!["machine.disks[/dev/b]".to_owned()], vec![])
        );
    }

    #[test]
    fn a_lower_number_of_kept_snapshots_deletes_some() {
        let keep = |number: u8| format!("cluster: {{etcd: {{snapshots: {{keep: {number}}}}}}}");
        let deletes = |before: &str, after: &str| {
            removed(before, after).iter().any(|line| line.contains("snapshots of etcd"))
        };
        assert!(
            deletes(&keep(24), &keep(23)) && deletes(&keep(24), "{}") && deletes("{}", &keep(3))
        );
        assert!(!deletes(&keep(2), "{}") && !deletes("{}", &keep(5)));
    }
}
