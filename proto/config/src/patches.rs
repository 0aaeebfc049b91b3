//! Patches of a document, and the ones that select a node.

use std::collections::{BTreeMap, BTreeSet};

use super::field::Patchability;
use super::fields::patches::{
    MATCH_LABELS, MATCH_MAC, MATCH_NAME, MATCH_ROLE, MATCH_UUID, PATCH, PATCHES,
};
use super::list_rules::{Deletion, KnownItems};
use super::pattern::Pattern;
use super::problem::Problems;
use super::schema::ConfigSchema;
use super::tree::YamlNode;
use muster_types::{NodeName, Role};

/// Most names and patterns in one message.
const MAX_SHOWN: usize = 5;

/// The valid patches, in file order.
#[derive(Clone, Default)]
pub(super) struct Patches {
    all: Vec<Patch>,
    /// Indexes of the patches that list a name without a wildcard. A document may list many names,
    /// and each of these nodes is checked.
    by_name: BTreeMap<NodeName, Vec<usize>>,
    /// Indexes of the patches for every name.
    for_every_name: Vec<usize>,
    /// Each pattern with a wildcard and the index of its patch, by the pattern's longest part without one.
    by_part: BTreeMap<String, Vec<(Pattern, usize)>>,
    /// The lengths of those parts.
    part_lengths: BTreeSet<usize>,
    /// MAC addresses and UUID of the machine that reads the document.
    pub(super) machine: Vec<String>,
}

#[derive(Clone)]
pub(super) struct Patch {
    /// Those with a wildcard.
    patterns: Vec<Pattern>,
    pub(super) role: Option<Role>,
    /// Labels that a node must have; empty for any.
    pub(super) labels: BTreeMap<String, String>,
    /// MAC addresses and UUIDs, of which a machine must have one; empty for any.
    pub(super) machines: Vec<String>,
    pub(super) change: YamlNode,
    /// Path of `change` in messages.
    path: String,
}

impl Patch {
    /// Returns whether the patch selects nodes with this role and these labels. The name is compared by
    /// [`Patches::of_name`].
    pub(super) fn selects(&self, role: Role, labels: &BTreeMap<String, String>) -> bool {
        self.role.is_none_or(|wanted| wanted == role)
            && self.labels.iter().all(|(label, value)| labels.get(label) == Some(value))
    }
}

impl Patches {
    /// Reads the patches of a document. Invalid ones are reported and skipped.
    pub(super) fn read(root: &YamlNode, schema: &ConfigSchema, problems: &mut Problems) -> Self {
        let mut found = Self::default();
        let items = root.at(PATCHES.path()).map_or(&[][..], YamlNode::items);
        for (index, item) in items.iter().enumerate().filter(|(_, item)| item.is_map()) {
            let path = format!("{}[{index}]", PATCHES.path());
            let is_set = |field: &str| item.at(field).is_some();
            let has_role = is_set(MATCH_ROLE.entry().local_path());
            let has_name = is_set(MATCH_NAME.entry().local_path());
            let labels = MATCH_LABELS.find(item).unwrap_or_default();
            let hardware = [&MATCH_MAC, &MATCH_UUID];
            let has_machine = hardware.iter().any(|field| is_set(field.entry().local_path()));
            if !has_role && !has_name && !has_machine && labels.is_empty() {
                let known = if schema.has(MATCH_LABELS.path()) {
                    "`name`, `role` or `labels`"
                } else {
                    "`name`, `role`, `mac` or `uuid`"
                };
                let message = format!("needs {known} to select nodes");
                problems.add(item.line, &format!("{path}.match"), message);
            }
            let Some(change) = item.at(PATCH.entry().local_path()) else { continue };
            for entry in schema.fields() {
                let message = match entry.patchable() {
                    Patchability::ByName(message) if has_role => message,
                    Patchability::NotByLabel(message) if !labels.is_empty() => message,
                    Patchability::ByMachine(message) if has_name || has_role => message,
                    _ => continue,
                };
                if let Some(node) = change.at(entry.path()) {
                    problems.add(node.line, &format!("{path}.patch.{}", entry.path()), message);
                }
            }
            let names = has_name.then(|| MATCH_NAME.find(item).unwrap_or_default());
            let role = MATCH_ROLE.find(item).flatten();
            let machines = hardware.iter().filter_map(|field| field.find(item)).flatten();
            let added = found.add(names, role, labels, change.clone());
            added.machines = machines.collect();
            added.path = format!("{path}.patch");
        }
        found
    }

    /// Checks the items of the patches' lists, after those of the layers before them.
    pub(super) fn check_items(
        &self,
        known: &mut KnownItems,
        schema: &ConfigSchema,
        problems: &mut Problems,
    ) -> Vec<Deletion> {
        let check = |patch: &Patch| known.check(&patch.change, &patch.path, schema, problems);
        self.all.iter().flat_map(check).collect()
    }

