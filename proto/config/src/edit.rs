//! Changes of the configuration's text that keep the comments and the form of everything else.
//!
//! A change is a JSON merge patch (RFC 7396). It replaces, removes and adds whole lines. The result is read
//! again: if it does not mean what the patch asks for, the file is rewritten, without comments.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use saphyr_parser::{Event, Parser, Span};
use serde_json::Value as Json;

use muster_types::{ConfigFiles, OBJECT_FILE};

use super::field::FieldDefinition;
use super::lists;
use super::problem::{ConfigError, Problems};
use super::source::to_json;
use super::tree::{self, Pair, Value, YamlNode, child_path};
use super::write;

/// Name of the file for what is in no file yet.
pub(super) const NEW_FILE: &str = "cluster.yaml";

/// Applies a JSON merge patch to the files, which count as one document. Each value is changed in the file
/// that has it; a new one is added to the file with its nearest section.
///
/// # Errors
/// If the patch is no YAML mapping. The result is not checked.
pub fn merge_patch(files: &ConfigFiles, patch: &str) -> Result<ConfigFiles, ConfigError> {
    let mut problems = Problems::default();
    let patch = tree::load(patch, &mut problems);
    if patch.as_ref().is_some_and(|patch| !patch.is_map()) {
        problems.add(1, "", "is not a mapping, such as `machine: {sysctls: {vm.swappiness: 10}}`");
    }
    let patch = problems.finish(patch)?;
    let mut changed = files.clone();
    if changed.is_empty() {
        changed.insert(NEW_FILE.to_owned(), String::new());
    }
    let trees = changed.values().map(|text| tree::load(text, &mut Problems::default()));
    let trees: Vec<_> = trees.map(Option::unwrap_or_default).collect();
    let object_file = changed.keys().position(|name| name == OBJECT_FILE);
    let parts = distribute(&patch, "", &trees.iter().map(Some).collect::<Vec<_>>(), object_file);
    for ((text, tree), part) in changed.values_mut().zip(&trees).zip(parts) {
        if let Some(part) = part {
            *text = edit(text, tree, &part);
        }
    }
    Ok(changed)
}

/// Divides a patch among the files. `places` has the patched value in each file, if the file has it.
fn distribute(
    patch: &YamlNode,
    section: &str,
    places: &[Option<&YamlNode>],
    object_file: Option<usize>,
) -> Vec<Option<YamlNode>> {
    let mut parts = vec![Vec::new(); places.len()];
    let Value::Map(changes) = &patch.value else { return vec![None; places.len()] };
    for change in changes {
        let below: Vec<_> =
            places.iter().map(|place| place.and_then(|n| n.get(&change.key))).collect();
        let has_section = below.iter().any(|found| found.is_some_and(YamlNode::is_map));
        let field = child_path(section, &change.key);
        let of_files = if change.node.is_map() && has_section {
            distribute(&change.node, &field, &below, object_file)
        } else if let Some(list) = lists::list_at(&field)
            && !change.node.items().is_empty()
            && below.iter().any(Option::is_some)
        {
            distribute_items(list, &change.node, &below, object_file)
        } else {
            // The first file that has the value keeps it, the others lose it.
            let first = below.iter().position(Option::is_some);
            let first = first.or_else(|| places.iter().position(Option::is_some)).unwrap_or(0);
            let of_file = |(index, found): (usize, Option<&YamlNode>)| {
                let removal = || found.map(|_| YamlNode::null(change.line));
                if index == first { Some(change.node.clone()) } else { removal() }
            };
            below.iter().copied().enumerate().map(of_file).collect()
        };
        for (part, node) in parts.iter_mut().zip(of_files) {
            part.extend(node.map(|node| Pair { key: change.key.clone(), line: change.line, node }));
        }
    }
    let part = |pairs: Vec<Pair>| {
        (!pairs.is_empty()).then_some(YamlNode { line: patch.line, value: Value::Map(pairs) })
    };
    parts.into_iter().map(part).collect()
}

