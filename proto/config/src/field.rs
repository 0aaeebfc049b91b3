//! An entry of the table of fields, and the typed access to a field's value.
//!
//! The table itself is in `fields`. This module knows no particular field.

use std::any::Any;
use std::collections::BTreeMap;

use muster_types::FeatureLevel;
use serde_json::Value as Json;

use super::kind::{AnyKind, Form, Kind};
use super::object;
use super::tree::{Value, YamlNode};

/// Feature level of the first fields of the cluster's configuration.
pub(super) const BASE_LEVEL: FeatureLevel = FeatureLevel(2);

/// A field with a value of type `V`: `T` if the field is required or has a default, `Option<T>` if
/// it can be absent, `Vec<T>` for a list.
pub(super) struct Field<V> {
    entry: FieldDefinition,
    read: fn(&FieldDefinition, Option<&YamlNode>) -> Option<V>,
}

/// Marker type of a list of mappings. Their fields have paths such as `cluster.operators[].name`.
pub(super) struct MappingList;

/// Marker type of a mapping with the patchable fields of the document.
pub(super) struct PatchMapping;

/// Marker type of a mapping whose values are mappings with the same fields.
pub(super) struct Records;

/// One field of `node.yaml`: everything but the Rust type of its value.
#[derive(Debug)]
pub struct FieldDefinition {
    path: &'static str,
    content: Content,
    presence: Presence,
    patchable: Option<Patchability>,
    disturbs: Option<ChangeImpact>,
    is_birth_field: bool,
    level: FeatureLevel,
    identity_keys: &'static [&'static str],
    doc: &'static str,
    note: &'static str,
    example: &'static str,
}

/// Content of a field.
#[derive(Debug, Clone, Copy)]
pub(super) enum Content {
    One(&'static dyn AnyKind),
    Many {
        of: &'static dyn AnyKind,
        max: usize,
        /// No item may occur twice.
        is_set: bool,
        /// A single item may be written without a list.
        or_one: bool,
        /// The message against a list without items. None if it means the same as no list.
        if_empty: Option<&'static str>,
    },
    /// See [`MappingList`].
    MappingList {
        max: usize,
    },
    /// See [`PatchMapping`].
    PatchMapping,
    /// A mapping whose keys are not known beforehand.
    Table {
        key: &'static dyn AnyKind,
        value: &'static dyn AnyKind,
        max: usize,
    },
    /// A mapping of any depth that another program defines. The function returns its first mistake.
    Object(fn(&Json) -> Result<(), String>),
    /// Like `Table`, but each value is a mapping with this one field.
    Sections {
        key: &'static dyn AnyKind,
        field: &'static FieldDefinition,
        max: usize,
    },
    /// See [`Records`]. The paths of the fields begin below a key.
    Records {
        key: &'static dyn AnyKind,
        fields: &'static [&'static FieldDefinition],
        max: usize,
    },
}

