//! Merges the layers of a configuration. Lists whose items have an identity merge item by item.
//!
//! A merged list keeps its directives, so that it can still be laid over the list of `node.yaml`. [`resolve`] removes
//! them at the end.

use muster_types::FeatureLevel;
use serde_json::Value as Json;

use super::field::{BASE_LEVEL, FieldDefinition, Presence};
use super::fields::CLUSTER_CONFIG;
use super::source::to_json;
use super::tree::{Pair, Value, YamlNode, child_path};

/// Key of `$patch: delete` and `$patch: replace` in an item.
pub const DIRECTIVE: &str = "$patch";

/// The feature level from which lists merge.
pub const MERGED_LISTS: FeatureLevel = FeatureLevel(7);

/// The effect of a list with identities on the same list of an earlier layer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ListRule {
    #[default]
    Merge,
    /// The rule of a cluster below [`MERGED_LISTS`].
    Replace,
}

impl ListRule {
    /// Returns the rule of a cluster. A new cluster has the first level until all founders have reported, and no
    /// configuration whose meaning could change.
    pub fn at(level: FeatureLevel) -> Self {
        Self::from_flag(!(BASE_LEVEL..MERGED_LISTS).contains(&level))
    }

    /// Converts the field `merges_lists` of a message.
    pub fn from_flag(merges_lists: bool) -> Self {
        if merges_lists { Self::Merge } else { Self::Replace }
    }

    pub fn merges(self) -> bool {
        self == Self::Merge
    }
}

/// The value of `$patch` in an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Directive {
    Delete,
    /// Replaces the item with the same identity. In an item without one, it replaces the list.
    Replace,
}

impl Directive {
    pub(super) fn of(item: &YamlNode) -> Option<Self> {
        match &item.get(DIRECTIVE)?.value {
            Value::Scalar { text, .. } if text.as_str() == "delete" => Some(Self::Delete),
            Value::Scalar { text, .. } if text.as_str() == "replace" => Some(Self::Replace),
            _ => None,
        }
    }
}

/// Returns the lists with identities in a document (`scope` is empty), or in the items of a list (`machine.disks[]`).
pub(super) fn lists_in(scope: &str) -> impl Iterator<Item = &'static FieldDefinition> {
    all_lists().filter(move |list| list.list_path() == scope)
}

pub(super) fn all_lists() -> impl Iterator<Item = &'static FieldDefinition> {
    CLUSTER_CONFIG.fields().filter(|field| !field.identity_keys().is_empty())
}

/// Returns the list with identities at this path of the table of fields.
pub(super) fn list_at(path: &str) -> Option<&'static FieldDefinition> {
    all_lists().find(|list| list.path() == path)
}

/// Returns the scope of the fields in the items of a list.
pub(super) fn item_scope(list: &FieldDefinition) -> String {
    format!("{}[]", list.path())
}

/// Returns the text that identifies an item of a list.
pub(super) fn identity(list: &FieldDefinition, item: &YamlNode) -> Option<String> {
    let value = list.identity_keys().iter().find_map(|key| item.get(key))?;
    Some(identity_text(&to_json(&value.unparsed())))
}

/// Like [`identity`], for the list whose last key is `list`, such as `files`.
pub fn item_identity(list: &str, item: &Json) -> Option<String> {
    let list = all_lists().find(|field| field.path().rsplit('.').next() == Some(list))?;
    let mut values = list.identity_keys().iter().map(|key| &item[*key]);
    values.find(|value| !value.is_null()).map(identity_text)
}

pub(super) fn identity_text(value: &Json) -> String {
    if let Json::String(text) = value {
        return text.clone();
    }
    // A selector is the same with its keys in any order, and with a MAC address in any case.
    let mut sorted = value.clone();
    sorted.sort_all_objects();
    sorted.to_string().to_lowercase()
}

/// Returns true for an item that is only an instruction: a deletion, or the replacement of its list.
pub(super) fn is_instruction(list: &FieldDefinition, item: &YamlNode) -> bool {
    match Directive::of(item) {
        Some(Directive::Delete) => true,
        Some(Directive::Replace) => identity(list, item).is_none(),
        None => false,
    }
}

