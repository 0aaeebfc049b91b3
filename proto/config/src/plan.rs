//! The settings that differ between two versions, for each node.
//!
//! The table of fields decides which values differ, so no field can be left out. Where [`NodeSettings::values`] has a
//! changed text for a setting, that text stands for the values below it.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::kubernetes::is_worker_unit;
use muster_types::{NodeName, Role};

use super::api_access::remove_floating;
use super::cluster_config::{ClusterConfig, NodeSettings};
use super::field::{Content, FieldDefinition, Presence};
use super::fields::CLUSTER_CONFIG;
use super::fields::settings::{FILES, SYSCTLS};
use super::kubernetes::KubernetesSettings;
use super::lists::{self, DIRECTIVE};
use super::os::{HostConfig, MACHINE};
use super::shape::{Map, Shape};
use super::source::to_json;
use super::tree::{Value, YamlNode, child_path};
use super::{redact, worker_settings};

/// Texts of settings by their paths.
type Values = BTreeMap<String, String>;

/// A setting that differs. Values that may be secrets are `REDACTED`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingChange {
    pub path: String,
    pub before: Option<String>,
    pub after: Option<String>,
    /// The unit that must restart, or [`MACHINE`].
    pub restarts: Option<&'static str>,
}

/// Changes that some nodes have in common.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeChanges {
    pub nodes: Vec<NodeName>,
    pub changes: Vec<SettingChange>,
}

/// Returns the changes from `old` to `new`, in the order of the nodes' names. Nodes without a change are absent.
pub fn plan(
    old: &ClusterConfig,
    new: &ClusterConfig,
    nodes: &[(NodeName, Role)],
) -> Vec<NodeChanges> {
    let mut sorted: Vec<_> = nodes.iter().collect();
    sorted.sort_by(|one, other| one.0.cmp(&other.0));
    let mut found: Vec<NodeChanges> = Vec::new();
    // Nodes that the same patches select have the same changes.
    let mut group_by_selection = BTreeMap::new();
    for (name, role) in sorted {
        let selection = (role.as_str(), old.selected(name, *role), new.selected(name, *role));
        let group = *group_by_selection.entry(selection).or_insert_with(|| {
            let changes = node_changes(old, new, name, *role);
            found.iter().position(|known| known.changes == changes).unwrap_or_else(|| {
                found.push(NodeChanges { nodes: Vec::new(), changes });
                found.len() - 1
            })
        });
        found[group].nodes.push(name.clone());
    }
    found.retain(|group| !group.changes.is_empty());
    found
}

fn node_changes(
    old: &ClusterConfig,
    new: &ClusterConfig,
    name: &NodeName,
    role: Role,
) -> Vec<SettingChange> {
    let before = NodeValues::of(old, name, role);
    let after = NodeValues::of(new, name, role);
    let described = differing(&before.described, &after.described);
    let mut paths = differing(&before.written, &after.written);
    paths.retain(|path| !is_covered(path, |above| described.contains(above)));
    paths.extend(described);
    let readers = [&before, &after].into_iter().flat_map(|own| own.settings.units_by_file(role));
    let readers: BTreeMap<_, _> = readers
        .map(|(file, unit)| (child_path(FILES.path(), &file.to_string_lossy()), unit))
        .collect();
    let shown_before = before.shown();
    let shown_after = after.shown();
    let changes = paths.into_iter().map(|path| SettingChange {
        before: shown_before.get(&path).cloned(),
        after: shown_after.get(&path).cloned(),
        restarts: KubernetesSettings::unit_of(&path)
            .or_else(|| readers.get(&path).copied())
            .or_else(|| HostConfig::needs_reboot(&path).then_some(MACHINE)),
        path,
    });
    let concerns_node = |change: &SettingChange| {
        role == Role::ControlPlane
            || !super::charts::has(&change.path)
                && change.restarts.is_none_or(|unit| unit == MACHINE || is_worker_unit(unit))
    };
    changes.filter(concerns_node).collect()
}

fn differing(before: &Values, after: &Values) -> BTreeSet<String> {
    let paths = before.keys().chain(after.keys());
    paths.filter(|path| before.get(*path) != after.get(*path)).cloned().collect()
}

/// Returns true if `has` accepts the path, or a path above it.
fn is_covered(path: &str, has: impl Fn(&str) -> bool) -> bool {
    has(path) || path.match_indices('.').any(|(at, _)| has(&path[..at]))
}

impl ClusterConfig {
    /// Returns every setting of a node as text, by its path. The values may be secrets.
    pub fn values(&self, name: &NodeName, role: Role) -> Values {
        let own = NodeValues::of(self, name, role);
        with_undescribed(own.described, own.written)
    }

