//! Keys without a value, as an unset variable of a template leaves them. They would widen a selector, remove a setting
//! or choose its default.
//!
//! New input must have none. They are no problem of parsing, because stored documents may have them.

use muster_types::text::sanitize_within;

use super::problem::{ConfigProblem, Problems};
use super::tree::{self, MAX_SHOWN_KEY, Value, YamlNode, child_path};

/// Completes the place of a key of a patch without any text after it.
pub const BLANK_VALUE: &str = "has no value; give it one, or write null to remove the setting";

const BLANK_SETTING: &str = "has no value; give it one, or remove the key";

const BLANK_CONDITION: &str =
    "is empty, so it selects regardless of this condition; give it a value, or remove the key";

/// Returns the blank conditions of a document, and its keys without a value.
pub fn blanks(text: &str) -> Vec<ConfigProblem> {
    let mut read = Problems::default();
    tree::load(text, &mut read).map_or_default(|root| find(&root, &read))
}

/// Returns the blanks of a document that `read` has loaded, in the order of their lines.
pub(super) fn find(root: &YamlNode, read: &Problems) -> Vec<ConfigProblem> {
    let mut found = Vec::new();
    find_conditions(root, "", &mut found);
    for (line, path) in &read.blanks {
        if found.iter().all(|known| known.path != *path) {
            let message = if is_in_patch(path) { BLANK_VALUE } else { BLANK_SETTING }.to_owned();
            found.push(ConfigProblem { line: *line, path: path.clone(), message });
        }
    }
    found.sort();
    found
}

fn find_conditions(node: &YamlNode, path: &str, found: &mut Vec<ConfigProblem>) {
    for (index, item) in node.items().iter().enumerate() {
        find_conditions(item, &format!("{path}[{index}]"), found);
    }
    let Value::Map(pairs) = &node.value else { return };
    for pair in pairs {
        let here = child_path(path, &sanitize_within(&pair.key, MAX_SHOWN_KEY));
        let is_empty = match &pair.node.value {
            Value::Map(entries) => entries.is_empty(),
            value => matches!(value, Value::Null),
        };
        if is_empty && is_selector(path) {
            let message = BLANK_CONDITION.to_owned();
            found.push(ConfigProblem { line: pair.line, path: here, message });
        } else {
            find_conditions(&pair.node, &here, found);
        }
    }
}

/// In a patch, null removes an inherited condition of `diskSelector` on purpose.
fn is_selector(path: &str) -> bool {
    matches!(below_patches(path), Some("match" | "match.labels"))
        || path.ends_with("].deviceSelector")
        || path == "machine.install.diskSelector"
}

fn is_in_patch(path: &str) -> bool {
    below_patches(path).is_some_and(|below| below.split('.').next() == Some("patch"))
}

/// Returns `match.name` for `patches[0].match.name`.
pub(super) fn below_patches(path: &str) -> Option<&str> {
    Some(path.strip_prefix("patches[")?.split_once("].")?.1)
}

#[cfg(test)]
mod tests {
    use crate::ClusterConfig;

    fn parse(text: &str) -> ClusterConfig {
        ClusterConfig::parse(&[("a.yaml".to_owned(), text.to_owned())].into()).unwrap()
    }

    #[test]
    fn a_stored_document_with_blanks_parses_and_each_is_named() {
        let config = parse(
            "\
machine:
  sysctls:
  network: {interfaces: [{deviceSelector: {driver: e1000, hardwareAddr: }}]}
patches:
  - match: {role: worker, name: null, labels: {zone: }}
    patch: {machine: {files: , nodeLabels: null}}
  - match: {role: , name: a, labels: {}}
    patch: {machine: {nodeLabels: {a: ''}}}",
        );
        let blanks = config.blanks();
        let paths: Vec<_> = blanks.iter().filter_map(|line| line.split(": ").nth(1)).collect();
        let expected = [
            "machine.sysctls",
            "machine.network.interfaces[0].deviceSelector.hardwareAddr",
            "patches[0].match.labels.zone",
            "patches[0].match.name",
            "patches[0].patch.machine.files",
            "patches[1].match.labels",
            "patches[1].match.role",
        ];
        assert_eq!(paths, expected);
    }

    #[test]
    fn only_a_blank_that_the_stored_version_lacks_is_new() {
        let blank = "- {match: {role: worker, name: }, patch: {machine: {}}}\n";
        let other = "- {match: {name: a}, patch: {machine: {}}}\n";
        let stored = parse(&format!("patches:\n{other}{blank}"));
        assert!(parse(&format!("patches:\n{blank}")).new_blanks(&stored).is_empty());
        assert_eq!(parse(&format!("patches:\n{blank}{blank}")).new_blanks(&stored).len(), 1);
        assert_eq!(stored.new_blanks(&ClusterConfig::default()).len(), 1);
        let emptied = parse("machine:\n  nodeLabels:\n");
        assert!(emptied.new_blanks(&parse("machine: {nodeLabels: {a: b}}")).is_empty());
        assert_eq!(emptied.new_blanks(&stored).len(), 1);
    }
}
