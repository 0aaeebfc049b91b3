//! A kind of document: its fields, and the nesting of their mappings and lists.

use std::sync::OnceLock;

use super::field::FieldDefinition;
use super::shape::Map;

/// A kind of document.
#[derive(Debug)]
pub struct ConfigSchema {
    name: &'static str,
    sections: &'static [&'static [&'static FieldDefinition]],
    shape: OnceLock<Map>,
}

impl ConfigSchema {
    pub(super) const fn new(
        name: &'static str,
        sections: &'static [&'static [&'static FieldDefinition]],
    ) -> Self {
        Self { name, sections, shape: OnceLock::new() }
    }

    /// Name in messages, and title of the JSON Schema.
    pub(super) fn name(&self) -> &'static str {
        self.name
    }

    /// Returns every field, in the order of the guide.
    pub fn fields(&self) -> impl Iterator<Item = &'static FieldDefinition> + use<> {
        self.sections.iter().copied().flatten().copied()
    }

    /// The whole document.
    pub(super) fn shape(&'static self) -> &'static Map {
        self.shape.get_or_init(|| Map::of(&self.fields().collect::<Vec<_>>()))
    }

    /// Returns true if a field of the document has this path, or is below it.
    pub(super) fn has(&self, path: &str) -> bool {
        self.fields_at(path).next().is_some()
    }

    /// Returns the fields that have this path, or are below it.
    pub(super) fn fields_at(&self, path: &str) -> impl Iterator<Item = &'static FieldDefinition> {
        self.fields().filter(move |entry| {
            let below = entry.path().strip_prefix(path);
            below.is_some_and(|below| below.is_empty() || below.starts_with(['.', '[']))
        })
    }
}
