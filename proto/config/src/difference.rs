//! The difference between two configurations as a patch.

use std::collections::BTreeSet;

use muster_types::ConfigFiles;
use serde_json::{Map, Value as Json, json};

use super::field::FieldDefinition;
use super::fields::patches::PATCHES;
use super::lists::{self, DIRECTIVE, ListRule, identity_text};
use super::problem::Problems;
use super::tree::{self, Pair, Value, YamlNode, child_path};
use super::write;

/// Returns the JSON merge patch (RFC 7396), as YAML, that gives `before` the values of `after`. Empty if they have the
/// same ones.
pub fn as_patch(before: &ConfigFiles, after: &ConfigFiles) -> String {
    as_written(&merged(before), &merged(after)).map_or_default(|patch| write::document(&patch))
}

/// Returns the one document that the files count as.
pub(super) fn merged(files: &ConfigFiles) -> YamlNode {
    let mut root = YamlNode::mapping(0);
    let mut patches = Vec::new();
    for file in files.values().filter_map(|text| tree::load(text, &mut Problems::default())) {
        patches.extend_from_slice(file.get(PATCHES.path()).map_or(&[], YamlNode::items));
        lists::add_file(&mut root, &file, &mut |_, _| {});
    }
    if !patches.is_empty() {
        root.set(PATCHES.path(), YamlNode { line: 0, value: Value::List(patches) });
    }
    root
}

fn as_written(before: &YamlNode, after: &YamlNode) -> Option<YamlNode> {
    let (Value::Map(old), Value::Map(new)) = (&before.value, &after.value) else {
        return (write::document(before) != write::document(after)).then(|| after.clone());
    };
    let absent = YamlNode::default();
    let removed = old.iter().filter(|pair| new.iter().all(|other| other.key != pair.key));
    let changed = new.iter().chain(removed).filter_map(|Pair { key, .. }| {
        let node =
            as_written(before.get(key).unwrap_or(&absent), after.get(key).unwrap_or(&absent))?;
        Some(Pair { key: key.clone(), line: 0, node })
    });
    let changed: Vec<_> = changed.collect();
    (!changed.is_empty()).then_some(YamlNode { line: 0, value: Value::Map(changed) })
}

/// Returns the patch that makes one whole document the other under this rule; `None` if they mean the same. An empty
/// mapping means the same as none. Directives in `after` become part of the patch.
pub fn difference(before: &Json, after: &Json, rule: ListRule) -> Option<Json> {
    difference_at(before, after, "", rule)
}

fn difference_at(before: &Json, after: &Json, path: &str, rule: ListRule) -> Option<Json> {
    if let Some(list) = lists::list_at(path).filter(|_| rule.merges()) {
        return list_difference(list, before, after);
    }
    let none = Map::new();
    let (old, new) = match (before, after) {
        (Json::Object(old), Json::Object(new)) => (old, new),
        (Json::Null, Json::Object(new)) => (&none, new),
        (Json::Object(old), Json::Null) if old.is_empty() => return None,
        _ => return (before != after).then(|| after.clone()),
    };
    let keys: BTreeSet<_> = old.keys().chain(new.keys()).collect();
    let changes = keys.into_iter().filter_map(|key| {
        let change = difference_at(&before[key], &after[key], &child_path(path, key), rule)?;
        Some((key.clone(), change))
    });
    let changes: Map<_, _> = changes.collect();
    (!changes.is_empty()).then_some(Json::Object(changes))
}

/// Returns the deletions, the changed fields of items and the new items.
fn list_difference(list: &FieldDefinition, before: &Json, after: &Json) -> Option<Json> {
    let key_of = |item: &Json| list.identity_keys().iter().find(|key| !item[**key].is_null());
    let name_of = |item: &Json| key_of(item).map(|key| identity_text(&item[*key]));
    let old = before.as_array().map_or(&[][..], Vec::as_slice);
    let new = after.as_array().map_or(&[][..], Vec::as_slice);
    if new.iter().any(|item| !item[DIRECTIVE].is_null() && key_of(item).is_none()) {
        return Some(after.clone());
    }
    let old_names: Vec<_> = old.iter().map(name_of).collect();
    let new_names: Vec<_> = new.iter().map(name_of).collect();
    let mut changes = Vec::new();
    for (item, name) in old.iter().zip(&old_names) {
        if let Some(key) = key_of(item).filter(|_| !new_names.contains(name)) {
            changes.push(json!({*key: item[*key], DIRECTIVE: "delete"}));
        }
    }
    for (item, name) in new.iter().zip(&new_names) {
        let same = old_names.iter().position(|other| other == name);
        match same.zip(key_of(item)).filter(|_| item[DIRECTIVE].is_null()) {
            None => changes.push(item.clone()),
            Some((at, key)) => {
                let scope = lists::item_scope(list);
                if let Some(mut change) = difference_at(&old[at], item, &scope, ListRule::Merge) {
                    change[*key] = item[*key].clone();
                    changes.push(change);
                }
            }
        }
    }
    (!changes.is_empty()).then(|| changes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patch_has_only_what_differs_and_leads_to_the_other_configuration() {
        let files = |text: &str| ConfigFiles::from([("a.yaml".to_owned(), text.to_owned())]);
        let before = files("machine: {nodeLabels: {a: b, c: d, e: f}}");
        let after = files("machine: {nodeLabels: {e: f, c: x}} # remark");
        let patch = as_patch(&before, &after);
        assert_eq!(patch, "machine:\n  nodeLabels:\n    c: x\n    a: null\n");
        assert_eq!(as_patch(&crate::merge_patch(&before, &patch).unwrap(), &after), "");
    }
}
