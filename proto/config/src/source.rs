//! YAML documents of any schema, in which each value knows where it was written. For tools that convert and
//! merge files, and must name the file and the line of a value afterwards.

use std::fmt;
use std::sync::Arc;

use muster_types::text::sanitize_within;
use serde_json::Value as Json;

use super::problem::{ConfigError, Problems};
use super::tree::{self, MAX_SHOWN_KEY, Pair, Value, YamlNode, child_path};

/// The place at which a value was written.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourcePlace {
    pub file: Arc<str>,
    /// Line of its key, or of the item; from 1.
    pub line: usize,
    /// Dotted path. In a document with a `kind` it begins with that.
    pub path: String,
}

/// A value and its place.
#[derive(Debug, Clone)]
pub struct SourceNode {
    pub place: SourcePlace,
    pub value: SourceValue,
}

/// The content of a [`SourceNode`].
#[derive(Clone)]
pub enum SourceValue {
    /// A key without any text after it.
    Blank,
    /// A number or a boolean only if JSON writes it the same: `010`, `1.10` and `True` are texts.
    Scalar(Json),
    List(Vec<SourceNode>),
    Map(Vec<(String, SourceNode)>),
}

/// Omits the values: they may be secrets.
impl fmt::Debug for SourceValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceValue").finish_non_exhaustive()
    }
}

impl fmt::Display for SourcePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)?;
        if self.path.is_empty() { Ok(()) } else { write!(f, ": {}", self.path) }
    }
}

impl SourceNode {
    /// Reads the documents of a file that are not empty.
    pub fn read_all(file: &str, text: &str) -> Result<Vec<Self>, ConfigError> {
        let mut problems = Problems::default();
        let documents = tree::load_all(text, &mut problems).map(|roots| {
            let document = |root: &YamlNode| {
                let kind = match root.get("kind").map(|kind| &kind.value) {
                    Some(Value::Scalar { text, .. }) => sanitize_within(text, MAX_SHOWN_KEY),
                    _ => String::new(),
                };
                let place = SourcePlace { file: file.into(), line: root.line, path: kind };
                Self::of_tree(root, place, "", &problems)
            };
            roots.iter().map(document).collect()
        });
        problems.finish(documents)
    }

    /// `path` is that of the reader: without the kind.
    fn of_tree(node: &YamlNode, place: SourcePlace, path: &str, read: &Problems) -> Self {
        let at = |line, path| SourcePlace { file: Arc::clone(&place.file), line, path };
        let value = match &node.value {
            Value::Null if read.blanks.contains(&(place.line, path.to_owned())) => {
                SourceValue::Blank
            }
            Value::List(items) => {
                let item = |(index, item): (usize, &YamlNode)| {
                    let place = at(item.line, format!("{}[{index}]", place.path));
                    Self::of_tree(item, place, &format!("{path}[{index}]"), read)
                };
                SourceValue::List(items.iter().enumerate().map(item).collect())
            }
            Value::Map(pairs) => {
                let entries = pairs.iter().map(|pair| {
                    let key = sanitize_within(&pair.key, MAX_SHOWN_KEY);
                    let place = at(pair.line, child_path(&place.path, &key));
                    let node = Self::of_tree(&pair.node, place, &child_path(path, &key), read);
                    (pair.key.clone(), node)
                });
                SourceValue::Map(entries.collect())
            }
            Value::Null | Value::Scalar { .. } | Value::Leaf(_) => {
                SourceValue::Scalar(to_json(node))
            }
        };
        Self { place, value }
    }

    /// Returns a value of which all parts have this place.
    pub fn new(place: &SourcePlace, value: &Json) -> Self {
        let value = match value {
            Json::Array(items) => {
                SourceValue::List(items.iter().map(|item| Self::new(place, item)).collect())
            }
            Json::Object(pairs) => SourceValue::Map(
                pairs.iter().map(|(key, value)| (key.clone(), Self::new(place, value))).collect(),
            ),
            scalar => SourceValue::Scalar(scalar.clone()),
        };
        Self { place: place.clone(), value }
    }

    /// Returns the value without its places. A blank is null.
    pub fn json(&self) -> Json {
        match &self.value {
            SourceValue::Blank => Json::Null,
            SourceValue::Scalar(scalar) => scalar.clone(),
            SourceValue::List(items) => items.iter().map(Self::json).collect(),
            SourceValue::Map(pairs) => {
                Json::Object(pairs.iter().map(|(key, node)| (key.clone(), node.json())).collect())
            }
        }
    }

    /// Returns the bytes of memory that it takes, roughly.
    pub fn weight(&self) -> usize {
        let items = self.items().iter().map(Self::weight);
        let pairs = self.pairs().iter().map(|(key, node)| key.len() + node.weight());
        let own =
            size_of::<(String, Self)>() + self.place.path.len() + self.text().map_or(0, str::len);
        own + items.chain(pairs).sum::<usize>()
    }

