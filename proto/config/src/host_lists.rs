//! Lays the cluster's settings of a machine over those of its `node.yaml`.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::field::FieldDefinition;
use super::fields::CLUSTER_CONFIG;
use super::fields::os::{DISKS, INTERFACES};
use super::lists::{self, Directive, ListRule, item_scope, lists_in};
use super::os::HostConfig;
use super::problem::Problems;
use super::source::{from_json, to_json};
use super::tree::YamlNode;
use super::{check, list_rules};

/// Returns the lists with identities that `node.yaml` has too.
pub(super) fn host_lists() -> impl Iterator<Item = &'static FieldDefinition> {
    lists_in("").filter(|list| HostConfig::has(list.path()))
}

/// Returns the value of [`HostConfig::merged_lists`] for a node's document. An empty list removes nothing of
/// `node.yaml`: only a directive does.
pub(super) fn merged_lists(document: &YamlNode) -> BTreeMap<String, Json> {
    let written = host_lists().filter_map(|list| {
        let node = document.at(list.path()).filter(|node| !node.items().is_empty())?;
        Some((list.path().to_owned(), to_json(&node.unparsed())))
    });
    written.collect()
}

/// Returns the document that has these values, each at its path.
pub(super) fn document_of(values: &BTreeMap<String, Json>) -> YamlNode {
    let mut document = YamlNode::mapping(1);
    for (path, value) in values {
        document.set(path, from_json(value));
    }
    document
}

impl HostConfig {
    /// Returns the settings of a cluster that has none, with the rule of its feature level.
    pub fn empty(rule: ListRule) -> Self {
        Self { merged_lists: rule.merges().then(BTreeMap::new), ..Self::default() }
    }

    /// Returns true for a field of both documents whose items have an identity.
    pub fn has_identities(path: &str) -> bool {
        host_lists().any(|list| list.path() == path)
    }

    /// Returns the rule by which these settings of a cluster act on those of `node.yaml`.
    pub fn list_rule(&self) -> ListRule {
        ListRule::from_flag(self.merged_lists.is_some())
    }

    /// Returns only the data disks of these settings of a cluster.
    #[must_use]
    pub fn only_disks(mut self) -> Self {
        if let Some(lists) = &mut self.merged_lists {
            lists.retain(|path, _| path == DISKS.path());
        }
        Self { disks: self.disks, merged_lists: self.merged_lists, ..Self::default() }
    }

    /// Returns true if these settings of a cluster merge the list at this path, and have no directive in it.
    pub fn only_adds_to(&self, path: &str) -> bool {
        fn has_directive(list: &FieldDefinition, items: &[YamlNode]) -> bool {
            items.iter().any(|item| {
                let mut inner = lists::all_lists().filter(|it| it.list_path() == item_scope(list));
                Directive::of(item).is_some()
                    || inner.any(|it| {
                        item.at(it.local_path()).is_some_and(|node| has_directive(it, node.items()))
                    })
            })
        }
        let Some((all, list)) = self.merged_lists.as_ref().zip(lists::list_at(path)) else {
            return false;
        };
        all.get(path).is_none_or(|value| !has_directive(list, from_json(value).items()))
    }

    /// Returns the values of `node.yaml` with these settings of a cluster laid over them. Both have the form of
    /// [`Self::as_written`].
    pub fn over_written(&self, own: &BTreeMap<String, Json>) -> BTreeMap<String, Json> {
        let mut values = own.clone();
        for path in self.values().keys() {
            values.remove(path);
        }
        values.extend(self.as_written());
        if let Some(merged) = self.merged_with(own) {
            for list in host_lists() {
                let items = merged.at(list.path()).map_or(json!([]), to_json);
                values.insert(list.path().to_owned(), items);
            }
        }
        values
    }

    /// Returns these settings of `node.yaml` with those of the cluster laid over them.
    ///
    /// # Errors
    /// If items of both contradict each other.
    pub fn with_cluster(self, cluster: &Self) -> Result<Self, String> {
        let Some(lists) = &cluster.merged_lists else { return Ok(self.with(cluster.clone())) };
        // A list that the cluster lacks stays as it is, without a way through its text.
        let mut own = self.as_written();
        own.retain(|path, _| lists.contains_key(path));
        let mut document = cluster.merged_with(&own).unwrap_or_default();
        let mut problems = Problems::default();
        check::document(&mut document, &CLUSTER_CONFIG, &|_| Ok(()), &mut problems);
        list_rules::check_merged(&document, &mut problems);
        if let Err(error) = problems.finish(Some(())) {
            let lines = error.problems.iter().map(|one| format!("{} {}", one.path, one.message));
            return Err(format!(
                "the lists of node.yaml and of the cluster do not fit together: {}; remove one of the items, or add \
                 `$patch: replace` to the cluster's list",
                lines.collect::<Vec<_>>().join("; ")
            ));
        }
        let Self { interfaces, modules, disks, .. } = Self::read(&document);
        // Only floating addresses are left if the cluster has deleted all interfaces.
        let interfaces = interfaces.or_else(|| own.contains_key(INTERFACES.path()).then(Vec::new));
        Ok(self.with(Self { interfaces, modules, disks, ..cluster.clone() }))
    }

    /// Returns a document with the merged lists; `None` for a cluster whose lists replace.
    fn merged_with(&self, own: &BTreeMap<String, Json>) -> Option<YamlNode> {
        let mut document = document_of(own);
        lists::apply(&mut document, &document_of(self.merged_lists.as_ref()?), ListRule::Merge);
        lists::resolve(&mut document);
        Some(document)
    }
}
