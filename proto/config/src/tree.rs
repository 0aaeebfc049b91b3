//! YAML as a tree with line numbers.
//!
//! Knows no fields: the check replaces the scalars by their parsed values.
//!
//! Accepts YAML 1.2 with text keys and without tags, and the merge key `<<`. Depth and the expansion of aliases are
//! bounded. Every duplicate key is a problem.

use std::collections::BTreeMap;

use muster_types::text::sanitize_within;
use saphyr_parser::{Event, Parser, ScalarStyle, Span, Tag};
use zeroize::Zeroizing;

use super::events;
use super::leaf::Leaf;
use super::limits::{MAX_BYTES, MAX_VALUES};
use super::problem::Problems;

/// Maximum nesting of lists and mappings. The fields need eight levels.
const MAX_DEPTH: usize = 24;

/// Maximum number of items or keys in one list or mapping.
const MAX_ENTRIES: usize = 1024;

/// Most bytes that anchors and aliases copy: for each byte of the text, and in all.
const EXPANSION_PER_BYTE: usize = 100;
const MAX_EXPANSION: usize = 8 * MAX_BYTES;

/// Bytes that a value counts as, besides its text.
const NODE_BYTES: usize = 64;

/// Key whose mappings supply the keys that its own mapping lacks (<https://yaml.org/type/merge.html>).
pub(super) const MERGE_KEY: &str = "<<";

/// The tags that `references` replaces before a text is read.
pub(super) const REFERENCE_TAGS: [&str; 5] =
    ["!env", "!env-yaml", "!file", "!file-yaml", "!secret"];

/// A value and the line it starts at.
#[derive(Clone, Default)]
pub(super) struct YamlNode {
    pub(super) line: usize,
    pub(super) value: Value,
}

#[derive(Clone, Default)]
pub(super) enum Value {
    #[default]
    Null,
    /// Any scalar, as written. Wiped when dropped, because it may be the token.
    Scalar {
        text: Zeroizing<String>,
        quoted: bool,
    },
    /// A scalar that the check has parsed.
    Leaf(Leaf),
    List(Vec<YamlNode>),
    Map(Vec<Pair>),
}

/// A key of a mapping with its value.
#[derive(Clone)]
pub(super) struct Pair {
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) node: YamlNode,
}

impl YamlNode {
    pub(super) fn null(line: usize) -> Self {
        Self { line, value: Value::Null }
    }

    /// Returns a mapping without keys.
    pub(super) fn mapping(line: usize) -> Self {
        Self { line, value: Value::Map(Vec::new()) }
    }

    /// The child with that key, unless it is absent or null.
    pub(super) fn get(&self, key: &str) -> Option<&Self> {
        let Value::Map(entries) = &self.value else { return None };
        let node = &entries.iter().find(|entry| entry.key == key)?.node;
        (!matches!(node.value, Value::Null)).then_some(node)
    }

    /// The descendant at a dotted path, unless it is absent or null.
    pub(super) fn at(&self, path: &str) -> Option<&Self> {
        path.split('.').try_fold(self, |node, key| node.get(key))
    }

    /// Like [`Self::at`], to be changed.
    pub(super) fn at_mut(&mut self, path: &str) -> Option<&mut Self> {
        path.split('.').try_fold(self, |node, key| {
            let Value::Map(pairs) = &mut node.value else { return None };
            pairs.iter_mut().find(|pair| pair.key == key).map(|pair| &mut pair.node)
        })
    }

    /// Like [`Self::at`], also if the value is null.
    pub(super) fn written_at(&self, path: &str) -> Option<&Self> {
        path.split('.').try_fold(self, |node, key| {
            node.pairs().iter().find(|pair| pair.key == key).map(|pair| &pair.node)
        })
    }

    /// Returns the child with that key. Adds a null if there is none, and makes this value a mapping for that.
    pub(super) fn child_or_null(&mut self, key: &str, line: usize) -> &mut Self {
        if !self.is_map() {
            *self = Self::mapping(line);
        }
        let Value::Map(pairs) = &mut self.value else { unreachable!("it was made a mapping") };
        let at = pairs.iter().position(|pair| pair.key == key).unwrap_or_else(|| {
            pairs.push(Pair { key: key.to_owned(), line, node: Self::null(line) });
            pairs.len() - 1
        });
        &mut pairs[at].node
    }