/// Meaning of a field's absence.
#[derive(Debug, Clone, Copy)]
pub(super) enum Presence {
    /// Always needed. Its absence is reported with this message.
    Required(&'static str),
    /// Needed if the mapping that contains it is there.
    RequiredInSection,
    /// This text is its value. The field's own kind parses it.
    Default(&'static str),
    /// Absence is a value of its own, described by this text in the guide.
    Optional(&'static str),
}

/// Rule for patches of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patchability {
    Always,
    /// Only by patches that do not select by role. The text is the message for others.
    ByName(&'static str),
    /// Only by patches that do not select by label. The text is the message for others.
    NotByLabel(&'static str),
    /// Only by patches that select by hardware alone. The text is the message for others.
    ByMachine(&'static str),
    /// Never, with the reason for messages.
    Never(&'static str),
}

/// The most that a changed value disturbs on a running node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeImpact {
    /// No unit uses the value.
    Nothing,
    /// Running units use the new value without a restart.
    Live,
    /// This unit restarts.
    Restart(RestartTarget),
    /// The machine reboots.
    Reboot,
    /// The value is fixed at the cluster's birth, or when the node becomes a member. A later change
    /// has no effect, or the node rejects it.
    BirthOnly,
}

/// A process that a change can restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartTarget {
    Musterd,
    Etcd,
    /// The unit with this name, at its next start. An operator starts the rollout.
    Kubernetes(&'static str),
}

impl FieldDefinition {
    const fn new(path: &'static str, content: Content, presence: Presence) -> Self {
        Self {
            path,
            content,
            presence,
            patchable: None,
            disturbs: None,
            is_birth_field: false,
            level: BASE_LEVEL,
            identity_keys: &[],
            doc: "",
            note: "",
            example: "",
        }
    }

    /// Dotted path in the document. Fields of list items have `[]` in it.
    pub const fn path(&self) -> &'static str {
        self.path
    }

    /// Path of the list whose items have this field (`cluster.operators[]`); empty for other
    /// fields.
    pub(super) fn list_path(&self) -> &'static str {
        self.path.rfind("[].").map_or("", |at| &self.path[..at + 2])
    }

    /// Path from the list item, or from the document.
    pub(super) fn local_path(&self) -> &'static str {
        self.path.rfind("[].").map_or(self.path, |at| &self.path[at + 3..])
    }

    /// The value of a field that [`Field::table`] has made, in a document.
    pub(super) fn find_table<T: Any + Clone>(&self, within: &YamlNode) -> BTreeMap<String, T> {
        read_table(within.at(self.local_path()))
    }

    pub(super) const fn content(&self) -> Content {
        self.content
    }

    /// The keys that say which item of this list a mapping is. The first one that it has counts. Empty for a field
    /// whose value a patch replaces.
    pub const fn identity_keys(&self) -> &'static [&'static str] {
        self.identity_keys
    }

    pub(super) const fn presence(&self) -> Presence {
        self.presence
    }

    /// Type of the value, as the guide shows it.
    pub fn type_name(&self) -> String {
        let words = |words: &[&str]| words.join("`, `");
        match self.content {
            Content::One(kind) => match kind.form() {
                Form::Word(known) => format!("`{}`", words(known)),
                _ => kind.names()[0].to_owned(),
            },
            Content::Many { of, max, or_one, .. } => {
                let [one, many] = of.names();
                let one = if or_one { format!("{one}, or ") } else { String::new() };
                format!("{one}list of {many}, at most {max}")
            }
            Content::MappingList { max } => format!("list of mappings, at most {max}"),
            Content::PatchMapping => "mapping of fields".to_owned(),
            Content::Object(_) => "mapping".to_owned(),
            Content::Table { key, value, max } => {
                let [keys, values] = [key, value].map(|kind| kind.names()[1]);
                format!("mapping of {keys} to {values}, at most {max}")
            }
            Content::Sections { key, field, max } => {
                let (keys, below) = (key.names()[1], field.type_name());
                format!("mapping of {keys} to `{}` ({below}), at most {max}", field.path)
            }
            Content::Records { key, fields, max } => {
                let paths: Vec<_> = fields.iter().map(|field| field.path).collect();
                format!("mapping of {} to `{}`, at most {max}", key.names()[1], words(&paths))
            }
        }
    }

    /// Meaning of the field's absence, as the guide shows it.
    pub fn default_text(&self) -> String {
        match self.presence {
            Presence::Required(_) => "required".to_owned(),
            Presence::RequiredInSection => "required in its section".to_owned(),
            Presence::Default(text) => format!("`{text}`"),
            Presence::Optional(text) => text.to_owned(),
        }
    }

    pub const fn patchable(&self) -> Patchability {
        self.patchable.expect("`declared` has checked it")
    }

    pub const fn disturbs(&self) -> ChangeImpact {
        self.disturbs.expect("`declared` has checked it")
    }

    /// Returns true if founders compare the value before a birth.
    pub const fn is_birth_field(&self) -> bool {
        self.is_birth_field
    }

    /// Feature level that a node must support to read this field of the cluster's configuration.
    pub(super) const fn level(&self) -> FeatureLevel {
        self.level
    }

    /// The same for the fields that the records in `value` have.
    pub(super) fn level_of_records(&self, value: &YamlNode) -> FeatureLevel {
        let (Content::Records { fields, .. }, Value::Map(records)) = (self.content, &value.value)
        else {
            return BASE_LEVEL;
        };
        let has = |record: &YamlNode, key| matches!(&record.value, Value::Map(pairs) if pairs.iter().any(|pair| pair.key == key));
        let used = fields
            .iter()
            .filter(|field| records.iter().any(|record| has(&record.node, field.path)));
        used.map(|field| field.level).fold(BASE_LEVEL, Ord::max)
    }

    /// One short sentence, for the guide, the JSON Schema and the template.
    pub const fn doc(&self) -> &'static str {
        self.doc
    }

    /// Further sentences, for the guide and the JSON Schema; may be empty.
    pub const fn note(&self) -> &'static str {
        self.note
    }

    /// YAML value as an example, which the template shows in a comment; empty for none.
    pub const fn example(&self) -> &'static str {
        self.example
    }
}

impl<V> Field<V> {
    pub(super) const fn patchable(mut self, patchable: Patchability) -> Self {
        self.entry.patchable = Some(patchable);
        self
    }

