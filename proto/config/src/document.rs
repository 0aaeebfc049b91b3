//! Reading and checking the whole document.

mod role_patches;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::age_key_lists::has_post_quantum;
use super::blanks;
use super::check::{self, CheckToken};
use super::effective::NodeConfig;
use super::fields::NODE_FILE;
use super::fields::cluster::FOUNDERS;
use super::fields::machine::{HOSTNAME, ROLE, TOKEN};
use super::fields::patches::{PATCH, PATCHES};
use super::limits::MAX_BYTES;
use super::list_rules::{self, KnownItems};
use super::lists::{self, ListRule};
use super::patches::{Patch, Patches};
use super::problem::{ConfigError, ConfigProblem, Problems};
use super::rules;
use super::source::to_json;
use super::tree::{self, YamlNode};
use muster_types::{NodeName, Role};

/// A valid document: known fields, correct types and consistent values, also for each founder and
/// each node that a patch names.
#[derive(Clone)]
pub struct ConfigDocument {
    /// The document before any patch is applied.
    base: YamlNode,
    patches: Patches,
    blanks: Vec<ConfigProblem>,
    /// The role that the cluster has given this machine.
    member_role: Option<Role>,
    /// The file is valid only where lists merge.
    needs_merging: bool,
    list_rule: ListRule,
}

impl ConfigDocument {
    /// Reads a document and reports every problem in it.
    ///
    /// `check_token` checks that a text is a token (parse it as `muster_pki::token::Token`). Its
    /// error text goes into a message, so it must not repeat the secret.
    pub fn parse(
        text: &str,
        check_token: &dyn Fn(&str) -> Result<(), String>,
    ) -> Result<Self, ConfigError> {
        let mut problems = Problems::default();
        let document = Self::read(text, |_| {}, check_token, &mut problems);
        problems.finish(document)
    }

    /// Like [`Self::parse`], for a member, which needs no token. Any text in its place is
    /// ignored, and the token of the configuration is empty.
    pub fn parse_without_token(text: &str) -> Result<Self, ConfigError> {
        let mut problems = Problems::default();
        let document = Self::read(text, remove_tokens, &|_| Ok(()), &mut problems);
        problems.finish(document)
    }

    fn read(
        text: &str,
        prepare: impl FnOnce(&mut YamlNode),
        check_token: CheckToken<'_>,
        problems: &mut Problems,
    ) -> Option<Self> {
        if text.len() > MAX_BYTES {
            let message = format!("has {} bytes, at most {MAX_BYTES} are allowed", text.len());
            problems.add(1, "", message);
            return None;
        }
        let mut root = tree::load(text, problems)?;
        let blanks = blanks::find(&root, problems);
        prepare(&mut root);
        if matches!(root.value, tree::Value::Null) {
            problems.add(1, "", "is empty; create one with `musterctl init`");
        }
        check::document(&mut root, &NODE_FILE, check_token, problems);
        if !root.is_map() {
            return None;
        }
        let patches = Patches::read(&root, &NODE_FILE, problems);
        rules::check(&list_rules::without_instructions(&root), problems);
        let mut known = KnownItems::default();
        known.check(&root, "", &NODE_FILE, problems);
        patches.check_items(&mut known, &NODE_FILE, problems);
        root.remove(PATCHES.path());
        let document = Self {
            base: root,
            patches,
            blanks,
            member_role: None,
            needs_merging: problems.needs_merging,
            list_rule: ListRule::Merge,
        };
        // A patched node can only be checked once every single field is valid.
        if problems.is_empty() {
            document.check_named_nodes(problems);
        }
        Some(document)
    }