    /// Replaces or adds the descendant at a dotted path.
    pub(super) fn set(&mut self, path: &str, value: Self) {
        let line = value.line;
        *path.split('.').fold(self, |node, key| node.child_or_null(key, line)) = value;
    }

    /// Returns a copy with the scalars as they were before the check.
    pub(super) fn unparsed(&self) -> Self {
        let value = match &self.value {
            Value::Leaf(leaf) => Value::Scalar { text: (*leaf.text).clone(), quoted: leaf.quoted },
            Value::List(items) => Value::List(items.iter().map(Self::unparsed).collect()),
            Value::Map(pairs) => {
                let copy = |pair: &Pair| Pair {
                    key: pair.key.clone(),
                    line: pair.line,
                    node: pair.node.unparsed(),
                };
                Value::Map(pairs.iter().map(copy).collect())
            }
            Value::Null | Value::Scalar { .. } => self.value.clone(),
        };
        Self { line: self.line, value }
    }

    /// The parsed value, if it has that type.
    pub(super) fn leaf<T: 'static>(&self) -> Option<&T> {
        match &self.value {
            Value::Leaf(leaf) => leaf.get(),
            Value::Null | Value::Scalar { .. } | Value::List(_) | Value::Map(_) => None,
        }
    }

    pub(super) fn is_map(&self) -> bool {
        matches!(self.value, Value::Map(_))
    }

    pub(super) fn is_list(&self) -> bool {
        matches!(self.value, Value::List(_))
    }

    /// Returns the approximate number of bytes of a copy, and the levels of nesting.
    fn extent(&self) -> (usize, usize) {
        let add = |(bytes, depth): (usize, usize), (key, child): (usize, &Self)| {
            let below = child.extent();
            (bytes + key + below.0, depth.max(below.1 + 1))
        };
        match &self.value {
            Value::Null | Value::Leaf(_) => (NODE_BYTES, 0),
            Value::Scalar { text, .. } => (NODE_BYTES + text.len(), 0),
            Value::List(items) => items.iter().map(|item| (0, item)).fold((NODE_BYTES, 1), add),
            Value::Map(pairs) => {
                pairs.iter().map(|pair| (pair.key.len(), &pair.node)).fold((NODE_BYTES, 1), add)
            }
        }
    }

    /// Returns whether every existing parent on the path is a mapping.
    pub(super) fn can_contain(&self, path: &str) -> bool {
        let mut node = self;
        for key in path.split('.') {
            if !node.is_map() {
                return false;
            }
            match node.get(key) {
                Some(child) => node = child,
                None => return true,
            }
        }
        true
    }

    /// Line of the descendant at a dotted path, or of its nearest existing parent mapping.
    pub(super) fn line_of(&self, path: &str) -> usize {
        let mut node = self;
        for key in path.split('.') {
            match node.get(key) {
                Some(child) => node = child,
                None => break,
            }
        }
        node.line
    }

    pub(super) fn items(&self) -> &[Self] {
        match &self.value {
            Value::List(items) => items,
            Value::Null | Value::Scalar { .. } | Value::Leaf(_) | Value::Map(_) => &[],
        }
    }

    /// Moves the items out of a list.
    pub(super) fn take_items(&mut self) -> Vec<Self> {
        if let Value::List(items) = &mut self.value { std::mem::take(items) } else { Vec::new() }
    }

    pub(super) fn pairs(&self) -> &[Pair] {
        if let Value::Map(pairs) = &self.value { pairs } else { &[] }
    }

    /// Removes the child with that key.
    pub(super) fn remove(&mut self, key: &str) {
        if let Value::Map(entries) = &mut self.value {
            entries.retain(|entry| entry.key != key);
        }
    }

    /// Removes the descendant at a dotted path.
    pub(super) fn remove_at(&mut self, path: &str) {
        match path.split_once('.') {
            None => self.remove(path),
            Some((key, below)) => {
                if let Value::Map(entries) = &mut self.value
                    && let Some(entry) = entries.iter_mut().find(|entry| entry.key == key)
                {
                    entry.node.remove_at(below);
                }
            }
        }
    }

    /// Adds a quoted scalar at a dotted path, below mappings only.
    pub(super) fn add_text(&mut self, path: &str, text: &str) {
        if !self.can_contain(path) {
            return;
        }
        let scalar = Value::Scalar { text: text.to_owned().into(), quoted: true };
        let line = self.line_of(path);
        let added = path.rsplit('.').fold(Self { line, value: scalar }, |node, key| {
            let entry = Pair { key: key.to_owned(), line, node };
            Self { line, value: Value::Map(vec![entry]) }
        });
        self.merge(&added);
    }

    /// The items of the list at a dotted path, to be changed.
    pub(super) fn items_mut(&mut self, path: &str) -> &mut [Self] {
        match self.at_mut(path).map(|node| &mut node.value) {
            Some(Value::List(items)) => items,
            _ => &mut [],
        }
    }

    /// Applies a JSON merge patch (RFC 7396): mappings are merged key by key, null removes,
    /// anything else replaces. Values from the patch keep the patch's line.
    pub(super) fn merge(&mut self, patch: &Self) {
        let Value::Map(changes) = &patch.value else {
            *self = patch.clone();
            return;
        };
        if !matches!(self.value, Value::Map(_)) {
            *self = Self { line: patch.line, value: Value::Map(Vec::new()) };
        }
        let Value::Map(entries) = &mut self.value else { return };
        for change in changes {
            let found = entries.iter().position(|entry| entry.key == change.key);
            match (&change.node.value, found) {
                (Value::Null, Some(at)) => drop(entries.remove(at)),
                (Value::Null, None) => {}
                (_, Some(at)) => entries[at].node.merge(&change.node),
                (_, None) => {
                    let mut node = Self::null(change.line);
                    node.merge(&change.node);
                    entries.push(Pair { key: change.key.clone(), line: change.line, node });
                }
            }
        }
    }
}

