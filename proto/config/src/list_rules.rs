//! Checks the items of lists in each layer. An item may name only the fields that it changes in an earlier one.

use std::collections::BTreeMap;

use muster_types::text::sanitize_within;

use super::field::{Content, FieldDefinition};
use super::fields::os::DISKS;
use super::host_config::check_host;
use super::lists::{self, Directive, identity, is_instruction, item_scope, lists_in};
use super::os::HostConfig;
use super::problem::{ConfigProblem, Problems};
use super::schema::ConfigSchema;
use super::tree::{MAX_SHOWN_KEY, Value, YamlNode, child_path};
use super::{age_key_lists, rules, telemetry};

/// An item with `$patch: delete`.
#[derive(Clone)]
pub(super) struct Deletion {
    /// The list and the identity, such as `machine.files[/etc/motd]`.
    pub(super) item: String,
    /// Present if no earlier layer has the item, and `node.yaml` cannot have it either.
    pub(super) problem: Option<ConfigProblem>,
}

/// The items of all layers so far, for whichever nodes.
#[derive(Default)]
pub(super) struct KnownItems {
    by_identity: BTreeMap<(&'static str, String), YamlNode>,
}

impl KnownItems {
    /// Reports the mistakes in the lists of a document or of a patch, and adds its items. `path` is its own path.
    pub(super) fn check(
        &mut self,
        layer: &YamlNode,
        path: &str,
        schema: &ConfigSchema,
        problems: &mut Problems,
    ) -> Vec<Deletion> {
        let deletions = self.deletions(layer, path);
        let alone = without_instructions(layer);
        let completed = self.complete(&alone);
        let mut own = Problems::default();
        check_items(&alone, path, schema, &mut own);
        if !own.is_empty() {
            problems.needs_merging = true;
            check_items(&completed, path, schema, problems);
        }
        for list in lists_in("") {
            for item in items_of(&completed, list) {
                if let Some(name) = identity(list, item) {
                    self.by_identity.insert((list.path(), name), item.clone());
                }
            }
        }
        deletions
    }

    /// Returns the layer with the fields that its items inherit.
    fn complete(&self, layer: &YamlNode) -> YamlNode {
        let mut completed = layer.clone();
        for list in lists_in("") {
            let items = completed.items_mut(list.path());
            for item in items.iter_mut().filter(|item| Directive::of(item).is_none()) {
                let name = identity(list, item);
                let known = name.and_then(|name| self.by_identity.get(&(list.path(), name)));
                if let Some(known) = known {
                    let mut whole = YamlNode { line: item.line, value: known.value.clone() };
                    lists::apply_item(list, &mut whole, item);
                    *item = whole;
                }
            }
        }
        completed
    }

    fn deletions(&self, layer: &YamlNode, path: &str) -> Vec<Deletion> {
        let mut found = Vec::new();
        for list in lists_in("") {
            for item in items_of(layer, list) {
                let is_deletion = Directive::of(item) == Some(Directive::Delete);
                let Some(name) = identity(list, item).filter(|_| is_deletion) else { continue };
                let shown = sanitize_within(&name, MAX_SHOWN_KEY);
                let problem = ConfigProblem {
                    line: item.line,
                    path: child_path(path, list.path()),
                    message: format!(
                        "`$patch: delete` finds no {shown} in an earlier file or patch; correct or remove the item"
                    ),
                };
                let item = format!("{}[{name}]", list.path());
                let may_exist = HostConfig::has(list.path())
                    || self.by_identity.contains_key(&(list.path(), name));
                found.push(Deletion { item, problem: (!may_exist).then_some(problem) });
            }
        }
        found
    }
}

fn items_of<'a>(within: &'a YamlNode, list: &FieldDefinition) -> &'a [YamlNode] {
    within.at(list.local_path()).map_or(&[], YamlNode::items)
}

/// Returns a copy with null in place of each instruction. The rules skip those, and the other items keep their index.
pub(super) fn without_instructions(layer: &YamlNode) -> YamlNode {
    fn mask(within: &mut YamlNode, scope: &str) {
        for list in lists_in(scope) {
            for item in within.items_mut(list.local_path()) {
                if is_instruction(list, item) {
                    item.value = Value::Null;
                }
                mask(item, &item_scope(list));
            }
        }
    }
    let mut masked = layer.clone();
    mask(&mut masked, "");
    masked
}

fn check_items(layer: &YamlNode, path: &str, schema: &ConfigSchema, problems: &mut Problems) {
    rules::missing_in_items(schema, layer, "", path, problems);
    rules::files(layer, path, problems);
    check_host(layer, path, problems);
    telemetry::check_destinations(layer, path, problems);
    age_key_lists::check(layer, path, problems);
}

/// Reports what is wrong only in the sum of the layers: items that contradict each other, and lists that are too long.
pub(super) fn check_merged(resolved: &YamlNode, problems: &mut Problems) {
    check_host(resolved, "", problems);
    check_mountpoints(resolved, problems);
    check_lengths(resolved, "", problems);
}

/// Of two partitions with one mount point, the node would mount the first, and a later layer would have no effect.
fn check_mountpoints(resolved: &YamlNode, problems: &mut Problems) {
    let disks = HostConfig::read(resolved).disks.unwrap_or_default();
    let mut devices = BTreeMap::new();
    for disk in &disks {
        for point in disk.partitions.iter().filter_map(|one| one.mountpoint.as_ref()) {
            if let Some(first) = devices.insert(point, &disk.device) {
                let message = format!(
                    "mounts both {} and {} at {}",
                    first.display(),
                    disk.device.display(),
                    point.display()
                );
                problems.add(resolved.line_of(DISKS.path()), DISKS.path(), message);
            }
        }
    }
}

fn check_lengths(within: &YamlNode, scope: &str, problems: &mut Problems) {
    for list in lists_in(scope) {
        let items = items_of(within, list);
        if let Content::MappingList { max } = list.content()
            && items.len() > max
        {
            let message = format!("has {} items in all, at most {max} are allowed", items.len());
            problems.add(within.line_of(list.local_path()), list.path(), message);
        }
        for item in items {
            check_lengths(item, &item_scope(list), problems);
        }
    }
}
