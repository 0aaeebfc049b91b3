//! The nesting of the document's mappings and lists, derived from the paths of the table of fields.

use super::field::{Content, FieldDefinition, Patchability};
use super::tree::child_path;

/// Shape of a value in the document.
#[derive(Debug)]
pub(super) enum Shape {
    Map(Map),
    /// A list of mappings.
    MappingList {
        entry: &'static FieldDefinition,
        max: usize,
        of: Map,
    },
    /// The document's patchable fields.
    PatchMapping {
        entry: &'static FieldDefinition,
        map: Map,
    },
    /// A scalar, or a list or table of scalars.
    Value(&'static FieldDefinition),
}

/// Known keys of a mapping, in the order of the table.
#[derive(Debug, Default)]
pub(super) struct Map(Vec<(&'static str, Shape)>);

impl Map {
    /// The nesting of a document's fields.
    pub(super) fn of(fields: &[&'static FieldDefinition]) -> Self {
        let is_patchable =
            |entry: &&&FieldDefinition| !matches!(entry.patchable(), Patchability::Never(_));
        let patchable: Vec<_> = fields.iter().filter(is_patchable).copied().collect();
        Self::with_patches(fields, &patchable)
    }

    /// The nesting of the fields below a key of [`Content::Records`].
    pub(super) fn of_record(fields: &[&'static FieldDefinition]) -> Self {
        Self::with_patches(fields, &[])
    }

    fn with_patches(
        fields: &[&'static FieldDefinition],
        patchable: &[&'static FieldDefinition],
    ) -> Self {
        let mut map = Self::default();
        for entry in fields {
            map.insert(entry.path(), entry, patchable);
        }
        map
    }

    fn insert(
        &mut self,
        path: &'static str,
        entry: &'static FieldDefinition,
        patchable: &[&'static FieldDefinition],
    ) {
        match path.split_once('.') {
            Some((name, below)) => self.below(name).insert(below, entry, patchable),
            None => self.0.push((path, Shape::of(entry, patchable))),
        }
    }

    /// The mapping at `name` (`network`), or of each item at `name` (`operators[]`).
    fn below(&mut self, name: &'static str) -> &mut Self {
        let name = name.strip_suffix("[]").unwrap_or(name);
        let at = self.0.iter().position(|(known, _)| *known == name).unwrap_or_else(|| {
            self.0.push((name, Shape::Map(Self::default())));
            self.0.len() - 1
        });
        match &mut self.0[at].1 {
            Shape::Map(map)
            | Shape::MappingList { of: map, .. }
            | Shape::PatchMapping { map, .. } => map,
            Shape::Value(entry) => panic!("{} is a value and has fields", entry.path()),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Shape> {
        self.0.iter().find_map(|(known, shape)| (*known == name).then_some(shape))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&'static str, &Shape)> {
        self.0.iter().map(|(name, shape)| (*name, shape))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().map(|(name, _)| *name)
    }

    /// Every path below this mapping, but not inside lists. A mapping follows its fields.
    pub(super) fn paths(&self, above: &str) -> Vec<String> {
        let mut found = Vec::new();
        for (name, shape) in self.iter() {
            let path = child_path(above, name);
            if let Shape::Map(map) = shape {
                found.extend(map.paths(&path));
            }
            found.push(path);
        }
        found
    }
}

impl Shape {
    fn of(entry: &'static FieldDefinition, patchable: &[&'static FieldDefinition]) -> Self {
        match entry.content() {
            Content::One(_)
            | Content::Many { .. }
            | Content::Object(_)
            | Content::Table { .. }
            | Content::Records { .. }
            | Content::Sections { .. } => Self::Value(entry),
            Content::MappingList { max } => Self::MappingList { entry, max, of: Map::default() },
            Content::PatchMapping => {
                Self::PatchMapping { entry, map: Map::with_patches(patchable, &[]) }
            }
        }
    }
}