/// Bytes of a key in the path of a problem.
pub(super) const MAX_SHOWN_KEY: usize = 64;

/// The dotted path of a child.
pub(super) fn child_path(above: &str, name: &str) -> String {
    if above.is_empty() { name.to_owned() } else { format!("{above}.{name}") }
}

/// Returns the name of a tag that makes a scalar a reference.
pub(super) fn reference_tag(tag: &Tag) -> Option<&'static str> {
    let name = tag.to_string();
    REFERENCE_TAGS.into_iter().find(|known| *known == name)
}

/// Reads one YAML document. Returns `None`, with the reason in `problems`, if reading stops early.
pub(super) fn load(text: &str, problems: &mut Problems) -> Option<YamlNode> {
    let mut documents = load_all(text, problems)?.into_iter();
    let first = documents.next();
    if let Some(second) = documents.next() {
        problems.add(second.line, "", "has a second document (`---`): only one is allowed");
        return None;
    }
    Some(first.unwrap_or_else(|| YamlNode::null(1)))
}

/// Like [`load`], for all documents that are not empty.
pub(super) fn load_all(text: &str, problems: &mut Problems) -> Option<Vec<YamlNode>> {
    if text.len() > MAX_BYTES
        && let Err((line, why)) = count_values(text)
    {
        problems.add(line, "", why);
        return None;
    }
    let mut parser = Parser::new_from_str(text);
    let budget = text.len().saturating_mul(EXPANSION_PER_BYTE).min(MAX_EXPANSION);
    let mut builder = Builder { budget, ..Builder::default() };
    while let Some(next) = parser.next_event() {
        match next {
            Ok((event, span)) => builder.on_event(event, span, problems)?,
            Err(error) => {
                let line = error.marker().line().max(1);
                problems.add(
                    line,
                    "",
                    format!("is not YAML: {}{}", error.info(), invisible_cause(text, 1)),
                );
                return None;
            }
        }
    }
    Some(builder.roots)
}

/// Refuses a text with too many values before any is kept. The error has the line.
pub(super) fn count_values(text: &str) -> Result<(), (usize, String)> {
    let mut count = 0;
    for event in events::stream(text) {
        let (event, span) = event.map_err(|error| {
            let why = format!("is not YAML: {}{}", error.info(), invisible_cause(text, 1));
            (error.marker().line().max(1), why)
        })?;
        count += usize::from(event.is_node());
        if count > MAX_VALUES {
            let why = format!(
                "has {} bytes, and more than the {MAX_VALUES} keys and values that so large a file may have",
                text.len()
            );
            return Err((span.start.line().max(1), why));
        }
    }
    Ok(())
}