/// Divides a new list among the files. An item stays in the file that has it. A new item goes to an operator's file,
/// because the next change of the MusterConfig object replaces `object_file`.
fn distribute_items(
    list: &FieldDefinition,
    new: &YamlNode,
    places: &[Option<&YamlNode>],
    object_file: Option<usize>,
) -> Vec<Option<YamlNode>> {
    let mut owners = BTreeMap::new();
    for (index, place) in places.iter().enumerate().rev() {
        let items = place.map_or(&[][..], YamlNode::items);
        owners.extend(items.iter().map(|item| (lists::identity(list, item), index)));
    }
    let own_files = || (0..places.len()).filter(|index| Some(*index) != object_file);
    let with_list = own_files().find(|index| places[*index].is_some());
    let home = with_list.or_else(|| own_files().next()).unwrap_or(0);
    let mut parts = vec![Vec::new(); places.len()];
    for item in new.items() {
        let owner = owners.get(&lists::identity(list, item)).copied().unwrap_or(home);
        parts[owner].push(item.clone());
    }
    let of_file = |(items, place): (Vec<_>, Option<&YamlNode>)| {
        let value = if items.is_empty() { Value::Null } else { Value::List(items) };
        let part = YamlNode { line: new.line, value };
        let is_unchanged = place.map_or(Json::Null, to_json) == to_json(&part);
        (!is_unchanged).then_some(part)
    };
    parts.into_iter().zip(places.iter().copied()).map(of_file).collect()
}

/// Applies a patch to the text of one file, whose tree is `before`.
pub(super) fn edit(text: &str, before: &YamlNode, patch: &YamlNode) -> String {
    let mut after = before.clone();
    after.merge(patch);
    // The parser counts a lone CR as the end of a line, and the editor does not.
    if text.replace("\r\n", "").contains('\r') {
        return write::document(&after);
    }
    let end = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    let edited = Editor::new(&format!("{text}{end}")).apply(before, patch);
    let read = edited.as_ref().and_then(|text| tree::load(text, &mut Problems::default()));
    match edited {
        Some(edited) if read.is_some_and(|read| means_the_same(&read, &after)) => edited,
        _ => write::document(&after),
    }
}

/// Compares two trees. A null is an absent value, and the order of keys does not matter.
fn means_the_same(one: &YamlNode, other: &YamlNode) -> bool {
    match (&one.value, &other.value) {
        (Value::Map(_) | Value::Null, Value::Map(_) | Value::Null) => {
            let is_in = |node: &YamlNode, pair: &Pair| {
                let is_absent = means_the_same(&pair.node, &YamlNode::default());
                let found = node.get(&pair.key);
                found.map_or(is_absent, |found| means_the_same(found, &pair.node))
            };
            one.pairs().iter().all(|pair| is_in(other, pair))
                && other.pairs().iter().all(|pair| is_in(one, pair))
        }
        (Value::List(one), Value::List(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(a, b)| means_the_same(a, b))
        }
        (Value::Scalar { text, quoted }, Value::Scalar { text: other, quoted: other_quoted }) => {
            text == other && quoted == other_quoted
        }
        _ => false,
    }
}

/// An entry of a mapping in block style: each key begins a line.
struct Entry {
    key: String,
    /// Line of the key, from 0.
    line: usize,
    column: usize,
    value: Place,
}

/// A value in the text.
enum Place {
    Block(Vec<Entry>),
    /// A scalar within one line: its columns.
    Short(usize, usize),
    Other,
}

/// Replaces lines of a text.
struct Editor<'a> {
    lines: Vec<&'a str>,
    root: Option<Place>,
    /// First line, the line after the last one, and the text in their place. In the order of the document.
    edits: Vec<(usize, usize, String)>,
}

impl<'a> Editor<'a> {
    fn new(text: &'a str) -> Self {
        let lines: Vec<_> = text.split_inclusive('\n').collect();
        let mut events =
            Parser::new_from_str(text).map_while(Result::ok).skip_while(|(event, _)| {
                matches!(event, Event::StreamStart | Event::DocumentStart(_) | Event::Nothing)
            });
        let root = events.next().and_then(|first| read_place(&first, &mut events, &lines));
        Self { lines, root, edits: Vec::new() }
    }

    /// Returns the changed text. `None` for a document that is not in block style.
    fn apply(mut self, before: &YamlNode, patch: &YamlNode) -> Option<String> {
        let end = self.lines.len();
        match self.root.take() {
            Some(Place::Block(entries)) => self.change(&entries, end, before, patch),
            _ if matches!(before.value, Value::Null) => self.add(end, 0, patch),
            _ => return None,
        }
        // The last lines first, so that the numbers of the others stay.
        let mut edits: Vec<_> = self.edits.into_iter().enumerate().collect();
        edits.sort_by_key(|(order, (from, to, _))| Reverse((*from, *to, *order)));
        let mut lines: Vec<_> = self.lines.into_iter().map(str::to_owned).collect();
        for (_, (from, to, text)) in edits {
            drop(lines.splice(from..to, [text]));
        }
        Some(lines.concat())
    }

