//! The fields in which two objects differ. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::Value;

use super::objects::read_yaml;

/// A field that is new, changed or removed. Its values may be secrets, and its path has only keys and numbers.
#[derive(Clone, PartialEq, Eq)]
pub struct FieldChange {
    pub path: String,
    pub before: Option<Value>,
    pub after: Option<Value>,
}

impl fmt::Debug for FieldChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FieldChange").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Compares the `values` of two entries.
pub fn of_values(before: &str, after: &str) -> Result<Vec<FieldChange>, String> {
    let read = |text: &str| read_yaml(if text.is_empty() { "{}" } else { text });
    Ok(fields(&read(before)?, &read(after)?))
}

pub(super) fn fields(before: &Value, after: &Value) -> Vec<FieldChange> {
    let mut found = Vec::new();
    compare("", Some(before), Some(after), &mut found);
    found
}

fn compare(
    path: &str,
    before: Option<&Value>,
    after: Option<&Value>,
    found: &mut Vec<FieldChange>,
) {
    match (before, after) {
        _ if before == after => {}
        (Some(Value::Object(old)), Some(Value::Object(new))) => {
            let dot = if path.is_empty() { "" } else { "." };
            for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                compare(&format!("{path}{dot}{key}"), old.get(key), new.get(key), found);
            }
        }
        (Some(Value::Array(old)), Some(Value::Array(new))) => {
            for (at, before, after) in pairs(old, new) {
                compare(&format!("{path}[{at}]"), before, after, found);
            }
        }
        _ => found.push(FieldChange {
            path: path.to_owned(),
            before: before.cloned(),
            after: after.cloned(),
        }),
    }
}

/// Pairs items by their `name` if each has its own, so that a new one does not change all that follow. Otherwise by their place.
fn pairs<'a>(
    old: &'a [Value],
    new: &'a [Value],
) -> Vec<(usize, Option<&'a Value>, Option<&'a Value>)> {
    let by_name = |items: &'a [Value]| {
        let named = items.iter().filter_map(|item| Some((item.get("name")?.as_str()?, item)));
        Some(named.collect::<BTreeMap<_, _>>()).filter(|all| all.len() == items.len())
    };
    let (Some(old_names), Some(new_names)) = (by_name(old), by_name(new)) else {
        return (0..old.len().max(new.len())).map(|at| (at, old.get(at), new.get(at))).collect();
    };
    let name = |item: &'a Value| item.get("name").and_then(Value::as_str).unwrap_or_default();
    let present = new
        .iter()
        .enumerate()
        .map(|(at, item)| (at, old_names.get(name(item)).copied(), Some(item)));
    let removed = old.iter().enumerate().filter(|(_, item)| !new_names.contains_key(name(item)));
    present.chain(removed.map(|(at, item)| (at, Some(item), None))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_fields_that_differ_are_named() {
        let before =
            "{a: 1, b: {c: 1}, env: [{name: x, value: 1}, {name: z}], args: [p, q], same: [1]}";
        let after =
            "{a: 2, d: {e: 1}, env: [{name: w}, {name: x, value: 2}], args: [p], same: [1]}";
        let changes = of_values(before, after).unwrap();
        let shown: Vec<_> = changes
            .iter()
            .map(|one| (&*one.path, one.before.is_some(), one.after.is_some()))
            .collect();
        let expected = [
            ("a", true, true),
            ("args[1]", true, false),
            ("b", true, false),
            ("d", false, true),
            ("env[0]", false, true),
            ("env[1].value", true, true),
            ("env[1]", true, false),
        ];
        assert_eq!(shown, expected);
        assert_eq!(of_values("", "a: 1").unwrap()[0].path, "a");
    }
}