/// Names a probable cause of a syntax error that an editor does not show, as a suffix of the error's message. Empty if
/// there is none. `first_line` is the line of the file at which `text` begins.
pub fn invisible_cause(text: &str, first_line: usize) -> String {
    if text.contains('\0') {
        return "; it has NUL bytes, as UTF-16 does: save it as UTF-8".to_owned();
    }
    let found = text.lines().position(|line| line.contains('\u{a0}'));
    found.map_or_else(String::new, |at| {
        format!("; line {} has a no-break space (U+00A0)", first_line + at)
    })
}

/// A list or mapping that is not complete yet.
enum Open {
    List { line: usize, items: Vec<YamlNode> },
    Map { line: usize, entries: Vec<Pair>, key: Option<(String, usize)> },
}

impl Open {
    fn len(&self) -> usize {
        match self {
            Self::List { items, .. } => items.len(),
            Self::Map { entries, .. } => entries.len(),
        }
    }
}

#[derive(Default)]
struct Builder {
    open: Vec<Open>,
    /// The anchor of each item of `open`; 0 for none.
    open_anchors: Vec<usize>,
    anchors: BTreeMap<usize, YamlNode>,
    /// Bytes that anchors and aliases may still copy.
    budget: usize,
    roots: Vec<YamlNode>,
    documents: usize,
}

impl Builder {
    /// Handles one parser event; `None` stops reading.
    fn on_event(&mut self, event: Event<'_>, span: Span, problems: &mut Problems) -> Option<()> {
        let line = span.start.line().max(1);
        match event {
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentEnd => Some(()),
            Event::DocumentStart(_) => {
                self.documents += 1;
                problems.has_newer_syntax |= self.documents > 1;
                Some(())
            }
            Event::Alias(anchor) => self.expand(anchor, line, problems),
            Event::Scalar(text, style, anchor, tag) => {
                if let Some(name) = tag.as_deref().and_then(reference_tag) {
                    let message = format!(
                        "is a reference ({name}), which is resolved only in the local files that you name to \
                         `musterctl config apply` and its like: write the value here"
                    );
                    problems.add(line, &self.path(), message);
                } else {
                    self.reject_tag(line, tag.is_some(), problems);
                }
                let quoted = style != ScalarStyle::Plain;
                let null = !quoted && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                if null
                    && text.is_empty()
                    && let Some(Open::Map { key: Some((_, line)), .. }) = self.open.last()
                {
                    problems.blanks.insert((*line, self.path()));
                }
                let text = Zeroizing::new(text.into_owned());
                let value = if null { Value::Null } else { Value::Scalar { text, quoted } };
                self.complete(YamlNode { line, value }, anchor, problems)
            }
            Event::SequenceStart(anchor, tag) => {
                self.reject_tag(line, tag.is_some(), problems);
                self.open_anchors.push(anchor);
                self.push(Open::List { line, items: Vec::new() }, line, problems)
            }
            Event::MappingStart(anchor, tag) => {
                self.reject_tag(line, tag.is_some(), problems);
                self.open_anchors.push(anchor);
                self.push(Open::Map { line, entries: Vec::new(), key: None }, line, problems)
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let node = match self.open.pop()? {
                    Open::List { line, items } => YamlNode { line, value: Value::List(items) },
                    Open::Map { line, mut entries, .. } => {
                        self.resolve_merge_key(&mut entries, problems)?;
                        YamlNode { line, value: Value::Map(entries) }
                    }
                };
                let anchor = self.open_anchors.pop()?;
                self.complete(node, anchor, problems)
            }
        }
    }

    fn reject_tag(&self, line: usize, tagged: bool, problems: &mut Problems) {
        if tagged {
            problems.add(line, &self.path(), "has a tag (`!name`): write the plain value");
        }
    }

    /// Inserts a value, and keeps a copy if it has an anchor.
    fn complete(&mut self, node: YamlNode, anchor: usize, problems: &mut Problems) -> Option<()> {
        if anchor != 0 {
            problems.has_newer_syntax = true;
            self.spend(node.extent().0, node.line, problems)?;
            self.anchors.insert(anchor, node.clone());
        }
        self.insert(node, problems)
    }

