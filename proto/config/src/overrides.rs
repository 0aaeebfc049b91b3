//! Finds changes for all nodes that some nodes do not get, because a patch sets the same value.

use std::collections::BTreeMap;

use muster_types::ConfigFiles;
use muster_types::text::short_list;
use serde_json::Value as Json;

use super::difference::difference;
use super::lists::{self, DIRECTIVE, ListRule, item_identity};
use super::node_patch::shared_document;
use super::tree::child_path;

/// Returns the path of each such setting, with a message that names the nodes.
pub fn overridden(
    before: &ConfigFiles,
    after: &ConfigFiles,
    rule: ListRule,
) -> BTreeMap<String, String> {
    let after = shared_document(after);
    let Some(change) = difference(&shared_document(before), &after, rule) else {
        return BTreeMap::new();
    };
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for item in after["patches"].as_array().into_iter().flatten() {
        let selector = &item["match"];
        let name = selector["name"]
            .as_str()
            .map_or_else(|| format!("the nodes of {selector}"), str::to_owned);
        for path in common_paths(&change, &item["patch"], "", rule) {
            nodes.entry(path).or_default().push(name.clone());
        }
    }
    let message = |names: &[String]| {
        format!("the change does not reach {}: a patch overrides it", short_list(names))
    };
    nodes.into_iter().map(|(path, names)| (path, message(&names))).collect()
}

/// Returns the paths that two patches both set.
fn common_paths(change: &Json, layer: &Json, path: &str, rule: ListRule) -> Vec<String> {
    match (change, layer) {
        (Json::Object(changes), Json::Object(own)) => {
            let below = changes.iter().filter_map(|(key, value)| {
                Some(common_paths(value, own.get(key)?, &child_path(path, key), rule))
            });
            below.flatten().collect()
        }
        (Json::Array(changes), Json::Array(own))
            if rule.merges() && !own.is_empty() && lists::list_at(path).is_some() =>
        {
            common_items(changes, own, path)
        }
        _ if path.is_empty() => Vec::new(),
        _ => vec![path.to_owned()],
    }
}

fn common_items(changes: &[Json], own: &[Json], path: &str) -> Vec<String> {
    let list = path.rsplit('.').next().unwrap_or_default();
    let own: BTreeMap<_, _> = own.iter().map(|item| (item_identity(list, item), item)).collect();
    if own.contains_key(&None) {
        return vec![path.to_owned()];
    }
    let overridden = changes.iter().filter_map(|change| {
        let name = item_identity(list, change)?;
        let item = own.get(&Some(name.clone()))?;
        // Both have the key of the identity.
        let common = change.as_object()?.keys().filter(|key| item.get(*key).is_some());
        let is_whole = item[DIRECTIVE] != change[DIRECTIVE];
        let both_delete = !is_whole && !item[DIRECTIVE].is_null();
        (!both_delete && (is_whole || common.count() > 1)).then(|| format!("{path}[{name}]"))
    });
    overridden.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_change_names_the_nodes_that_it_does_not_reach() {
        let files = |content: &str| -> ConfigFiles {
            let text = format!(
                "machine: {{sysctls: {{vm.a: 1}}, files: [{{path: /a, content: {content}}}]}}\npatches:\n\
                 - {{match: {{name: none}}, patch: {{machine: {{files: []}}}}}}\n\
                 - {{match: {{name: copy}}, patch: {{machine: {{files: [{{path: /a, content: one}}]}}}}}}\n\
                 - {{match: {{name: mode}}, patch: {{machine: {{files: [{{path: /a, permissions: 0600}}]}}}}}}\n\
                 - {{match: {{name: more}}, patch: {{machine: {{files: [{{path: /b, content: b}}]}}}}}}\n\
                 - {{match: {{name: other}}, patch: {{machine: {{sysctls: {{vm.a: 2}}}}}}}}\n"
            );
            [("a.yaml".to_owned(), text)].into()
        };
        let found = overridden(&files("one"), &files("two"), ListRule::Merge);
        let reached =
            |nodes: &str| format!("the change does not reach {nodes}: a patch overrides it");
        let expected = [("machine.files", "none"), ("machine.files[/a]", "copy")];
        assert_eq!(found, expected.map(|(path, nodes)| (path.to_owned(), reached(nodes))).into());
        assert!(overridden(&files("one"), &files("one"), ListRule::Merge).is_empty());
    }
}
