//! Compares a tree with the fields of its schema, reports every difference, and parses the values.
//!
//! Rules that concern several fields are in `rules`.

use std::collections::BTreeSet;

use super::age_keys::abbreviated;
use super::field::{Content, FieldDefinition, Patchability};
use super::fields::{CLUSTER_CONFIG, NODE_FILE};
use super::kind::{AnyKind, Form};
use super::lists::{DIRECTIVE, Directive};
use super::object;
use super::problem::Problems;
use super::schema::ConfigSchema;
use super::shape::{Map, Shape};
use super::tree::child_path;
use super::tree::{MAX_SHOWN_KEY, Pair, Value, YamlNode};
use super::value::nearest;
use muster_types::number::parse_digits;
use muster_types::text::{quoted, sanitize_within};

/// Checks a token's form. The error text it returns must not contain the secret.
pub(super) type CheckToken<'a> = &'a dyn Fn(&str) -> Result<(), String>;

/// Reports every field of `root` that the schema does not have, and every invalid value. Replaces
/// each valid scalar by its parsed value.
pub(super) fn document(
    root: &mut YamlNode,
    schema: &'static ConfigSchema,
    check_token: CheckToken<'_>,
    problems: &mut Problems,
) {
    let mut checker = Checker { schema, check_token, problems };
    match &mut root.value {
        Value::Map(pairs) => checker.map(pairs, schema.shape(), ""),
        Value::Null => {}
        Value::Scalar { .. } | Value::Leaf(_) | Value::List(_) => {
            let message = format!("is not {}", describe_map(schema.shape()));
            checker.problems.add(root.line, "", message);
        }
    }
}

struct Checker<'a> {
    schema: &'static ConfigSchema,
    check_token: CheckToken<'a>,
    problems: &'a mut Problems,
}