    /// Inserts a copy of the value with this anchor.
    fn expand(&mut self, anchor: usize, line: usize, problems: &mut Problems) -> Option<()> {
        let Some((bytes, depth)) = self.anchors.get(&anchor).map(YamlNode::extent) else {
            problems.add(line, &self.path(), "is an alias (`*name`) of a value that contains it");
            return None;
        };
        if self.open.len() + depth > MAX_DEPTH {
            problems.add(line, "", format!("is nested deeper than {MAX_DEPTH} levels"));
            return None;
        }
        self.spend(bytes, line, problems)?;
        let value = self.anchors.get(&anchor)?.value.clone();
        self.insert(YamlNode { line, value }, problems)
    }

    fn spend(&mut self, bytes: usize, line: usize, problems: &mut Problems) -> Option<()> {
        let left = self.budget.checked_sub(bytes);
        if left.is_none() {
            problems.add(line, "", "has aliases (`*name`) that expand to too much: nest fewer");
        }
        self.budget = left?;
        Some(())
    }

    /// Replaces the entry `<<` by the entries of its mappings. The first one with a key has priority.
    fn resolve_merge_key(&self, entries: &mut Vec<Pair>, problems: &mut Problems) -> Option<()> {
        let Some(at) = entries.iter().position(|entry| entry.key == MERGE_KEY) else {
            return Some(());
        };
        problems.has_newer_syntax = true;
        let Pair { line, node, .. } = entries.remove(at);
        let sources = if let Value::List(items) = node.value { items } else { vec![node] };
        for source in sources {
            let Value::Map(pairs) = source.value else {
                problems.add(line, &self.path(), "has `<<` without a mapping, as in `<<: *name`");
                return None;
            };
            for pair in pairs {
                if entries.iter().all(|entry| entry.key != pair.key) {
                    entries.push(pair);
                }
            }
            if entries.len() > MAX_ENTRIES {
                problems.add(line, "", format!("has over {MAX_ENTRIES} items or keys"));
                return None;
            }
        }
        Some(())
    }

    fn push(&mut self, open: Open, line: usize, problems: &mut Problems) -> Option<()> {
        if self.open.len() >= MAX_DEPTH {
            problems.add(line, "", format!("is nested deeper than {MAX_DEPTH} levels"));
            return None;
        }
        if let Some(Open::Map { key: None, .. }) = self.open.last() {
            problems.add(line, &self.path(), "has a list or mapping as a key: keys are text");
            return None;
        }
        self.open.push(open);
        Some(())
    }

    fn insert(&mut self, node: YamlNode, problems: &mut Problems) -> Option<()> {
        let path = self.path();
        if self.open.last().is_some_and(|open| open.len() >= MAX_ENTRIES) {
            problems.add(node.line, "", format!("has over {MAX_ENTRIES} items or keys"));
            return None;
        }
        match self.open.last_mut() {
            None if matches!(node.value, Value::Null) => {}
            None => self.roots.push(node),
            Some(Open::List { items, .. }) => items.push(node),
            Some(Open::Map { entries, key, .. }) => {
                let Some((key, line)) = key.take() else {
                    let Value::Scalar { text, .. } = &node.value else {
                        problems.add(node.line, &path, "has an empty key");
                        return None;
                    };
                    *key = Some(((**text).clone(), node.line));
                    return Some(());
                };
                if let Some(first) = entries.iter().find(|entry| entry.key == key) {
                    let message = format!("is set twice, first in line {}", first.line);
                    problems.add(line, &path, message);
                } else {
                    entries.push(Pair { key, line, node });
                }
            }
        }
        Some(())
    }

    /// Dotted path of the next value.
    fn path(&self) -> String {
        let mut path = String::new();
        for open in &self.open {
            match open {
                Open::List { items, .. } => path.extend(["[", &items.len().to_string(), "]"]),
                Open::Map { key: Some((key, _)), .. } => {
                    if !path.is_empty() {
                        path.push('.');
                    }
                    path.push_str(&sanitize_within(key, MAX_SHOWN_KEY));
                }
                Open::Map { key: None, .. } => {}
            }
        }
        path
    }
}
