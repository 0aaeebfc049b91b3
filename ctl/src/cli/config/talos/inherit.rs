//! How the document of a node and the settings of all nodes act on each other.

use muster_config::shared_document;
use muster_types::ConfigFiles;
use muster_types::text::short_list;
use serde_json::Value;

use super::merge::{difference, identity_keys};

/// Returns the inherited settings without the keys and items that the node's patch has removed.
pub(crate) fn still_inherited(inherited: &Value, effective: &Value, key: &str) -> Value {
    match (inherited, effective) {
        (Value::Object(all), Value::Object(own)) => {
            let entry = |(key, value): (&String, &Value)| {
                Some((key.clone(), still_inherited(value, own.get(key)?, key)))
            };
            Value::Object(all.iter().filter_map(entry).collect())
        }
        (Value::Array(all), Value::Array(own))
            if own.is_empty() || !identity_keys(key).is_empty() =>
        {
            all.iter().filter(|item| has_item(own, item, key)).cloned().collect()
        }
        _ => inherited.clone(),
    }
}

/// Returns `base` with the values of a document. Its lists replace, but items with an identity that it lacks stay.
pub(crate) fn overlay(base: &Value, document: &Value, key: &str) -> Value {
    match (base, document) {
        (_, Value::Null) => base.clone(),
        (Value::Object(old), Value::Object(new)) => {
            let mut all = old.clone();
            all.extend(
                new.iter().map(|(key, value)| (key.clone(), overlay(&base[key], value, key))),
            );
            Value::Object(all)
        }
        (Value::Array(old), Value::Array(new)) if !identity_keys(key).is_empty() => {
            old.iter().filter(|item| !has_item(new, item, key)).chain(new).cloned().collect()
        }
        _ => document.clone(),
    }
}

fn has_item(items: &[Value], item: &Value, list: &str) -> bool {
    let agrees = |other: &Value, key: &str| !item[key].is_null() && item[key] == other[key];
    items
        .iter()
        .any(|other| other == item || identity_keys(list).iter().any(|key| agrees(other, key)))
}

/// Returns a line for each list below `path` that has items which the document lacks. Contents may be secrets, so a
/// mapping is only named.
pub(crate) fn kept_items(stored: &Value, document: &Value, path: &str) -> Vec<String> {
    match stored {
        Value::Object(pairs) => pairs
            .iter()
            .flat_map(|(key, value)| kept_items(value, &document[key], &format!("{path}.{key}")))
            .collect(),
        Value::Array(items) => {
            let list = path.rsplit('.').next().unwrap_or_default();
            let given = document.as_array().map_or(&[][..], Vec::as_slice);
            let name = |item: &Value| {
                let name = identity_keys(list).iter().find_map(|key| item[*key].as_str());
                item.as_str().or(name).unwrap_or("an item").to_owned()
            };
            let kept: Vec<_> =
                items.iter().filter(|item| !has_item(given, item, list)).map(name).collect();
            if kept.is_empty() {
                return Vec::new();
            }
            vec![format!("{path} keeps {}, which the document lacks", kept.join(", "))]
        }
        _ => Vec::new(),
    }
}

/// Returns a line for each changed setting of all nodes that patches override.
pub(crate) fn overridden(before: &ConfigFiles, after: &ConfigFiles) -> Vec<String> {
    let (before, after) = (shared_document(before), shared_document(after));
    let Some(change) = difference(&before, &after) else { return Vec::new() };
    let mut nodes = std::collections::BTreeMap::<_, Vec<_>>::new();
    for item in after["patches"].as_array().into_iter().flatten() {
        let selector = &item["match"];
        let name = selector["name"]
            .as_str()
            .map_or_else(|| format!("the nodes of {selector}"), str::to_owned);
        for path in common_paths(&change, &item["patch"], "") {
            nodes.entry(path).or_default().push(name.clone());
        }
    }
    let line = |(path, names): (String, Vec<String>)| {
        format!("the change of {path} does not reach {}: a patch overrides it", short_list(&names))
    };
    nodes.into_iter().map(line).collect()
}

/// Returns the paths that two merge patches both set.
fn common_paths(one: &Value, other: &Value, path: &str) -> Vec<String> {
    let (Value::Object(one), Value::Object(other)) = (one, other) else {
        return if path.is_empty() { Vec::new() } else { vec![path[1..].to_owned()] };
    };
    let below = |(key, value): (&String, &Value)| {
        Some(common_paths(value, other.get(key)?, &format!("{path}.{key}")))
    };
    one.iter().filter_map(below).flatten().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_shared_change_names_the_nodes_that_it_does_not_reach() {
        let files = |path: &str| -> ConfigFiles {
            let text = format!(
                "machine: {{sysctls: {{vm.a: 1}}, files: [{{path: {path}, content: a}}]}}\npatches:\n\
                 - {{match: {{name: a}}, patch: {{machine: {{files: []}}}}}}\n\
                 - {{match: {{name: b}}, patch: {{machine: {{sysctls: {{vm.a: 2}}}}}}}}\n"
            );
            [("a.yaml".to_owned(), text)].into()
        };
        assert_eq!(
            overridden(&files("/a"), &files("/b")),
            ["the change of machine.files does not reach a: a patch overrides it"]
        );
        assert!(overridden(&files("/a"), &files("/a")).is_empty());
    }

    #[test]
    fn kept_items_are_named_without_their_contents() {
        let stored =
            json!({"inlineManifests": [{"name": "a", "contents": "secret"}], "sans": ["x", "y"]});
        assert_eq!(
            kept_items(&stored, &json!({"sans": ["y"]}), "cluster"),
            [
                "cluster.inlineManifests keeps a, which the document lacks",
                "cluster.sans keeps x, which the document lacks"
            ]
        );
    }
}