    /// Adds a patch for these names; `None` for every name.
    fn add(
        &mut self,
        names: Option<Vec<Pattern>>,
        role: Option<Role>,
        labels: BTreeMap<String, String>,
        change: YamlNode,
    ) -> &mut Patch {
        let index = self.all.len();
        self.for_every_name.extend(names.is_none().then_some(index));
        let mut patterns = Vec::new();
        for pattern in names.into_iter().flatten() {
            match pattern.literal() {
                Some(name) => self.by_name.entry(name).or_default().push(index),
                None => patterns.push(pattern),
            }
        }
        for pattern in &patterns {
            let part = pattern.longest_part();
            self.part_lengths.insert(part.len());
            self.by_part.entry(part.to_owned()).or_default().push((pattern.clone(), index));
        }
        let machines = Vec::new();
        self.all.push(Patch { patterns, role, labels, machines, change, path: String::new() });
        &mut self.all[index]
    }

    /// The names and patterns of the patches that change the field at this path, as written.
    pub(super) fn with(&self, path: &str) -> Vec<String> {
        let changes = |patch: &&Patch| patch.change.at(path).is_some();
        let patterns = self.all.iter().filter(changes).flat_map(|patch| &patch.patterns);
        let names = self.by_name.iter().filter(|(_, patches)| {
            patches.iter().any(|index| self.all[*index].change.at(path).is_some())
        });
        let shown = patterns.map(|pattern| pattern.as_str().to_owned());
        shown.chain(names.map(|(name, _)| name.to_string())).take(MAX_SHOWN).collect()
    }

    /// Every patch, in file order.
    pub(super) fn all(&self) -> impl Iterator<Item = &Patch> {
        self.all.iter()
    }

    /// Number of patches.
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// The names that patches list without a wildcard.
    pub(super) fn names(&self) -> impl Iterator<Item = &NodeName> {
        self.by_name.keys()
    }

    /// The patches that select this name, for any role, in file order.
    pub(super) fn of_name(&self, name: &NodeName) -> impl Iterator<Item = &Patch> {
        let selected = self.indexes_of(name).into_iter().map(|index| &self.all[index]);
        selected.filter(|patch| self.is_for_this_machine(patch))
    }

    /// The indexes of the patches that select this name, on any machine.
    pub(super) fn indexes_of(&self, name: &NodeName) -> BTreeSet<usize> {
        let listed = self.by_name.get(name).into_iter().flatten().chain(&self.for_every_name);
        let text = name.as_str();
        let parts = self
            .part_lengths
            .iter()
            .flat_map(|length| (0..).map_while(move |start| text.get(start..start + length)));
        let parts: BTreeSet<_> = parts.collect();
        let patterns = parts.into_iter().filter_map(|part| self.by_part.get(part)).flatten();
        let matching = patterns.filter(|(pattern, _)| pattern.matches(name));
        listed.chain(matching.map(|(_, index)| index)).copied().collect()
    }

    pub(super) fn is_for_this_machine(&self, patch: &Patch) -> bool {
        patch.machines.is_empty() || patch.machines.iter().any(|id| self.machine.contains(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patterns(texts: &[&str]) -> Vec<Pattern> {
        texts.iter().map(|text| Pattern::parse(text).unwrap()).collect()
    }

    /// Line numbers of the selecting patches; each patch has its own.
    fn selecting(patches: &Patches, name: &str) -> Vec<usize> {
        patches.of_name(&name.parse().unwrap()).map(|patch| patch.change.line).collect()
    }

    #[test]
    fn patches_are_selected_by_list_pattern_and_for_every_name_in_file_order() {
        let mut patches = Patches::default();
        for (line, names) in [
            Some(patterns(&["a", "b", "a"])),
            None,
            Some(patterns(&["?", "-x"])),
            Some(patterns(&["b*", "b"])),
            Some(patterns(&[])),
        ]
        .into_iter()
        .enumerate()
        {
            patches.add(names, None, BTreeMap::new(), YamlNode::null(line));
        }
        assert_eq!(selecting(&patches, "a"), [0, 1, 2]);
        assert_eq!(selecting(&patches, "b"), [0, 1, 2, 3]);
        assert_eq!(selecting(&patches, "bc"), [1, 3]);
        assert_eq!(selecting(&patches, "other"), [1]);
    }

    /// Each of n listed names was compared with all n: a document of 256 KiB took minutes.
    #[test]
    fn a_listed_name_is_looked_up_and_not_compared_with_every_other() {
        let mut patches = Patches::default();
        for patch in 0..256 {
            let names: Vec<_> = (0..256).map(|node| format!("n{patch}-{node}")).collect();
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            patches.add(Some(patterns(&names)), None, BTreeMap::new(), YamlNode::null(patch));
        }
        assert_eq!(patches.names().count(), 1 << 16);
        assert!(patches.by_part.is_empty(), "a name without a wildcard is compared");
        assert_eq!(selecting(&patches, "n77-255"), [77]);
    }
}