impl Checker<'_> {
    fn map<'p>(&mut self, pairs: impl IntoIterator<Item = &'p mut Pair>, map: &Map, path: &str) {
        for pair in pairs {
            let shown = sanitize_within(&pair.key, MAX_SHOWN_KEY);
            let here = child_path(path, &shown);
            if let Some(shape) = map.get(&pair.key) {
                self.node(&mut pair.node, shape, &here);
            } else {
                let hint = self.suggestion(&pair.key, map, path);
                self.problems.add(pair.line, &here, format!("unknown field{hint}"));
            }
        }
    }

    fn node(&mut self, node: &mut YamlNode, shape: &Shape, path: &str) {
        match (shape, &mut node.value) {
            // Null means an absent field; in a patch it removes the field.
            (_, Value::Null) => {}
            (Shape::Map(map) | Shape::PatchMapping { map, .. }, Value::Map(pairs)) => {
                self.map(pairs, map, path);
            }
            (Shape::MappingList { entry, max, of }, Value::List(items)) => {
                self.length(node.line, items, *max, path);
                self.items(items, path, |checker, item, path| {
                    checker.directive(item, entry, path);
                    let Value::Map(pairs) = &mut item.value else {
                        return checker.wrong_type(item, &describe_map(of), path);
                    };
                    checker.map(pairs.iter_mut().filter(|pair| pair.key != DIRECTIVE), of, path);
                });
            }
            (Shape::Value(entry), _) => self.value(node, entry, path),
            (Shape::Map(map) | Shape::PatchMapping { map, .. }, _) => {
                self.wrong_type(node, &describe_map(map), path);
            }
            (Shape::MappingList { .. }, _) => self.wrong_type(node, "a list", path),
        }
    }

    /// Checks the `$patch` of an item, if it has one.
    fn directive(&mut self, item: &YamlNode, list: &FieldDefinition, path: &str) {
        let Some(written) = item.written_at(DIRECTIVE) else { return };
        self.problems.needs_merging = true;
        let keys = list.identity_keys();
        let has_identity = keys.iter().any(|key| item.get(key).is_some());
        let message = match Directive::of(item) {
            _ if keys.is_empty() => "has no use here: this list is always replaced".to_owned(),
            None => "must be `delete` or `replace`".to_owned(),
            Some(Directive::Replace) if item.pairs().len() == 1 => return,
            Some(_) if has_identity => return,
            Some(Directive::Delete) => format!("needs the `{}` of the item to delete", keys[0]),
            Some(Directive::Replace) => format!(
                "needs the `{}` of the item to replace; to replace the list, make it an item of its own",
                keys[0]
            ),
        };
        self.problems.add(written.line, &child_path(path, DIRECTIVE), message);
    }

    fn value(&mut self, node: &mut YamlNode, entry: &FieldDefinition, path: &str) {
        match (entry.content(), &mut node.value) {
            (Content::One(kind), _) => self.scalar(node, kind, path),
            (Content::Many { of, or_one: true, .. }, Value::Scalar { .. }) => {
                self.scalar(node, of, path);
            }
            (Content::Many { of, max, is_set, if_empty, .. }, Value::List(items)) => {
                self.length(node.line, items, max, path);
                if let Some(message) = if_empty.filter(|_| items.is_empty()) {
                    self.problems.add(node.line, path, message);
                }
                let mut seen = BTreeSet::new();
                self.items(items, path, |checker, item, path| {
                    let text = match &item.value {
                        Value::Scalar { text, .. } if is_set => text.to_string(),
                        _ => String::new(),
                    };
                    checker.scalar(item, of, path);
                    if is_set && matches!(item.value, Value::Leaf(_)) && seen.contains(&text) {
                        let shown = abbreviated(&text);
                        checker.problems.add(item.line, path, format!("lists {shown} twice"));
                    }
                    seen.insert(text);
                });
            }
            (Content::Table { key, value, max }, Value::Map(pairs)) => {
                self.size(node.line, pairs, max, path);
                self.table(pairs, key, path, |checker, node, path| {
                    checker.scalar(node, value, path);
                });
            }
            (Content::Sections { key, field, max }, Value::Map(pairs)) => {
                self.size(node.line, pairs, max, path);
                self.table(pairs, key, path, |checker, node, path| {
                    checker.section(node, field, path);
                });
            }
            (Content::Records { key, fields, max }, Value::Map(pairs)) => {
                self.size(node.line, pairs, max, path);
                let shape = Shape::Map(Map::of_record(fields));
                self.table(pairs, key, path, |checker, node, path| {
                    checker.node(node, &shape, path);
                });
            }
            (Content::Object(check), Value::Map(_)) => {
                if let Err(message) = check(&object::to_json(node)) {
                    self.problems.add(node.line, path, message);
                }
            }
            (
                Content::Table { .. }
                | Content::Sections { .. }
                | Content::Records { .. }
                | Content::Object(_),
                _,
            ) => {
                self.wrong_type(node, "a mapping", path);
            }
            (Content::Many { or_one, .. }, _) => {
                let wanted = if or_one { "text or a list" } else { "a list" };
                self.wrong_type(node, wanted, path);
            }
            (Content::MappingList { .. } | Content::PatchMapping, _) => {
                unreachable!("the shape of {path} is not a value")
            }
        }
    }

    /// Checks a mapping that has only this field.
    fn section(&mut self, node: &mut YamlNode, field: &FieldDefinition, path: &str) {
        let Value::Map(pairs) = &mut node.value else {
            self.wrong_type(node, &format!("a mapping with {}", field.path()), path);
            return;
        };
        for pair in pairs {
            let here = child_path(path, &truncated(&pair.key));
            if pair.key != field.path() {
                let message = format!("unknown field; known fields: {}", field.path());
                self.problems.add(pair.line, &here, message);
            } else if !matches!(pair.node.value, Value::Null) {
                self.value(&mut pair.node, field, &here);
            }
        }
    }

    fn table(
        &mut self,
        pairs: &mut [Pair],
        key: &dyn AnyKind,
        path: &str,
        mut check: impl FnMut(&mut Self, &mut YamlNode, &str),
    ) {
        let mut seen = BTreeSet::new();
        for pair in pairs {
            let here = child_path(path, &pair.key);
            match key.parse(&pair.key).map(|key| key.get::<String>().cloned().unwrap_or_default()) {
                Err(message) => self.problems.add(pair.line, path, message),
                Ok(key) => pair.key = key,
            }
            if !seen.insert(pair.key.clone()) {
                self.problems.add(pair.line, &here, "is set twice");
            }
            if !matches!(pair.node.value, Value::Null) {
                check(self, &mut pair.node, &here);
            }
        }
    }

    fn size(&mut self, line: usize, pairs: &[Pair], max: usize, path: &str) {
        if pairs.len() > max {
            let message = format!("has {} keys, at most {max} are allowed", pairs.len());
            self.problems.add(line, path, message);
        }
    }

    fn length(&mut self, line: usize, items: &[YamlNode], max: usize, path: &str) {
        if items.len() > max {
            let message = format!("has {} items, at most {max} are allowed", items.len());
            self.problems.add(line, path, message);
        }
    }

    fn items(
        &mut self,
        items: &mut [YamlNode],
        path: &str,
        mut check: impl FnMut(&mut Self, &mut YamlNode, &str),
    ) {
        for (index, item) in items.iter_mut().enumerate() {
            let path = format!("{path}[{index}]");
            if matches!(item.value, Value::Null) {
                self.problems.add(item.line, &path, "is empty");
            } else {
                check(self, item, &path);
            }
        }
    }

    fn wrong_type(&mut self, node: &YamlNode, wanted: &str, path: &str) {
        let message = format!("must be {wanted}, not {}", describe_value(&node.value));
        self.problems.add(node.line, path, message);
    }

    /// Parses a scalar and puts the parsed value in its place.
    fn scalar(&mut self, node: &mut YamlNode, kind: &dyn AnyKind, path: &str) {
        let Value::Scalar { text, quoted } = &node.value else {
            self.wrong_type(node, &describe_form(kind.form()), path);
            return;
        };
        let secret = |text: &str| match kind.form() {
            Form::Secret { is_token: true } => (self.check_token)(text),
            Form::Secret { is_token: false }
            | Form::Text { .. }
            | Form::Word(_)
            | Form::Integer { .. }
            | Form::Boolean
            | Form::Scalar => Ok(()),
        };
        let is_quoted_number = *quoted && matches!(kind.form(), Form::Integer { .. });
        let is_quoted_number = is_quoted_number && parse_digits::<u64>(text).is_some();
        self.problems.has_newer_syntax |= is_quoted_number;
        let parsed = check_form(text, *quoted && !is_quoted_number, kind.form())
            .and_then(|()| secret(text))
            .and_then(|()| kind.parse(text));
        match parsed {
            Ok(mut leaf) => {
                leaf.quoted = *quoted;
                node.value = Value::Leaf(leaf);
            }
            Err(message) => self.problems.add(node.line, path, message),
        }
    }
}