    /// Like [`Self::values`], without the secrets.
    pub fn redacted_values(&self, name: &NodeName, role: Role) -> Values {
        let own = NodeValues::of(self, name, role);
        with_undescribed(own.settings.redacted().values(), redacted_values(own.document))
    }
}

fn with_undescribed(mut described: Values, mut written: Values) -> Values {
    written.retain(|path, _| !is_covered(path, |above| described.contains_key(above)));
    described.append(&mut written);
    described
}

/// The settings of one node in one version.
struct NodeValues {
    settings: NodeSettings,
    document: YamlNode,
    /// The texts of `settings`.
    described: Values,
    /// Each single value of `document`.
    written: Values,
}

impl NodeValues {
    fn of(config: &ClusterConfig, name: &NodeName, role: Role) -> Self {
        let settings = config.settings(name, role);
        let mut document = config.merged(name, role).unparsed();
        // The settings describe the floating addresses, which only some nodes can hold.
        remove_floating(&mut document);
        if role == Role::Worker {
            worker_settings::keep_used(&mut document, "");
        }
        Self {
            described: settings.values(),
            written: written_values(&document),
            settings,
            document,
        }
    }

    fn shown(self) -> Values {
        let mut all = redacted_values(self.document);
        all.extend(self.settings.redacted().values());
        all
    }
}

fn redacted_values(mut document: YamlNode) -> Values {
    redact::strip(&mut document, CLUSTER_CONFIG.shape());
    written_values(&document)
}

/// Returns each value of a document that differs from its default.
pub(super) fn written_values(document: &YamlNode) -> Values {
    let mut values = Values::new();
    add_fields(document, CLUSTER_CONFIG.shape(), "", &mut values);
    values
}

fn add_fields(node: &YamlNode, fields: &Map, path: &str, values: &mut Values) {
    for (key, shape) in fields.iter() {
        let Some(child) = node.get(key) else { continue };
        let path = child_path(path, key);
        match shape {
            Shape::Map(below) => add_fields(child, below, &path, values),
            Shape::MappingList { entry, of, .. } => add_items(child, entry, of, &path, values),
            Shape::Value(entry) => add_field(child, entry, &path, values),
            // A node's document has no patches.
            Shape::PatchMapping { .. } => {}
        }
    }
}

fn add_items(list: &YamlNode, entry: &FieldDefinition, of: &Map, path: &str, values: &mut Values) {
    for (index, item) in list.items().iter().enumerate() {
        let is_instruction = lists::is_instruction(entry, item);
        let name = lists::identity(entry, item);
        let name = name.or_else(|| (!is_instruction).then(|| index.to_string()));
        let path = name.map_or_else(|| path.to_owned(), |name| child_path(path, &name));
        if let Some(directive) = item.get(DIRECTIVE) {
            add_value(directive, &child_path(&path, DIRECTIVE), values);
        }
        if !is_instruction {
            add_fields(item, of, &path, values);
            add_nulls(item, &path, values);
        }
    }
}

/// In an item, a null removes the field of the same item in `node.yaml`.
fn add_nulls(node: &YamlNode, path: &str, values: &mut Values) {
    for pair in node.pairs() {
        let path = child_path(path, &pair.key);
        if matches!(pair.node.value, Value::Null) {
            values.insert(path, "null".to_owned());
        } else {
            add_nulls(&pair.node, &path, values);
        }
    }
}

fn add_field(node: &YamlNode, entry: &FieldDefinition, path: &str, values: &mut Values) {
    if let Content::Records { fields, .. } = entry.content() {
        let fields = Map::of_record(fields);
        for record in node.pairs() {
            add_fields(&record.node, &fields, &child_path(path, &record.key), values);
        }
    } else if entry.path() == SYSCTLS.path() {
        // The check has given the keys the form of paths below /proc/sys.
        for pair in node.pairs() {
            add_value(&pair.node, &child_path(path, &pair.key.replace('/', ".")), values);
        }
    } else if !matches!(entry.presence(), Presence::Default(default) if text_of(node) == default) {
        add_value(node, path, values);
    }
}

fn add_value(node: &YamlNode, path: &str, values: &mut Values) {
    match &node.value {
        Value::Map(pairs) => {
            for pair in pairs {
                add_value(&pair.node, &child_path(path, &pair.key), values);
            }
        }
        Value::Null => {}
        Value::List(items) if items.is_empty() => {}
        _ => drop(values.insert(path.to_owned(), text_of(node))),
    }
}

fn text_of(node: &YamlNode) -> String {
    match &node.value {
        Value::Scalar { text, .. } => text.to_string(),
        Value::List(items) => items.iter().map(text_of).collect::<Vec<_>>().join(", "),
        _ => to_json(node).to_string(),
    }
}

#[cfg(test)]
mod tests;
