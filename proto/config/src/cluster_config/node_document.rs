//! The document of one node: the cluster's files with the patches that select it.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{NodeName, Role};
use serde_json::Value as Json;

use super::ClusterConfig;
use crate::fields::settings::LABELS;
use crate::os::HostConfig;
use crate::patches::Patch;
use crate::problem::{ConfigProblem, Problems};
use crate::source::to_json;
use crate::tree::{Value, YamlNode};
use crate::{list_rules, lists};

impl ClusterConfig {
    pub(super) fn labels(&self, name: &NodeName, role: Role) -> BTreeMap<String, String> {
        let only_labels = |layer: &YamlNode| {
            let mut copy = YamlNode::mapping(layer.line);
            for path in ["machine", LABELS.path()] {
                let node = layer.written_at(path);
                if let Some(node) = node.filter(|node| path == LABELS.path() || !node.is_map()) {
                    copy.set(path, node.clone());
                }
            }
            copy
        };
        let mut tree = only_labels(&self.base);
        // A patch that selects by label sets none.
        for patch in self.selecting(name, role, &BTreeMap::new()) {
            tree.merge(&only_labels(&patch.change));
        }
        LABELS.find(&tree).unwrap_or_default()
    }

    pub(super) fn selecting(
        &self,
        name: &NodeName,
        role: Role,
        labels: &BTreeMap<String, String>,
    ) -> Vec<&Patch> {
        let patches = self.patches.iter().flat_map(|(_, patches)| patches.of_name(name));
        patches.filter(|patch| patch.selects(role, labels)).collect()
    }

    /// Returns the document of a node after all patches. Only the lists that `node.yaml` has too keep their directives.
    pub(crate) fn merged(&self, name: &NodeName, role: Role) -> YamlNode {
        let mut tree = self.base.clone();
        for patch in self.selecting(name, role, &self.labels(name, role)) {
            lists::apply(&mut tree, &patch.change, self.list_rule);
        }
        for list in lists::lists_in("") {
            if !HostConfig::has(list.path()) {
                lists::resolve_list(&mut tree, list);
            } else if let Some(Value::List(items)) =
                tree.at_mut(list.path()).map(|it| &mut it.value)
            {
                items.retain(|it| lists::is_instruction(list, it) || lists::is_complete(list, it));
            }
        }
        tree
    }

    /// Returns the document of a node after all patches, without the defaults. It may have secrets.
    pub fn document(&self, name: &NodeName, role: Role) -> Json {
        let mut tree = self.merged(name, role);
        lists::resolve(&mut tree);
        to_json(&tree.unparsed())
    }

    /// Returns a line for each mistake that only the sum of a node's lists has.
    pub fn merge_problems(&self, nodes: &[(NodeName, Role)]) -> BTreeSet<String> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for node @ (name, role) in nodes {
            groups.entry(self.selected(name, *role)).or_default().push(node);
        }
        let mut lines = BTreeSet::new();
        for group in groups.values() {
            let (name, role) = group[0];
            let mut tree = self.merged(name, *role);
            lists::resolve(&mut tree);
            let mut problems = Problems::default();
            list_rules::check_merged(&tree, &mut problems);
            for problem in problems.finish(Some(())).err().into_iter().flat_map(|it| it.problems) {
                let ConfigProblem { path, message, .. } = problem;
                lines.insert(format!("with all patches of {name}, {path} {message}"));
            }
        }
        lines
    }
}
