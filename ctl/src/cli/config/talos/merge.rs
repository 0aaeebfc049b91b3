//! The two kinds of patches of Talos.
//!
//! The rules of a strategic merge patch are those of `pkg/machinery/config/merge` in Talos 1.14. In addition, null
//! removes a value, and an item that a list has already is not appended again. Items merge by the identities of
//! Muster's table of fields, and `$patch: replace` replaces an item or a list.

use muster_config::{DIRECTIVE, SourceNode, SourcePlace, SourceValue, item_identity};
use serde_json::{Value, json};

use super::finding::{Finding, NOT_CONVERTED};

/// Lists that a patch replaces.
const REPLACED: [&str; 2] = ["podSubnets", "serviceSubnets"];

pub(crate) fn is_deletion(node: &SourceNode) -> bool {
    node.at(DIRECTIVE).and_then(SourceNode::text) == Some("delete")
}

fn is_replacement(node: &SourceNode) -> bool {
    node.at(DIRECTIVE).and_then(SourceNode::text) == Some("replace")
}

/// Returns true for the item that makes its list replace the one before.
fn replaces_list(item: &SourceNode) -> bool {
    is_replacement(item) && item.pairs().len() == 1
}

/// Removes the directives that [`merge`] has left for the layers beneath the document. Returns their places.
pub(crate) fn remove_directives(node: &mut SourceNode) -> Vec<SourcePlace> {
    match &mut node.value {
        SourceValue::List(items) => {
            let removed = items.extract_if(.., |item| is_deletion(item) || replaces_list(item));
            let mut places: Vec<_> = removed.map(|item| item.place).collect();
            for item in items {
                item.take(DIRECTIVE);
                places.extend(remove_directives(item));
            }
            places
        }
        SourceValue::Map(pairs) => {
            pairs.iter_mut().flat_map(|(_, child)| remove_directives(child)).collect()
        }
        SourceValue::Blank | SourceValue::Scalar(_) => Vec::new(),
    }
}

/// Applies a strategic merge patch. Reports each deletion that finds nothing. Such a deletion stays in the list, as
/// `$patch: replace` does.
pub(crate) fn merge(target: &mut SourceNode, patch: SourceNode, findings: &mut Vec<Finding>) {
    merge_at(target, patch, "", findings);
}

fn merge_at(target: &mut SourceNode, patch: SourceNode, key: &str, findings: &mut Vec<Finding>) {
    let SourceNode { place, value } = patch;
    match (&mut target.value, value) {
        (_, SourceValue::Blank) => {}
        (SourceValue::Map(pairs), SourceValue::Map(changes)) => {
            for (key, change) in changes {
                merge_entry(pairs, &key, change, findings);
            }
        }
        (SourceValue::List(items), SourceValue::List(changes)) => {
            if REPLACED.contains(&key) && !changes.is_empty() || changes.iter().any(replaces_list) {
                items.clear();
            }
            for change in changes {
                merge_item(items, key, change, findings);
            }
        }
        (_, value @ SourceValue::Scalar(_)) => *target = SourceNode { place, value },
        (_, value) => {
            let empty = if matches!(value, SourceValue::Map(_)) { json!({}) } else { json!([]) };
            *target = SourceNode::new(&place, &empty);
            merge_at(target, SourceNode { place, value }, key, findings);
        }
    }
}

fn merge_entry(
    pairs: &mut Vec<(String, SourceNode)>,
    key: &str,
    change: SourceNode,
    findings: &mut Vec<Finding>,
) {
    let found = pairs.iter().position(|(known, _)| known == key);
    let is_null = matches!(change.value, SourceValue::Scalar(Value::Null));
    match found {
        Some(at) if is_null || is_deletion(&change) => drop(pairs.remove(at)),
        Some(at) => merge_at(&mut pairs[at].1, change, key, findings),
        // An empty condition stays, to be refused: without it the selector would be wider.
        None if is_null && !change.place.path.contains("diskSelector.") => {}
        None if is_deletion(&change) => findings.push(nothing_to_delete(&change.place)),
        None => {
            let mut node = SourceNode { place: change.place.clone(), value: SourceValue::Blank };
            merge_at(&mut node, change, key, findings);
            pairs.push((key.to_owned(), node));
        }
    }
}

fn merge_item(
    items: &mut Vec<SourceNode>,
    list: &str,
    change: SourceNode,
    findings: &mut Vec<Finding>,
) {
    let agree = |item: &SourceNode, key: &str| {
        change.at(key).is_some_and(|own| item.at(key).map(SourceNode::json) == Some(own.json()))
    };
    if is_deletion(&change) {
        let keys = || change.pairs().iter().map(|(key, _)| key).filter(|key| *key != DIRECTIVE);
        let before = items.len();
        items.retain(|item| keys().next().is_none() || !keys().all(|key| agree(item, key)));
        if items.len() == before {
            findings.push(nothing_to_delete(&change.place));
            if item_identity(list, &change.json()).is_some() {
                items.push(change);
            }
        }
        return;
    }
    let value = change.json();
    let name = item_identity(list, &value);
    let same = items.iter().position(|item| {
        name.is_some() && !is_deletion(item) && item_identity(list, &item.json()) == name
    });
    match same {
        Some(at) if is_replacement(&change) => items[at] = change,
        Some(at) => merge_at(&mut items[at], change, "", findings),
        None if items.iter().any(|item| item.json() == value) => {}
        None => items.push(change),
    }
}

fn nothing_to_delete(place: &SourcePlace) -> Finding {
    Finding::new(place, NOT_CONVERTED, "`$patch: delete` finds nothing to delete")
}

