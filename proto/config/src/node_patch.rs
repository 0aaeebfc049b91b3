//! The cluster's configuration as one document for one node, and the patch that belongs to that node alone.

use std::collections::BTreeMap;
use std::fmt;

use muster_types::{ConfigFiles, NodeName, Role};
use serde_json::{Value as Json, json};

use super::cluster_config::ClusterConfig;
use super::difference::{self, difference};
use super::edit::{NEW_FILE, edit};
use super::field::Presence;
use super::fields::CLUSTER_CONFIG;
use super::fields::patches::PATCHES;
use super::fields::settings::RELEASE_THRESHOLD;
use super::lists::{self, ListRule};
use super::problem::{ConfigError, Problems};
use super::source::{from_json, to_json};
use super::tree::{self, Pair, Value, YamlNode};
use super::{host_lists, write};

/// The settings of a node, in the form of the configuration. They may have secrets.
pub struct NodeDocument {
    /// The lists of the node's `node.yaml` that the others merge with, if they are known.
    node_file: YamlNode,
    /// After all patches, and with the defaults of the section `cluster`.
    effective: YamlNode,
    /// After all patches but the node's own.
    inherited: YamlNode,
    own_patch: YamlNode,
    rule: ListRule,
}

/// Omits the values.
impl fmt::Debug for NodeDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeDocument").field("rule", &self.rule).finish_non_exhaustive()
    }
}

impl NodeDocument {
    /// Computes the documents. The files are valid, or a redacted copy of valid ones.
    pub fn of(files: &ConfigFiles, name: &NodeName, role: Role, list_rule: ListRule) -> Self {
        let mut effective = defaults();
        effective.merge(&difference::merged(files));
        effective.remove(PATCHES.path());
        let mut inherited = effective.clone();
        let mut own_patch = YamlNode::mapping(0);
        let selected = ClusterConfig::unchecked(files).selected(name, role);
        for (text, selection) in files.values().zip(selected) {
            let root = load(text);
            let selecting = patches(&root).iter().zip(selection).filter(|(_, selects)| *selects);
            for (item, _) in selecting {
                let Some(change) = item.get("patch") else { continue };
                lists::apply(&mut effective, change, list_rule);
                if is_own(item, name) {
                    lists::combine(&mut own_patch, change);
                } else {
                    lists::apply(&mut inherited, change, list_rule);
                }
            }
        }
        Self { node_file: YamlNode::mapping(0), effective, inherited, own_patch, rule: list_rule }
    }

    /// Puts these lists of `node.yaml`, by their paths, beneath the documents.
    #[must_use]
    pub fn over_node_file(self, lists: &BTreeMap<String, Json>) -> Self {
        Self { node_file: host_lists::document_of(lists), ..self }
    }

    /// Returns the document after all patches, with the defaults of the section `cluster`.
    pub fn effective(&self) -> Json {
        self.resolved(&self.effective)
    }

    /// Returns the document after all patches but the node's own.
    pub fn inherited(&self) -> Json {
        self.resolved(&self.inherited)
    }

    fn resolved(&self, document: &YamlNode) -> Json {
        let mut whole = document.clone();
        for list in host_lists::host_lists().filter(|list| self.node_file.at(list.path()).is_some())
        {
            let mut merged = self.node_file.clone();
            let own = document.at(list.path()).filter(|own| !own.items().is_empty());
            if let Some(own) = own {
                let mut patch = YamlNode::mapping(0);
                patch.set(list.path(), own.clone());
                lists::apply(&mut merged, &patch, ListRule::Merge);
            }
            whole.set(list.path(), merged.at(list.path()).cloned().unwrap_or_default());
        }
        lists::resolve(&mut whole);
        to_json(&whole)
    }

