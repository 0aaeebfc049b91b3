//! How the document of a node and the settings of all nodes act on each other.

use muster_config::{DIRECTIVE, item_identity};
use serde_json::Value;

/// Returns the inherited settings without the keys and items that the node's patch has removed.
pub(crate) fn still_inherited(inherited: &Value, effective: &Value, key: &str) -> Value {
    match (inherited, effective) {
        (Value::Object(all), Value::Object(own)) => {
            let entry = |(key, value): (&String, &Value)| {
                Some((key.clone(), still_inherited(value, own.get(key)?, key)))
            };
            Value::Object(all.iter().filter_map(entry).collect())
        }
        (Value::Array(all), Value::Array(own)) if own.is_empty() || have_identities(all, key) => {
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
        (Value::Array(old), Value::Array(new))
            if have_identities(old, key)
                && !new.contains(&serde_json::json!({DIRECTIVE: "replace"})) =>
        {
            old.iter().filter(|item| !has_item(new, item, key)).chain(new).cloned().collect()
        }
        _ => document.clone(),
    }
}

fn have_identities(items: &[Value], list: &str) -> bool {
    items.iter().any(|item| item_identity(list, item).is_some())
}

fn has_item(items: &[Value], item: &Value, list: &str) -> bool {
    let name = item_identity(list, item);
    items.iter().any(|other| other == item || name.is_some() && item_identity(list, other) == name)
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
                item_identity(list, item)
                    .unwrap_or_else(|| item.as_str().unwrap_or("an item").to_owned())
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