    /// Changes the entries of a mapping, which ends before the line `end`.
    fn change(&mut self, entries: &[Entry], end: usize, before: &YamlNode, patch: &YamlNode) {
        let mut new = Vec::new();
        let ends = |index: usize| entries.get(index + 1).map_or(end, |next| next.line);
        for change in patch.pairs() {
            let found = entries.iter().position(|entry| entry.key == change.key);
            let Some((index, entry)) = found.map(|index| (index, &entries[index])) else {
                new.push(change.clone());
                continue;
            };
            let old = before.pairs().iter().find(|pair| pair.key == change.key);
            let mut node = old.map_or_default(|old| old.node.clone());
            let last = self.last_line(entry, ends(index));
            node.merge(&change.node);
            match (&change.node.value, &entry.value) {
                (Value::Null, _) => self.edits.push((entry.line, last, String::new())),
                // A section without entries needs `{}`, because a key without a value is refused.
                (Value::Map(_), Place::Block(below)) if !node.pairs().is_empty() => {
                    let before = old.map_or_default(|old| old.node.clone());
                    self.change(below, ends(index), &before, &change.node);
                }
                (_, place) => {
                    let pair = Pair { key: entry.key.clone(), line: 0, node };
                    let text = write::entry(&pair, entry.column);
                    let text = self.keep_remark(entry.line, place, &text).unwrap_or(text);
                    self.edits.push((entry.line, last, text));
                }
            }
        }
        let last = entries.len() - 1;
        let at = self.last_line(&entries[last], end);
        let added = YamlNode { line: 0, value: Value::Map(new) };
        self.add(at, entries[last].column, &added);
    }

    /// Adds the entries of a mapping before a line.
    fn add(&mut self, at: usize, column: usize, entries: &YamlNode) {
        // Null removes, and there is nothing to remove.
        let mut added = YamlNode { line: 0, value: Value::Map(Vec::new()) };
        added.merge(entries);
        let text: String = added.pairs().iter().map(|pair| write::entry(pair, column)).collect();
        self.edits.push((at, at, text));
    }

    /// Returns the line after an entry that ends before `end`. What follows it belongs to the next one: empty
    /// lines, and comments that are not indented more than its key.
    fn last_line(&self, entry: &Entry, end: usize) -> usize {
        let is_apart = |line: &str| {
            let text = line.trim_start();
            text.is_empty()
                || matches!(line.trim_end(), "---" | "...")
                || text.starts_with('#') && line.len() - text.len() <= entry.column
        };
        let lines = &self.lines[entry.line + 1..end];
        end - lines.iter().rev().take_while(|line| is_apart(line)).count()
    }

    /// Returns the line of a short value with the new one in its place, so that a comment behind it stays.
    fn keep_remark(&self, line: usize, place: &Place, entry: &str) -> Option<String> {
        let Place::Short(from, to) = place else { return None };
        let value = entry.strip_suffix('\n').filter(|entry| !entry.contains('\n'))?;
        let value = value.split_once(": ")?.1;
        let at = |column| self.lines[line].char_indices().nth(column).map(|(at, _)| at);
        let from = at(*from)?;
        let rest = at(*to).map_or("\n", |to| &self.lines[line][to..]);
        Some(format!("{}{value}{rest}", &self.lines[line][..from]))
    }
}

/// Reads a value of which `first` is the first event.
fn read_place<'e>(
    (first, span): &(Event<'e>, Span),
    events: &mut impl Iterator<Item = (Event<'e>, Span)>,
    lines: &[&str],
) -> Option<Place> {
    let line = |number: usize| lines.get(number.saturating_sub(1)).copied().unwrap_or_default();
    match first {
        Event::Scalar(..) => {
            let is_short = span.start.line() == span.end.line() && !span.is_empty();
            let columns = Place::Short(span.start.col(), span.end.col());
            Some(if is_short { columns } else { Place::Other })
        }
        Event::MappingStart(..)
            if line(span.start.line()).chars().nth(span.start.col()) != Some('{') =>
        {
            let mut entries = Vec::new();
            loop {
                let (event, span) = events.next()?;
                let Event::Scalar(key, ..) = event else { break };
                let value = events.next()?;
                let value = read_place(&value, events, lines)?;
                let (line, column) = (span.start.line().saturating_sub(1), span.start.col());
                entries.push(Entry { key: key.into_owned(), line, column, value });
            }
            Some(Place::Block(entries))
        }
        Event::MappingStart(..) | Event::SequenceStart(..) => {
            let mut depth = 1;
            while depth > 0 {
                match events.next()?.0 {
                    Event::MappingStart(..) | Event::SequenceStart(..) => depth += 1,
                    Event::MappingEnd | Event::SequenceEnd => depth -= 1,
                    _ => {}
                }
            }
            Some(Place::Other)
        }
        Event::Alias(_) => Some(Place::Other),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