/// Lays a patch over a document.
pub(super) fn apply(document: &mut YamlNode, patch: &YamlNode, rule: ListRule) {
    match rule {
        ListRule::Merge => overlay(document, patch, "", Nulls::Remove),
        ListRule::Replace => document.merge(patch),
    }
}

/// Makes `first` the patch that has the effect of both.
pub(super) fn combine(first: &mut YamlNode, second: &YamlNode) {
    overlay(first, second, "", Nulls::Keep);
}

/// Lays an item over the one with the same identity.
pub(super) fn apply_item(list: &FieldDefinition, item: &mut YamlNode, change: &YamlNode) {
    // The item may still be laid over one of node.yaml, from which a null removes the field too.
    overlay(item, change, &item_scope(list), Nulls::Keep);
}

/// Treatment of a null in a patch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nulls {
    Remove,
    Keep,
}

fn overlay(target: &mut YamlNode, layer: &YamlNode, path: &str, nulls: Nulls) {
    match &layer.value {
        Value::Map(changes) => {
            if !target.is_map() {
                *target = YamlNode { line: layer.line, value: Value::Map(Vec::new()) };
            }
            for change in changes {
                if matches!(change.node.value, Value::Null) && nulls == Nulls::Remove {
                    target.remove(&change.key);
                } else {
                    let child = target.child_or_null(&change.key, change.line);
                    overlay(child, &change.node, &child_path(path, &change.key), nulls);
                }
            }
        }
        Value::List(changes) if !changes.is_empty() => match list_at(path) {
            Some(list) => merge_list(list, target, layer, &mut apply_item),
            None => *target = layer.clone(),
        },
        _ => *target = layer.clone(),
    }
}

/// Adds the items of `patch` to the list `target`. `merge_item` gets two items that have the same identity.
fn merge_list(
    list: &FieldDefinition,
    target: &mut YamlNode,
    patch: &YamlNode,
    merge_item: &mut dyn FnMut(&FieldDefinition, &mut YamlNode, &YamlNode),
) {
    let named = |item: YamlNode| (identity(list, &item), item);
    let mut items: Vec<_> = target.take_items().into_iter().map(named).collect();
    let replaces_list = |item: &YamlNode| {
        Directive::of(item) == Some(Directive::Replace) && is_instruction(list, item)
    };
    if patch.items().iter().any(replaces_list) {
        items.clear();
    }
    for change in patch.items() {
        let name = identity(list, change);
        let directive = Directive::of(change);
        if directive == Some(Directive::Delete) {
            items.retain(|(other, _)| *other != name);
        }
        let same = items.iter_mut().find(|(other, item)| {
            name.is_some() && *other == name && Directive::of(item) != Some(Directive::Delete)
        });
        match same {
            Some((_, item)) if directive.is_some() => *item = change.clone(),
            Some((_, item)) => merge_item(list, item, change),
            None => items.push((name, change.clone())),
        }
    }
    let items = items.into_iter().map(|(_, item)| item).collect();
    *target = YamlNode { line: patch.line, value: Value::List(items) };
}

/// Adds the values of another file of the cluster's configuration. Reports the place and the line of each value that
/// both have. The place of an item is `machine.files[/etc/motd]`.
pub(super) fn add_file(all: &mut YamlNode, file: &YamlNode, conflict: &mut dyn FnMut(&str, usize)) {
    add_disjoint(all, file, "", "", conflict);
}

