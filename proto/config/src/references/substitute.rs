//! The YAML that takes the place of a reference: one value on one line, whatever its source has.
//!
//! An error completes a sentence about the source, and repeats nothing of it.

use muster_types::text::quoted;

use super::secret_field::SecretField;
use crate::problem::Problems;
use crate::tree::{self, Value, YamlNode};
use crate::write::quote;

/// The key that selects all of a document.
pub(super) const WHOLE_DOCUMENT: &str = ".";

/// A CI job gets an empty variable for a secret that it may not read.
const EMPTY: &str = "is empty";

/// Returns the content of a source as a text.
pub(super) fn of_text(content: &str, field: SecretField) -> Result<String, String> {
    // YAML does the same to a text that is written in its place.
    let text = content.replace("\r\n", "\n");
    if text.trim().is_empty() {
        return Err(EMPTY.to_owned());
    }
    // `echo` and editors end a password with a line end.
    let line = text.trim_end_matches(['\r', '\n']);
    let is_whole = field == SecretField::Contents || line.contains('\n');
    Ok(quote(if is_whole { &text } else { line }))
}

/// Returns the value with this key in a source that is a YAML document.
pub(super) fn of_yaml(content: &str, key: &str, field: SecretField) -> Result<String, String> {
    let mut problems = Problems::default();
    let root = tree::load(content, &mut problems);
    let blanks = std::mem::take(&mut problems.blanks);
    let root = problems.finish(root).map_err(|error| {
        let line = error.problems.first().map_or(1, |problem| problem.line);
        let cause = tree::invisible_cause(content, 1);
        format!(
            "has a mistake of YAML at its line {line}{cause}; indent with spaces, and quote special characters"
        )
    })?;
    if matches!(root.value, Value::Null) {
        return Err(EMPTY.to_owned());
    }
    if root.at("sops.mac").is_some() {
        return Err("is still encrypted; run the command with `sops exec-file`".to_owned());
    }
    let is_whole = key == WHOLE_DOCUMENT;
    if !is_whole && !root.is_map() {
        return Err("is no mapping of YAML or JSON, with lines such as `KEY: VALUE`".to_owned());
    }
    let node = if is_whole { Some(&root) } else { select(&root, key) };
    let node = node.ok_or_else(|| format!("has no value for the key {}", quoted(key)))?;
    let is_selected = |path: &str| {
        is_whole || path.strip_prefix(key).is_some_and(|rest| rest.starts_with(['.', '[']))
    };
    if let Some((line, _)) = blanks.iter().find(|(_, path)| is_selected(path)) {
        return Err(format!("has a key without a value at its line {line}"));
    }
    match (field, &node.value) {
        (SecretField::ChartValue, _) | (SecretField::ChartMapping, Value::Map(_)) => Ok(flow(node)),
        (SecretField::ChartMapping, _) => Err("has no mapping for this field".to_owned()),
        (_, Value::Scalar { text, .. }) => Ok(quote(text)),
        _ => Err("has a list or a mapping, and this field takes a text".to_owned()),
    }
}

/// Returns a value that the field accepts.
pub(super) fn placeholder(field: SecretField, is_yaml: bool) -> String {
    let pem = |label| format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
    match field {
        // Another file may add keys to it.
        SecretField::ChartMapping | SecretField::ChartValue if is_yaml => "{}".to_owned(),
        SecretField::Pem => quote(&["CERTIFICATE", "PRIVATE KEY"].map(pem).concat()),
        // A comment in TOML and in YAML.
        SecretField::Contents => quote("#\n"),
        // `a:b` in base64, as `auth.auth` needs it.
        _ => quote("YTpi"),
    }
}

/// Returns the value at a dotted path, unless it is null. A key may have dots itself, as `tls.key` does.
fn select<'a>(node: &'a YamlNode, path: &str) -> Option<&'a YamlNode> {
    node.get(path).or_else(|| {
        let mut pairs = node.pairs().iter();
        pairs.find_map(|pair| {
            select(&pair.node, path.strip_prefix(pair.key.as_str())?.strip_prefix('.')?)
        })
    })
}

/// Writes a value in flow style. A word without quotes stays so, because it may be a number or a boolean.
fn flow(node: &YamlNode) -> String {
    let is_word = |text: &str| {
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._+-".contains(&byte))
            && text.bytes().any(|byte| byte.is_ascii_alphanumeric())
    };
    match &node.value {
        Value::Null | Value::Leaf(_) => "null".to_owned(),
        Value::Scalar { text, quoted: false } if is_word(text) => text.to_string(),
        Value::Scalar { text, .. } => quote(text),
        Value::List(items) => {
            format!("[{}]", items.iter().map(flow).collect::<Vec<_>>().join(", "))
        }
        Value::Map(pairs) => {
            let pairs =
                pairs.iter().map(|pair| format!("{}: {}", quote(&pair.key), flow(&pair.node)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
    }
}
