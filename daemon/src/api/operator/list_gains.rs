//! What the nodes gain when their cluster reaches the feature level at which lists merge. Pure.

use std::collections::{BTreeMap, BTreeSet};

use muster_config::{ClusterConfig, ListRule, removed_values};
use muster_messages::operator as wire;
use muster_types::text::short_list;
use muster_types::{NodeName, Role};
use serde_json::{Value, json};

use super::level_changes::change;

/// The answers of the nodes to a dry run of the current version under one rule.
pub(super) struct Answers {
    by_node: BTreeMap<String, wire::NodeConfigStatus>,
}

impl Answers {
    pub(super) fn new(answers: Vec<wire::NodeConfigStatus>) -> Self {
        Self { by_node: answers.into_iter().map(|one| (one.node.clone(), one)).collect() }
    }

    /// Returns the values of a node's `node.yaml`; `None` if it has not listed them.
    fn node_file(&self, node: &NodeName) -> Option<BTreeMap<String, Value>> {
        let own = self.by_node.get(node.as_str())?.node_file.as_ref()?;
        let merged = own
            .values
            .iter()
            .filter(|one| !own.has_platform_interfaces || one.path != "machine.network.interfaces");
        merged.map(|one| Some((one.path.clone(), one.value.parse().ok()?))).collect()
    }

    fn problems(&self) -> BTreeSet<String> {
        let mut lines = BTreeSet::new();
        for (node, answer) in &self.by_node {
            let failures = answer.problems.iter().filter(|problem| !problem.harmless);
            lines.extend(failures.map(|one| format!("{node}: {}: {}", one.path, one.message)));
        }
        lines
    }
}

/// Returns the changes for `upgrade finish`.
///
/// # Errors
/// The refusal, if the merged lists of a node would not work.
pub(super) fn changes(
    config: &ClusterConfig,
    nodes: &[(NodeName, Role)],
    replacing: &Answers,
    merging: &Answers,
) -> Result<Vec<wire::LevelChange>, String> {
    let before = config.clone().with_rule(ListRule::Replace);
    let after = config.clone().with_rule(ListRule::Merge);
    let mut problems = after.merge_problems(nodes);
    problems.extend(merging.problems().difference(&replacing.problems()).cloned());
    if !problems.is_empty() {
        return Err(format!(
            "lists merge from the next feature level on, and these would not work then:\n{}\n\
             nothing was changed\n\
             try: remove the items that are now hidden from the configuration or from node.yaml, then \
             `musterctl upgrade finish`",
            muster_types::text::short_lines(problems)
        ));
    }
    let mut gainers = BTreeMap::<_, Vec<_>>::new();
    let mut silent = Vec::new();
    for (name, role) in nodes {
        let mut gains = BTreeSet::new();
        gains.extend(removed_values(
            "",
            &after.document(name, *role),
            &before.document(name, *role),
        ));
        match replacing.node_file(name).zip(merging.node_file(name)) {
            Some((replaced, merged)) => {
                let now = before.settings(name, *role).host.over_written(&replaced);
                let then = after.settings(name, *role).host.over_written(&merged);
                gains.extend(removed_values("", &json!(then), &json!(now)));
            }
            None => silent.push(name.to_string()),
        }
        for path in gains {
            gainers.entry(path).or_default().push(name.to_string());
        }
    }
    Ok(describe(gainers, &silent))
}

fn describe(gainers: BTreeMap<String, Vec<String>>, silent: &[String]) -> Vec<wire::LevelChange> {
    let rule = "Lists of files, disks, interfaces and other items with an identity merge, where a patch or the \
                cluster's list replaced them";
    let text = if gainers.is_empty() {
        format!("{rule}. No node that has answered gains anything")
    } else {
        format!(
            "{rule}. Nodes gain what was hidden; to prevent that, see \"Lists\" in the guide to the configuration"
        )
    };
    let line = |(path, mut names): (String, Vec<String>)| {
        names.sort();
        format!("{path} on {}", short_list(&names))
    };
    let gains: Vec<_> = gainers.into_iter().map(line).collect();
    let mut all = vec![change("merged-lists", &text, &gains)];
    if !silent.is_empty() {
        let text = "These nodes have not answered. They may gain disks, interfaces and modules of their node.yaml";
        all.push(change("unknown-node-files", text, silent));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers(node_file: &Value) -> Answers {
        let disks =
            wire::ConfigValue { path: "machine.disks".to_owned(), value: node_file.to_string() };
        let node_file = Some(wire::NodeFileSettings { values: vec![disks], ..Default::default() });
        Answers::new(vec![wire::NodeConfigStatus {
            node: "a".to_owned(),
            node_file,
            ..Default::default()
        }])
    }

    fn changes_of(text: &str) -> Result<Vec<Vec<String>>, String> {
        let config =
            ClusterConfig::parse(&[("a.yaml".to_owned(), text.to_owned())].into()).unwrap();
        let nodes = [("a", Role::ControlPlane), ("b", Role::Worker)];
        let nodes = nodes.map(|(name, role)| (name.parse().unwrap(), role));
        let own = answers(
            &json!([{"device": "/dev/own", "partitions": [{"mountpoint": "/var/mnt/own"}]}]),
        );
        let all = changes(&config, &nodes, &own, &own)?;
        Ok(all.into_iter().map(|change| change.items).collect())
    }

    #[test]
    fn each_hidden_item_is_a_gain_and_a_silent_node_is_named() {
        let text = "
machine:
  files: [{path: /shared, content: a}]
  disks: [{device: /dev/all, partitions: [{mountpoint: /var/mnt/all}]}]
patches:
  - {match: {role: worker}, patch: {machine: {files: [{path: /other, content: b}]}}}";
        let expected =
            [vec!["machine.disks[/dev/own] on a", "machine.files[/shared] on b"], vec!["b"]];
        assert_eq!(changes_of(text).unwrap(), expected);
    }

    #[test]
    fn lists_that_would_contradict_each_other_stop_the_upgrade() {
        let bond = |name: &str| {
            format!(
                "machine: {{network: {{interfaces: [{{interface: {name}, bond: {{interfaces: [eth0]}}}}]}}}}"
            )
        };
        let text =
            format!("{}\npatches: [{{match: {{name: b}}, patch: {{{}}}}}]", bond("x"), bond("y"));
        assert!(changes_of(&text).unwrap_err().contains("of b, machine.network.interfaces[1]"));
    }
}