/// `path` is that of the table of fields, and `place` that of messages.
fn add_disjoint(
    all: &mut YamlNode,
    other: &YamlNode,
    path: &str,
    place: &str,
    conflict: &mut dyn FnMut(&str, usize),
) {
    match (&all.value, &other.value) {
        (_, Value::Null) => {}
        (Value::Null, _) => *all = other.clone(),
        (Value::Map(_), Value::Map(pairs)) => {
            for Pair { key, line, node } in pairs {
                let child = all.child_or_null(key, *line);
                add_disjoint(
                    child,
                    node,
                    &child_path(path, key),
                    &child_path(place, key),
                    conflict,
                );
            }
        }
        (Value::List(_), Value::List(_)) if let Some(list) = list_at(path) => {
            merge_list(list, all, other, &mut |list, item, change| {
                let place = format!("{place}[{}]", identity(list, change).unwrap_or_default());
                let mut fields = change.clone();
                if let Some(key) = list.identity_keys().iter().find(|key| change.get(key).is_some())
                {
                    fields.remove(key);
                }
                add_disjoint(item, &fields, &item_scope(list), &place, conflict);
            });
        }
        _ => conflict(place, other.line),
    }
}

/// Removes the directives from all lists of a merged document, and the items that are incomplete.
pub(super) fn resolve(document: &mut YamlNode) {
    for list in lists_in("") {
        resolve_list(document, list);
    }
}

/// Like [`resolve`], for one list of a document or of an item.
pub(super) fn resolve_list(within: &mut YamlNode, list: &FieldDefinition) {
    let Some(node) = within.at_mut(list.local_path()).filter(|node| node.is_list()) else { return };
    let mut resolved = Vec::new();
    for mut item in node.take_items() {
        if is_instruction(list, &item) {
            continue;
        }
        item.remove(DIRECTIVE);
        for inner in lists_in(&item_scope(list)) {
            resolve_list(&mut item, inner);
        }
        let mut without_nulls = YamlNode::default();
        without_nulls.merge(&item);
        if is_complete(list, &without_nulls) {
            resolved.push(without_nulls);
        }
    }
    node.value = Value::List(resolved);
}

/// Returns false for a change of an item that the node does not have, such as the permissions of another node's file.
pub(super) fn is_complete(list: &FieldDefinition, item: &YamlNode) -> bool {
    let scope = item_scope(list);
    let fields = CLUSTER_CONFIG.fields().filter(|field| field.list_path() == scope);
    let mut required = fields.filter(|field| matches!(field.presence(), Presence::Required(_)));
    required.all(|field| {
        item.at(field.local_path()).is_some_and(|node| !node.is_list() || !node.items().is_empty())
    })
}

/// Returns only what a patch removes from lists with identities: its directives, its nulls and its empty lists.
pub(super) fn removals_in(patch: &YamlNode) -> YamlNode {
    let mut found = YamlNode::mapping(patch.line);
    for list in lists_in("") {
        if let Some(removals) = patch.written_at(list.path()).and_then(|it| list_removals(list, it))
        {
            found.set(list.path(), removals);
        }
    }
    found
}

fn list_removals(list: &FieldDefinition, node: &YamlNode) -> Option<YamlNode> {
    if node.items().is_empty() {
        return Some(node.clone());
    }
    let items: Vec<_> = node.items().iter().filter_map(|item| item_removals(list, item)).collect();
    (!items.is_empty()).then_some(YamlNode { line: node.line, value: Value::List(items) })
}

fn item_removals(list: &FieldDefinition, item: &YamlNode) -> Option<YamlNode> {
    if Directive::of(item).is_some() {
        return Some(item.clone());
    }
    let mut found = nulls_in(item, &item_scope(list))?;
    let key = list.identity_keys().iter().find(|key| item.get(key).is_some())?;
    found.set(key, item.get(key)?.clone());
    Some(found)
}

fn nulls_in(node: &YamlNode, path: &str) -> Option<YamlNode> {
    match &node.value {
        Value::Null => Some(node.clone()),
        Value::List(_) => list_removals(list_at(path)?, node),
        Value::Map(pairs) => {
            let found = pairs.iter().filter_map(|pair| {
                let node = nulls_in(&pair.node, &child_path(path, &pair.key))?;
                Some(Pair { key: pair.key.clone(), line: pair.line, node })
            });
            let found: Vec<_> = found.collect();
            (!found.is_empty()).then_some(YamlNode { line: node.line, value: Value::Map(found) })
        }
        Value::Scalar { .. } | Value::Leaf(_) => None,
    }
}

#[cfg(test)]
mod tests;