    pub(super) const fn disturbs(mut self, disturbs: ChangeImpact) -> Self {
        self.entry.disturbs = Some(disturbs);
        self
    }

    pub(super) const fn birth_field(mut self) -> Self {
        self.entry.is_birth_field = true;
        self
    }

    pub(super) const fn level(mut self, level: FeatureLevel) -> Self {
        self.entry.level = level;
        self
    }

    pub(super) const fn doc(mut self, doc: &'static str) -> Self {
        self.entry.doc = doc;
        self
    }

    pub(super) const fn note(mut self, note: &'static str) -> Self {
        self.entry.note = note;
        self
    }

    pub(super) const fn example(mut self, example: &'static str) -> Self {
        self.entry.example = example;
        self
    }

    /// Fails to compile if the entry leaves something open.
    pub(super) const fn declared(self) -> Self {
        assert!(self.entry.patchable.is_some(), "a field needs `patchable`");
        assert!(self.entry.disturbs.is_some(), "a field needs `disturbs`");
        assert!(!self.entry.doc.is_empty(), "a field needs `doc`");
        self
    }

    pub(super) const fn entry(&self) -> &FieldDefinition {
        &self.entry
    }

    pub(super) const fn path(&self) -> &'static str {
        self.entry.path
    }

    /// The value in a document, or in a list item. `None` if a required value is missing, or if the
    /// check has rejected the value.
    pub(super) fn find(&self, within: &YamlNode) -> Option<V> {
        (self.read)(&self.entry, within.at(self.entry.local_path()))
    }
}

impl<T: Any + Send + Sync + Clone> Field<T> {
    pub(super) const fn required(path: &'static str, kind: &'static Kind<T>) -> Self {
        let presence = Presence::Required("is missing");
        Self { entry: FieldDefinition::new(path, Content::One(kind), presence), read: read_one }
    }

    /// Message for a required field that is missing.
    pub(super) const fn if_missing(mut self, message: &'static str) -> Self {
        self.entry.presence = Presence::Required(message);
        self
    }

    /// A field with a default, written as in the document.
    pub(super) const fn with_default(
        path: &'static str,
        kind: &'static Kind<T>,
        default: &'static str,
    ) -> Self {
        let presence = Presence::Default(default);
        Self { entry: FieldDefinition::new(path, Content::One(kind), presence), read: read_one }
    }
}

impl<T: Any + Send + Sync + Clone> Field<Option<T>> {
    /// `absent` describes the absence, for the guide.
    pub(super) const fn optional(
        path: &'static str,
        kind: &'static Kind<T>,
        absent: &'static str,
    ) -> Self {
        let presence = Presence::Optional(absent);
        Self {
            entry: FieldDefinition::new(path, Content::One(kind), presence),
            read: |_, node| Some(read_optional(node)),
        }
    }

    /// See [`Presence::RequiredInSection`].
    pub(super) const fn required_in_section(path: &'static str, kind: &'static Kind<T>) -> Self {
        let presence = Presence::RequiredInSection;
        Self {
            entry: FieldDefinition::new(path, Content::One(kind), presence),
            read: |_, node| Some(read_optional(node)),
        }
    }
}

impl<T: Any + Send + Sync + Clone> Field<Vec<T>> {
    /// A list of at most `max` items. `absent` describes the empty list, for the guide.
    pub(super) const fn list(
        path: &'static str,
        of: &'static Kind<T>,
        max: usize,
        absent: &'static str,
    ) -> Self {
        let content = Content::Many { of, max, is_set: false, or_one: false, if_empty: None };
        Self {
            entry: FieldDefinition::new(path, content, Presence::Optional(absent)),
            read: |_, node| Some(read_list(node)),
        }
    }

    /// Rejects an item that occurs twice.
    pub(super) const fn set(mut self) -> Self {
        if let Content::Many { is_set, .. } = &mut self.entry.content {
            *is_set = true;
        }
        self
    }

    /// Accepts a single item without a list.
    pub(super) const fn or_one(mut self) -> Self {
        if let Content::Many { or_one, .. } = &mut self.entry.content {
            *or_one = true;
        }
        self
    }

    /// Rejects a list without items, with this message.
    pub(super) const fn reject_empty(mut self, message: &'static str) -> Self {
        if let Content::Many { if_empty, .. } = &mut self.entry.content {
            *if_empty = Some(message);
        }
        self
    }

    /// The valid items, each with its line.
    pub(super) fn find_with_lines(&self, within: &YamlNode) -> Vec<(T, usize)> {
        let items = within.at(self.entry.local_path()).map_or(&[][..], YamlNode::items);
        items.iter().filter_map(|item| Some((item.leaf::<T>()?.clone(), item.line))).collect()
    }
}