/// Applies one operation of a JSON patch (RFC 6902). `add` creates missing parents: a document of Talos has sections
/// that an empty configuration lacks.
pub(crate) fn apply_operation(target: &mut SourceNode, step: &SourceNode) -> Result<(), String> {
    let operation: json_patch::PatchOperation = serde_json::from_value(step.json()).map_err(
        |_| "is no operation of a JSON patch, such as {op: add, path: /machine/env, value: …}",
    )?;
    let mut document = target.json();
    let pointer = step.at("path").and_then(SourceNode::text).unwrap_or_default();
    if matches!(operation, json_patch::PatchOperation::Add(_)) {
        create_parents(&mut document, pointer);
    }
    json_patch::patch(&mut document, &[operation])
        .map_err(|error| format!("{pointer}: {}", error.kind))?;
    if !document.is_object() {
        return Err("the result is no mapping".to_owned());
    }
    *target = with_places(
        &document,
        Some(target),
        &SourcePlace { path: String::new(), ..step.place.clone() },
    );
    Ok(())
}

fn create_parents(document: &mut Value, pointer: &str) {
    let keys: Vec<_> =
        pointer.split('/').skip(1).map(|key| key.replace("~1", "/").replace("~0", "~")).collect();
    let mut node = document;
    for (key, next) in keys.iter().zip(keys.iter().skip(1)).take(MAX_CREATED) {
        let empty = if next == "-" || next == "0" { json!([]) } else { json!({}) };
        let child = match node {
            Value::Object(pairs) => Some(pairs.entry(key).or_insert(empty)),
            Value::Array(items) => key.parse::<usize>().ok().and_then(|at| items.get_mut(at)),
            _ => None,
        };
        let Some(child) = child else { return };
        node = child;
    }
}

/// Most parents that one operation creates. No field is nested deeper.
const MAX_CREATED: usize = 12;

/// Returns `value` with the places of `old` where it is unchanged, and elsewhere with the line of `place`.
fn with_places(value: &Value, old: Option<&SourceNode>, place: &SourcePlace) -> SourceNode {
    if let Some(old) = old.filter(|old| old.json() == *value) {
        return old.clone();
    }
    let below = |path: String| SourcePlace { path, ..place.clone() };
    let value = match value {
        Value::Object(pairs) => {
            let entry = |(key, value): (&String, &Value)| {
                let known = old.and_then(|old| old.pairs().iter().find(|(known, _)| known == key));
                let path = format!("{}.{key}", place.path).trim_start_matches('.').to_owned();
                (key.clone(), with_places(value, known.map(|(_, node)| node), &below(path)))
            };
            SourceValue::Map(pairs.iter().map(entry).collect())
        }
        Value::Array(items) => {
            let known = old.map_or(&[][..], SourceNode::items);
            let item = |(at, value): (usize, &Value)| {
                let same = known.iter().find(|item| item.json() == *value).or(known.get(at));
                with_places(value, same, &below(format!("{}[{at}]", place.path)))
            };
            SourceValue::List(items.iter().enumerate().map(item).collect())
        }
        scalar => SourceValue::Scalar(scalar.clone()),
    };
    SourceNode { place: place.clone(), value }
}

pub(crate) fn yaml(document: &Value) -> String {
    serde_saphyr::to_string(document).expect("a JSON value has text keys")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(text: &str) -> SourceNode {
        SourceNode::read_all("file", text).unwrap().remove(0)
    }

    #[test]
    fn a_strategic_patch_merges_as_in_talos() {
        for (before, patch, after) in [
            ("a: [x]", "a: [y, x]", "a: [x, y]"),
            ("a: [x]", "a: []", "a: [x]"),
            ("a: {b: c}", "a:", "a: {b: c}"),
            ("a: {b: c, d: e}", "a: {b: {$patch: delete}, f: g}", "a: {d: e, f: g}"),
            ("a: {b: c, d: e}", "a: {b: null}", "a: {d: e}"),
            ("a: [{n: x}, {n: y}]", "a: [{n: x, $patch: delete}]", "a: [{n: y}]"),
            ("podSubnets: [x]", "podSubnets: [y]", "podSubnets: [y]"),
            (
                "interfaces: [{interface: a, vlans: [{vlanId: 1, mtu: 1}]}]",
                "interfaces: [{interface: a, vlans: [{vlanId: 1, mtu: 2}]}, {interface: b}]",
                "interfaces: [{interface: a, vlans: [{vlanId: 1, mtu: 2}]}, {interface: b}]",
            ),
        ] {
            let (mut target, mut findings) = (node(before), Vec::new());
            merge(&mut target, node(patch), &mut findings);
            assert_eq!((target.json(), findings), (node(after).json(), vec![]), "{patch}");
        }
    }

    #[test]
    fn a_deletion_without_a_match_deletes_nothing_and_is_reported() {
        for patch in ["a: [{$patch: delete}]", "a: [{n: y, $patch: delete}]", "b: {$patch: delete}"]
        {
            let (mut target, mut findings) = (node("a: [{n: x}]"), Vec::new());
            merge(&mut target, node(patch), &mut findings);
            assert_eq!((target.json(), findings.len()), (json!({"a": [{"n": "x"}]}), 1), "{patch}");
        }
    }

    #[test]
    fn an_operation_keeps_the_places_of_other_values() {
        let mut target = node("\n\na: b");
        apply_operation(&mut target, &node("{op: add, path: /c/d~1e/-, value: f}")).unwrap();
        assert_eq!(target.json(), json!({"a": "b", "c": {"d/e": ["f"]}}));
        let places = ["a", "c.d/e"].map(|path| target.at(path).unwrap().place.to_string());
        assert_eq!(places, ["file:3: a", "file:1: c.d/e"]);
        let error = apply_operation(&mut target, &node("{op: remove, path: /x}")).unwrap_err();
        assert!(error.starts_with("/x: "), "{error}");
    }
}