/// Checks that YAML's type of the scalar is that of the form, and the range of a number.
fn check_form(text: &str, quote: bool, form: Form) -> Result<(), String> {
    let wrong = || format!("must be {}, not {}", describe_form(form), describe_scalar(text, quote));
    match (form, scalar_type(text, quote)) {
        (Form::Text { .. } | Form::Word(_) | Form::Secret { .. }, ScalarType::Text)
        | (Form::Boolean, ScalarType::Boolean)
        | (Form::Scalar, _) => Ok(()),
        (Form::Integer { min, max, .. }, ScalarType::Number) => match parse_digits::<u64>(text) {
            Some(number) if (min..=max).contains(&number) => Ok(()),
            _ => {
                Err(format!("must be a whole number from {min} to {max}, not {}", truncated(text)))
            }
        },
        (Form::Secret { .. }, _) => Err("must be text: put it in quotes".to_owned()),
        (Form::Text { .. } | Form::Word(_), _) => Err(format!("{}: put it in quotes", wrong())),
        (Form::Integer { .. } | Form::Boolean, _) => Err(wrong()),
    }
}

/// Type of a scalar by YAML's core schema, as far as it matters here.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ScalarType {
    Text,
    Boolean,
    Number,
}

pub(super) fn scalar_type(text: &str, quoted: bool) -> ScalarType {
    if quoted {
        return ScalarType::Text;
    }
    if matches!(text, "true" | "false" | "True" | "False" | "TRUE" | "FALSE") {
        return ScalarType::Boolean;
    }
    let starts = text.trim_start_matches(['-', '+', '.']);
    let number = starts.starts_with(|c: char| c.is_ascii_digit())
        && (text.parse::<f64>().is_ok() || text.starts_with("0x") || text.starts_with("0o"));
    if number { ScalarType::Number } else { ScalarType::Text }
}

fn describe_scalar(text: &str, quote: bool) -> String {
    match scalar_type(text, quote) {
        ScalarType::Text => format!("the text {}", quoted(text)),
        ScalarType::Boolean => format!("{} (true or false)", truncated(text)),
        ScalarType::Number => format!("the number {}", truncated(text)),
    }
}

fn truncated(text: &str) -> String {
    sanitize_within(text, 40)
}

fn describe_form(form: Form) -> String {
    match form {
        Form::Text { .. } | Form::Word(_) | Form::Secret { .. } | Form::Scalar => "text".to_owned(),
        Form::Integer { min, max, .. } => format!("a whole number from {min} to {max}"),
        Form::Boolean => "true or false".to_owned(),
    }
}

fn describe_map(map: &Map) -> String {
    format!("a mapping with {}", known_names(map))
}

fn known_names(map: &Map) -> String {
    map.names().collect::<Vec<_>>().join(", ")
}

fn describe_value(value: &Value) -> &'static str {
    match value {
        Value::Null => "nothing",
        // Text from a web page has one after `-` or `:`, where it looks like a space.
        Value::Scalar { text, .. } if text.contains('\u{a0}') => {
            "text with a no-break space (U+00A0): replace it with a space"
        }
        Value::Scalar { .. } | Value::Leaf(_) => "a single value",
        Value::List(_) => "a list",
        Value::Map(_) => "a mapping",
    }
}