impl<T: Any + Send + Sync + Clone> Field<BTreeMap<String, T>> {
    /// A mapping of at most `max` keys.
    pub(super) const fn table(
        path: &'static str,
        key: &'static Kind<String>,
        value: &'static Kind<T>,
        max: usize,
    ) -> Self {
        Self {
            entry: FieldDefinition::new(
                path,
                Content::Table { key, value, max },
                Presence::Optional(""),
            ),
            read: |_, node| Some(read_table(node)),
        }
    }
}

impl<T: Any + Send + Sync + Clone> Field<BTreeMap<String, Vec<T>>> {
    /// A mapping of at most `max` keys, each with a mapping that has `list`. Keys without an item are left out.
    pub(super) const fn sections(
        path: &'static str,
        key: &'static Kind<String>,
        list: &'static Field<Vec<T>>,
        max: usize,
    ) -> Self {
        let content = Content::Sections { key, field: list.entry(), max };
        Self {
            entry: FieldDefinition::new(path, content, Presence::Optional("")),
            read: read_sections,
        }
    }
}

impl Field<Option<Json>> {
    /// See [`Content::Object`].
    pub(super) const fn object(path: &'static str, check: fn(&Json) -> Result<(), String>) -> Self {
        let entry = FieldDefinition::new(path, Content::Object(check), Presence::Optional(""));
        Self { entry, read: |_, node| Some(node.map(object::to_json)) }
    }
}

impl Field<MappingList> {
    /// A list of mappings, at most `max`.
    pub(super) const fn items(path: &'static str, max: usize) -> Self {
        let entry =
            FieldDefinition::new(path, Content::MappingList { max }, Presence::Optional(""));
        Self { entry, read: |_, _| Some(MappingList) }
    }

    /// Makes the layers of this list merge. See [`FieldDefinition::identity_keys`].
    pub(super) const fn identified_by(mut self, keys: &'static [&'static str]) -> Self {
        self.entry.identity_keys = keys;
        self
    }

    /// Needs at least one item. An empty or missing list is reported with this message.
    pub(super) const fn not_empty(mut self, message: &'static str) -> Self {
        self.entry.presence = Presence::Required(message);
        self
    }
}

impl Field<Records> {
    /// A mapping of at most `max` keys, each with a mapping that may have these fields.
    pub(super) const fn records(
        path: &'static str,
        key: &'static Kind<String>,
        fields: &'static [&'static FieldDefinition],
        max: usize,
    ) -> Self {
        let content = Content::Records { key, fields, max };
        let entry = FieldDefinition::new(path, content, Presence::Optional(""));
        Self { entry, read: |_, _| Some(Records) }
    }
}

impl Field<PatchMapping> {
    pub(super) const fn changes(path: &'static str) -> Self {
        let entry =
            FieldDefinition::new(path, Content::PatchMapping, Presence::Required("is missing"));
        Self { entry, read: |_, _| Some(PatchMapping) }
    }
}

fn read_one<T: Any + Clone>(entry: &FieldDefinition, node: Option<&YamlNode>) -> Option<T> {
    match (node, entry.presence, entry.content) {
        (Some(node), ..) => node.leaf().cloned(),
        (None, Presence::Default(text), Content::One(kind)) => {
            kind.parse(text).ok()?.get().cloned()
        }
        (None, ..) => None,
    }
}

fn read_optional<T: Any + Clone>(node: Option<&YamlNode>) -> Option<T> {
    node.and_then(YamlNode::leaf).cloned()
}

fn read_list<T: Any + Clone>(node: Option<&YamlNode>) -> Vec<T> {
    let Some(node) = node else { return Vec::new() };
    // A single item without a list is a leaf itself.
    let items = node.leaf::<T>().into_iter().chain(node.items().iter().filter_map(YamlNode::leaf));
    items.cloned().collect()
}

fn read_table<T: Any + Clone>(node: Option<&YamlNode>) -> BTreeMap<String, T> {
    let Some(Value::Map(pairs)) = node.map(|node| &node.value) else { return BTreeMap::new() };
    let values = pairs.iter().filter_map(|pair| Some((&pair.key, pair.node.leaf::<T>()?)));
    values.map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn read_sections<T: Any + Clone>(
    entry: &FieldDefinition,
    node: Option<&YamlNode>,
) -> Option<BTreeMap<String, Vec<T>>> {
    let (Content::Sections { field, .. }, Value::Map(pairs)) = (entry.content, &node?.value) else {
        return None;
    };
    let lists =
        pairs.iter().map(|pair| (pair.key.clone(), read_list::<T>(pair.node.get(field.path))));
    Some(lists.filter(|(_, list)| !list.is_empty()).collect())
}