    /// Returns the configuration of the node with that name.
    ///
    /// # Errors
    /// When the patches that select this name remove a required field or contradict each other.
    pub fn effective(&self, name: &NodeName) -> Result<NodeConfig, ConfigError> {
        let mut problems = Problems::default();
        let (patched, contradictions) = self.patched_leniently(name);
        rules::hostname(&patched, name, &mut problems);
        let checked = rules::check(&patched, &mut problems);
        let config = checked.map(|document| NodeConfig::read(document, name.clone()));
        problems.finish(config.map(|config| NodeConfig {
            blanks: [self.blanks.clone(), contradictions].concat(),
            devices_by_role: self.devices_by_role(name),
            role: self.member_role.unwrap_or(config.role),
            ..config
        }))
    }

    /// Returns the section `machine` of a node as it is written in `text`, which is this document's. It has neither
    /// the token nor the CA, which a member does not need.
    pub fn machine_section(&self, text: &str, name: &NodeName) -> serde_json::Value {
        let root = tree::load(text, &mut Problems::default()).unwrap_or_default();
        let items = root.get(PATCHES.path()).map_or(&[][..], YamlNode::items).iter();
        let changes = items.filter_map(|item| item.get(PATCH.entry().local_path()));
        let (mut tree, selecting) = (root.clone(), self.selecting(name));
        for (patch, change) in self.patches.all().zip(changes) {
            if selecting.iter().any(|one| std::ptr::eq(*one, patch)) {
                lists::apply(&mut tree, change, self.list_rule);
            }
        }
        lists::resolve(&mut tree);
        tree.remove_at(TOKEN.path());
        tree.remove_at("machine.ca");
        tree.get("machine").map_or_default(to_json)
    }

    /// Names the part of the document that decides the role of the node with that name.
    pub fn role_origin(&self, name: &NodeName) -> String {
        let base = ROLE.find(&self.base);
        let path = ROLE.path();
        if let Some(patch) =
            self.patches.of_name(name).filter(|p| p.change.at(path).is_some()).last()
        {
            let line = patch.change.line_of(path);
            return format!("a patch sets {path} for the name {name} (line {line})");
        }
        let others = self.patches.with(path);
        let others = if others.is_empty() {
            format!("no patch sets {path}")
        } else {
            let others = others.join(", ");
            format!("no patch with {path} matches the name {name} (patched names: {others})")
        };
        format!("{path} is {}, and {others}", base.flatten().map_or("auto", Role::as_str))
    }

    /// `machine.network.hostname`, for a document meant for one node. Without it the name comes
    /// from `--name` or from the system.
    pub fn hostname(&self) -> Option<NodeName> {
        let own = self.patches.all().filter(|patch| self.patches.is_for_this_machine(patch));
        let trees = [&self.base].into_iter().chain(own.map(|patch| &patch.change));
        trees.filter_map(|tree| HOSTNAME.find(tree).flatten()).last()
    }

    /// Returns the document as a machine with these MAC addresses and this UUID reads it, all in lower case.
    #[must_use]
    pub fn on_machine(mut self, ids: &[String]) -> Self {
        self.patches.machine = ids.to_vec();
        self
    }

    /// Returns true if it gives any machine a recovery key that a release below [`crate::POST_QUANTUM_KEYS`] cannot read.
    pub fn has_post_quantum_keys(&self) -> bool {
        let patches = self.patches.all().map(|patch| &patch.change);
        patches.chain([&self.base]).any(has_post_quantum)
    }

    /// Returns the document as a member with this role reads it, whatever `machine.type` says.
    #[must_use]
    pub fn for_member(self, member_role: Option<Role>) -> Self {
        Self { member_role, ..self }
    }

    /// Returns the document as a member of a cluster with this rule reads it. A new machine merges its lists.
    #[must_use]
    pub fn with_rule(self, rule: ListRule) -> Self {
        let list_rule = if self.needs_merging { ListRule::Merge } else { rule };
        Self { list_rule, ..self }
    }