impl Checker<'_> {
    /// Suggestion for an unknown field: the reason if this document, or a patch, cannot have it, the
    /// nearest field of the same mapping, else a field of that name elsewhere, else the known fields.
    fn suggestion(&self, key: &str, map: &Map, path: &str) -> String {
        if key == DIRECTIVE {
            return ": only an item of a list can have it; to remove a field, write null"
                .to_owned();
        }
        if let Some(reason) = self.elsewhere(key, path).or_else(|| self.not_patchable(key, path)) {
            return format!(": {reason}");
        }
        if let Some(name) = nearest(key, map.names()) {
            return format!(", did you mean {}?", child_path(path, name));
        }
        let paths = self.schema.shape().paths("");
        let last = |path: &'_ str| path.rsplit('.').next().unwrap_or_default().to_ascii_lowercase();
        if let Some(elsewhere) = paths.iter().find(|path| last(path) == key.to_ascii_lowercase()) {
            return format!(", did you mean {elsewhere}?");
        }
        format!("; known fields: {}", known_names(map))
    }

    /// The place of a field that another kind of document has, or that the host manages.
    fn elsewhere(&self, key: &str, path: &str) -> Option<&'static str> {
        let path = child_path(in_patch(path).unwrap_or(path), key);
        let is_node_file = std::ptr::eq(self.schema, &raw const NODE_FILE);
        // Both have a section `cluster`, with other fields.
        let has_both = NODE_FILE.has(&path) && CLUSTER_CONFIG.has(&path);
        let is_agreed =
            CLUSTER_CONFIG.has(&path) && !has_both && managed_elsewhere(&path).is_none();
        let is_floating = key == "vip" && path.starts_with("machine.network.interfaces[");
        if is_node_file && (is_agreed || is_floating) {
            return Some(
                "is part of the configuration that all nodes agree on; once the cluster exists, set it \
                 with `musterctl config apply`",
            );
        }
        if !is_node_file && NODE_FILE.has(&path) && !has_both {
            return Some(
                "belongs in node.yaml: a machine needs it before it can reach the cluster",
            );
        }
        // Muster OS has these sections, so a key in them is a mistake like any other.
        managed_elsewhere(&path).filter(|_| !path.starts_with("machine."))
    }

    /// The reason against a key inside a patch (`patches[0].patch.machine`), if the schema has the field.
    fn not_patchable(&self, key: &str, path: &str) -> Option<&'static str> {
        let wanted = child_path(in_patch(path)?, key);
        self.schema.fields().find_map(|entry| {
            let below = entry.path().strip_prefix(&wanted)?;
            match entry.patchable() {
                Patchability::Never(reason) if below.is_empty() || below.starts_with('.') => {
                    Some(reason)
                }
                Patchability::Never(_)
                | Patchability::ByName(_)
                | Patchability::ByMachine(_)
                | Patchability::NotByLabel(_)
                | Patchability::Always => None,
            }
        })
    }
}

/// The path below the patch (`machine` of `patches[0].patch.machine`). None outside of patches.
fn in_patch(path: &str) -> Option<&str> {
    let (list, within) = path.split_once('.')?;
    let within = within.strip_prefix("patch").filter(|_| list.starts_with("patches["))?;
    Some(within.trim_start_matches('.'))
}

/// Returns the place where a setting is made that Muster does not make on another system than its own.
pub fn managed_elsewhere(path: &str) -> Option<&'static str> {
    let is_within = |section| {
        path.strip_prefix(section)
            .is_some_and(|below| below.is_empty() || below.starts_with(['.', '[']))
    };
    MANAGED_ELSEWHERE.iter().find(|(section, _)| is_within(*section)).map(|(_, reason)| *reason)
}

/// Fields of Talos, or of an earlier version, that Muster does not have, each with the place where the setting is made.
const MANAGED_ELSEWHERE: [(&str, &str); 6] = [
    ("machine.install", "the host's own image or installer manages this"),
    ("machine.network.interfaces", "the host manages its interfaces (systemd-networkd, ifupdown)"),
    ("machine.network.nameservers", "the host manages its resolver"),
    ("machine.time", "the host manages its clock (chrony, systemd-timesyncd)"),
    ("machine.kernel", "the host manages its kernel modules (/etc/modules-load.d)"),
    ("machine.disks", "the host manages its partitions and mounts (/etc/fstab)"),
];

#[cfg(test)]
mod tests {
    use muster_compat::{append, sample};

    use super::*;

    #[test]
    fn a_field_that_is_dropped_leaves_instructions() {
        let text = String::from_utf8(sample("config-fields.txt")).unwrap();
        let listed: Vec<_> = text.lines().skip(1).collect();
        let fields: BTreeSet<_> =
            NODE_FILE.fields().chain(CLUSTER_CONFIG.fields()).map(FieldDefinition::path).collect();
        for path in &fields {
            if !listed.contains(path) {
                append("config-fields.txt", path);
            }
        }
        for path in listed {
            assert!(
                fields.contains(path) || managed_elsewhere(path).is_some(),
                "add {path} to MANAGED_ELSEWHERE"
            );
        }
    }
}