    /// Returns the node's own patch that gives it this section `machine`; `None` if it needs none. The patch repeats
    /// nothing that the node inherits, so later changes for all nodes reach the node.
    pub fn patch_for(&self, machine: &Json) -> Option<Json> {
        let wanted = json!({"machine": machine});
        let missing_with = |patch: &YamlNode| {
            let mut document = self.inherited.clone();
            lists::apply(&mut document, patch, self.rule);
            let present = json!({"machine": self.resolved(&document)["machine"]});
            difference(&present, &wanted, self.rule)
        };
        let plain = missing_with(&YamlNode::mapping(0));
        if !self.rule.merges() {
            return plain;
        }
        // Its directives may concern items of node.yaml, or items that come later, which no document shows.
        let mut patch = lists::removals_in(&self.own_patch);
        if let Some(change) = missing_with(&patch) {
            lists::combine(&mut patch, &from_json(&change));
        }
        let mut resolved_wish = from_json(&wanted);
        lists::resolve(&mut resolved_wish);
        let mut document = self.inherited.clone();
        lists::apply(&mut document, &patch, self.rule);
        let present = json!({"machine": self.resolved(&document)["machine"]});
        // An item that follows a null or an empty list ends the effect of that.
        if difference(&present, &to_json(&resolved_wish), self.rule).is_some() {
            return plain;
        }
        (!patch.pairs().is_empty()).then(|| to_json(&patch))
    }

    /// Returns true if the node has the same settings in both, also with any `node.yaml`.
    pub fn means_the_same(&self, other: &Self) -> bool {
        let directives = |it: &Self| to_json(&lists::removals_in(&it.own_patch));
        difference(&self.effective(), &other.effective(), ListRule::Replace).is_none()
            && (!self.rule.merges() || directives(self) == directives(other))
    }
}

/// Returns the one document that the files count as, with its patches.
pub fn shared_document(files: &ConfigFiles) -> Json {
    to_json(&difference::merged(files))
}

/// Replaces the patches that select only this name by one that comes last, or by none. `patch` is YAML. Other
/// patches and the comments stay.
///
/// # Errors
/// If `patch` is not YAML. The result is not checked.
pub fn set_node_patch(
    files: &ConfigFiles,
    name: &NodeName,
    patch: Option<&str>,
) -> Result<ConfigFiles, ConfigError> {
    let mut new = None;
    if let Some(patch) = patch {
        let mut problems = Problems::default();
        let change = tree::load(patch, &mut problems);
        let selector = load(&json!({"name": name.to_string()}).to_string());
        new = Some(mapping([("match", selector), ("patch", problems.finish(change)?)]));
    }
    let mut changed = files.clone();
    if changed.is_empty() && new.is_some() {
        changed.insert(NEW_FILE.to_owned(), String::new());
    }
    for text in changed.values_mut().rev() {
        *text = replace_in_file(text, name, new.take().as_ref());
    }
    Ok(changed)
}

fn replace_in_file(text: &str, name: &NodeName, new: Option<&YamlNode>) -> String {
    let before = load(text);
    let kept = patches(&before).iter().filter(|item| !is_own(item, name));
    let items: Vec<_> = kept.chain(new).cloned().collect();
    if new.is_none() && items.len() == patches(&before).len() {
        return text.to_owned();
    }
    let value = if items.is_empty() { Value::Null } else { Value::List(items) };
    let change = mapping([(PATCHES.path(), YamlNode { line: 0, value })]);
    let mut after = before.clone();
    after.merge(&change);
    // An anchor in a removed patch, or a list in flow style, needs more than a change of lines.
    replace_lines(text, &before, name, new)
        .filter(|edited| write::document(&load(edited)) == write::document(&after))
        .unwrap_or_else(|| edit(text, &before, &change))
}

/// Removes the lines of the node's patches from a list in block style, and adds those of `new` at its end.
fn replace_lines(
    text: &str,
    root: &YamlNode,
    name: &NodeName,
    new: Option<&YamlNode>,
) -> Option<String> {
    let (items, Value::Map(pairs)) = (patches(root), &root.value) else { return None };
    let mut lines: Vec<_> = text.lines().map(|line| format!("{line}\n")).collect();
    let (first, last) = (items.first()?.line, items.last()?.line);
    let indent = lines.get(first - 1)?.find('-')?;
    let next_key = pairs.iter().map(|pair| pair.line).find(|line| *line > last);
    let nexts = items.iter().skip(1).map(|item| item.line);
    let mut end = 0;
    for (item, next) in items.iter().zip(nexts.chain([next_key.unwrap_or(lines.len() + 1)])) {
        // Comments before the next item belong to that one.
        let is_apart = |line: &&String| {
            let is_comment = line
                .find(|c| c != ' ')
                .is_some_and(|column| column <= indent && line[column..].starts_with('#'));
            is_comment || matches!(line.trim_end(), "" | "---" | "...")
        };
        let own = lines.get_mut(item.line - 1..next - 1)?;
        let length = own.len() - own.iter().rev().take_while(is_apart).count();
        end = item.line - 1 + length;
        if is_own(item, name) {
            own[..length].iter_mut().for_each(String::clear);
        }
    }
    if let Some(new) = new {
        let added = YamlNode { line: 0, value: Value::List(vec![new.clone()]) };
        lines.insert(end, write::block(&added, indent));
    }
    Some(lines.concat())
}