    /// Returns the value if it is a text.
    pub fn text(&self) -> Option<&str> {
        if let SourceValue::Scalar(scalar) = &self.value { scalar.as_str() } else { None }
    }

    /// Returns the value of a field that Talos reads as a boolean, in any of its spellings.
    pub fn boolean(&self) -> Option<bool> {
        match self.text().map(str::to_lowercase).as_deref() {
            Some("true" | "yes" | "on") => Some(true),
            Some("false" | "no" | "off") => Some(false),
            _ => self.json().as_bool(),
        }
    }

    /// Returns true for a blank, for null, and for a list or mapping without entries.
    pub fn is_empty(&self) -> bool {
        match &self.value {
            SourceValue::Blank => true,
            SourceValue::Scalar(scalar) => scalar.is_null(),
            SourceValue::List(items) => items.is_empty(),
            SourceValue::Map(pairs) => pairs.is_empty(),
        }
    }

    /// Returns the items of a list; none for another value.
    pub fn items(&self) -> &[Self] {
        if let SourceValue::List(items) = &self.value { items } else { &[] }
    }

    /// Returns the entries of a mapping; none for another value.
    pub fn pairs(&self) -> &[(String, Self)] {
        if let SourceValue::Map(pairs) = &self.value { pairs } else { &[] }
    }

    /// Returns the descendant at a dotted path.
    pub fn at(&self, path: &str) -> Option<&Self> {
        path.split('.').try_fold(self, |node, key| {
            node.pairs().iter().find(|(known, _)| known == key).map(|(_, child)| child)
        })
    }

    /// Like [`Self::at`], to be changed.
    pub fn at_mut(&mut self, path: &str) -> Option<&mut Self> {
        path.split('.').try_fold(self, |node, key| {
            let SourceValue::Map(pairs) = &mut node.value else { return None };
            pairs.iter_mut().find(|(known, _)| known == key).map(|(_, child)| child)
        })
    }

    /// Removes the descendant at a dotted path, and returns it.
    pub fn take(&mut self, path: &str) -> Option<Self> {
        let (parent, key) = match path.rsplit_once('.') {
            Some((above, key)) => (self.at_mut(above)?, key),
            None => (self, path),
        };
        let SourceValue::Map(pairs) = &mut parent.value else { return None };
        let at = pairs.iter().position(|(known, _)| known == key)?;
        Some(pairs.remove(at).1)
    }

    /// Returns the places of the keys without any text after them.
    pub fn blanks(&self) -> Vec<&SourcePlace> {
        let own = matches!(self.value, SourceValue::Blank).then_some(&self.place);
        let children = self.items().iter().chain(self.pairs().iter().map(|(_, node)| node));
        own.into_iter().chain(children.flat_map(Self::blanks)).collect()
    }
}

/// Converts a tree before the check, with scalars as in [`SourceValue::Scalar`].
pub(super) fn to_json(node: &YamlNode) -> Json {
    match &node.value {
        Value::Null | Value::Leaf(_) => Json::Null,
        Value::Scalar { text, quoted } => {
            let typed = text.parse().map(Json::Number).ok().or(text.parse().map(Json::Bool).ok());
            let typed = typed.filter(|typed| !quoted && typed.to_string().eq(text.as_str()));
            typed.unwrap_or_else(|| text.as_str().into())
        }
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(pairs) => {
            Json::Object(pairs.iter().map(|pair| (pair.key.clone(), to_json(&pair.node))).collect())
        }
    }
}

/// The inverse of [`to_json`].
pub(super) fn from_json(json: &Json) -> YamlNode {
    let value = match json {
        Json::Null => Value::Null,
        Json::String(text) => Value::Scalar { text: text.clone().into(), quoted: true },
        Json::Bool(_) | Json::Number(_) => {
            Value::Scalar { text: json.to_string().into(), quoted: false }
        }
        Json::Array(items) => Value::List(items.iter().map(from_json).collect()),
        Json::Object(pairs) => {
            let pair = |(key, value): (&String, _)| Pair {
                key: key.clone(),
                line: 1,
                node: from_json(value),
            };
            Value::Map(pairs.iter().map(pair).collect())
        }
    };
    YamlNode { line: 1, value }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_keep_their_text_and_their_place() {
        let text =
            "a: [010, 1.10, True, 8, '8', true]\nb:\nc: null\n---\n---\nkind: K\nd:\n  - e:\n";
        let documents = SourceNode::read_all("f", text).unwrap();
        let expected = json!({"a": ["010", "1.10", "True", 8, "8", true], "b": null, "c": null});
        assert_eq!(documents[0].json(), expected);
        let blanks = documents.iter().flat_map(SourceNode::blanks).map(ToString::to_string);
        assert_eq!(blanks.collect::<Vec<_>>(), ["f:2: b", "f:8: K.d[0].e"]);
    }
}