    /// The patches that select the name, in file order. Those that select by role see the role set by the base and
    /// the name-only patches.
    fn selecting(&self, name: &NodeName) -> Vec<&Patch> {
        let mut by_name = self.base.clone();
        for patch in self.patches.of_name(name).filter(|patch| patch.role.is_none()) {
            by_name.merge(&patch.change);
        }
        let declared = ROLE.find(&by_name).map(|role| role.unwrap_or(Role::ControlPlane));
        let role = self.member_role.or(declared);
        let of_name = self.patches.of_name(name);
        of_name.filter(|patch| patch.role.is_none() || patch.role == role).collect()
    }

    /// The base with every patch that selects the name.
    fn patched(&self, name: &NodeName) -> YamlNode {
        self.patched_by(name, self.list_rule)
    }

    fn patched_by(&self, name: &NodeName, rule: ListRule) -> YamlNode {
        let mut tree = self.base.clone();
        for patch in self.selecting(name) {
            lists::apply(&mut tree, &patch.change, rule);
        }
        lists::resolve(&mut tree);
        tree
    }

    /// Like [`Self::patched`], with the contradictions in the sum of its lists. If there are any, the lists replace: a
    /// member's file may be from a time when they did, and must keep opening. A new machine refuses them, like blanks.
    fn patched_leniently(&self, name: &NodeName) -> (YamlNode, Vec<ConfigProblem>) {
        let tree = self.patched(name);
        let mut problems = Problems::default();
        list_rules::check_merged(&tree, &mut problems);
        match problems.finish(Some(())) {
            Ok(()) => (tree, Vec::new()),
            Err(error) if self.needs_merging => (tree, error.problems),
            Err(error) => (self.patched_by(name, ListRule::Replace), error.problems),
        }
    }

    /// Checks the configuration of every node that the document names.
    fn check_named_nodes(&self, problems: &mut Problems) {
        let founders = FOUNDERS.find_with_lines(&self.base);
        let mut names: BTreeSet<NodeName> = self.patches.names().cloned().collect();
        names.extend(self.hostname());
        names.extend(founders.iter().map(|(name, _)| name.clone()));
        // Nodes with the same patches have the same document.
        let mut alike = BTreeMap::<_, Vec<_>>::new();
        for name in &names {
            alike.entry(self.patches.indexes_of(name)).or_default().push(name);
        }
        for names in alike.values() {
            let (patched, _) = self.patched_leniently(names[0]);
            rules::check(&patched, problems);
            for name in names {
                rules::hostname(&patched, name, problems);
            }
        }
        for id in self.patches.all().filter_map(|patch| patch.machines.first()) {
            let document = self.clone().on_machine(std::slice::from_ref(id));
            if let Some(Err(error)) = document.hostname().map(|name| document.effective(&name)) {
                problems.extend(error);
            }
        }
        for (name, line) in founders {
            if ROLE.find(&self.patched(&name)).flatten() == Some(Role::Worker) {
                let message = format!("{name} is a worker: founders must be control-plane nodes");
                problems.add(line, "cluster.founders", message);
            }
        }
    }
}

impl ConfigError {
    /// Returns true if every problem is about a token, of the document or of a patch. A member needs
    /// none.
    pub fn concerns_only_tokens(&self) -> bool {
        self.problems.iter().all(|problem| {
            let above = problem.path.strip_suffix(TOKEN.path());
            above.is_some_and(|above| above.is_empty() || above.ends_with('.'))
        })
    }
}

/// Removes the token of the document and of every patch. Adds an empty one.
fn remove_tokens(root: &mut YamlNode) {
    let in_patch = format!("{}.{}", PATCH.entry().local_path(), TOKEN.path());
    for patch in root.items_mut(PATCHES.path()) {
        patch.remove_at(&in_patch);
    }
    root.remove_at(TOKEN.path());
    root.add_text(TOKEN.path(), "");
}

/// Omits the values: the token is among them.
impl fmt::Debug for ConfigDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConfigDocument")
            .field("patches", &self.patches.len())
            .finish_non_exhaustive()
    }
}