/// Returns true for a patch whose only condition is this one name.
fn is_own(item: &YamlNode, name: &NodeName) -> bool {
    let (selector, name) = (item.get("match").map(to_json), name.to_string());
    selector.is_some_and(|found| found == json!({"name": name}) || found == json!({"name": [name]}))
}

fn patches(root: &YamlNode) -> &[YamlNode] {
    root.get(PATCHES.path()).map_or(&[], YamlNode::items)
}

fn load(text: &str) -> YamlNode {
    tree::load(text, &mut Problems::default()).unwrap_or_default()
}

fn mapping<const N: usize>(entries: [(&str, YamlNode); N]) -> YamlNode {
    let pairs = entries.map(|(key, node)| Pair { key: key.to_owned(), line: 0, node });
    YamlNode { line: 0, value: Value::Map(pairs.into()) }
}

/// Returns the defaults of the section `cluster`. The threshold of releases is valid only with keys.
fn defaults() -> YamlNode {
    let mut root = mapping([]);
    for field in CLUSTER_CONFIG.fields_at("cluster") {
        if let Presence::Default(text) = field.presence()
            && field.list_path().is_empty()
            && field.path() != RELEASE_THRESHOLD.path()
        {
            root.merge(
                &field.path().rsplit('.').fold(load(text), |node, key| mapping([(key, node)])),
            );
        }
    }
    root
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redact;

    const TEXT: &str = "\
patches:
  # Of a.
  - match: {name: a}
    patch: {machine: {nodeLabels: {zone: x}, sysctls: {vm.a: null}}}
  # Of the zone.
  - match: {labels: {zone: x}}
    patch: {machine: {sysctls: {vm.b: 2}}} # Stays.

# Of all.
machine:
  sysctls: {vm.a: 1}
  files: [{path: /a, content: secret}]
";

    fn files(text: &str) -> ConfigFiles {
        [("a.yaml".to_owned(), text.to_owned())].into()
    }

    fn document(files: &ConfigFiles, name: &str) -> NodeDocument {
        NodeDocument::of(files, &name.parse().unwrap(), Role::Worker, ListRule::Merge)
    }

    #[test]
    fn a_document_has_the_patches_that_select_the_node_also_if_it_is_redacted() {
        for files in [files(TEXT), redact(&files(TEXT))] {
            let own = document(&files, "a");
            let (effective, inherited) = (own.effective(), own.inherited());
            assert_eq!(effective["machine"]["sysctls"], json!({"vm.b": 2}));
            assert_eq!(effective["cluster"]["etcd"]["snapshots"]["keep"], 4);
            assert_eq!(inherited["machine"]["sysctls"], json!({"vm.a": 1, "vm.b": 2}));
            assert_eq!(document(&files, "b").effective()["machine"]["sysctls"], json!({"vm.a": 1}));
        }
    }

    #[test]
    fn a_new_patch_replaces_only_that_of_its_node() {
        let flow = "patches: [{match: {name: a}, patch: {machine: {nodeLabels: {zone: x}}}}]";
        for text in [TEXT, flow, "", "machine: {}\n# Stays.\n---\n"] {
            for name in ["a", "b"] {
                let (before, node) = (files(text), name.parse().unwrap());
                let patch = Some("machine: {nodeLabels: {rack: r}}");
                let after = set_node_patch(&before, &node, patch).unwrap();
                ClusterConfig::parse(&after).unwrap();
                let labels = &document(&after, name).effective()["machine"]["nodeLabels"];
                assert_eq!(*labels, json!({"rack": "r"}), "{after:?}");
                let other = if name == "a" { "b" } else { "a" };
                assert_eq!(
                    document(&after, other).effective(),
                    document(&before, other).effective()
                );
                assert_eq!(after["a.yaml"].matches('#').count(), text.matches('#').count());
                let without = set_node_patch(&after, &node, None).unwrap();
                assert!(!without["a.yaml"].contains("rack"), "{without:?}");
            }
        }
    }
}
