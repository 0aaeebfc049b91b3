//! Writes trees as YAML, in block style. Only trees as the reader returns them, before the check.

use std::fmt::Write as _;

use super::tree::{Pair, Value, YamlNode};

/// Spaces of each level.
const INDENT: usize = 2;

/// Returns the lines of a whole document.
pub(super) fn document(root: &YamlNode) -> String {
    match &root.value {
        Value::Null => String::new(),
        _ => block(root, 0),
    }
}

/// Returns the lines of one entry of a mapping.
pub(super) fn entry(pair: &Pair, indent: usize) -> String {
    format!("{:indent$}{}:{}", "", key(&pair.key), value(&pair.node, indent))
}

/// Returns the rest of the line after a key, and the lines below it.
fn value(node: &YamlNode, indent: usize) -> String {
    match &node.value {
        Value::Map(pairs) if !pairs.is_empty() => format!("\n{}", block(node, indent + INDENT)),
        Value::List(items) if !items.is_empty() => format!("\n{}", block(node, indent + INDENT)),
        _ => format!(" {}", inline(node, indent)),
    }
}

/// Returns the lines of a mapping, of a list or of a single value.
pub(super) fn block(node: &YamlNode, indent: usize) -> String {
    match &node.value {
        Value::Map(pairs) if !pairs.is_empty() => {
            pairs.iter().map(|pair| entry(pair, indent)).collect()
        }
        Value::List(items) if !items.is_empty() => {
            let item = |item: &YamlNode| {
                let lines = block(item, indent + INDENT);
                format!("{:indent$}- {}", "", lines.trim_start_matches(' '))
            };
            items.iter().map(item).collect()
        }
        _ => inline(node, indent),
    }
}

/// Returns a value without nesting, with its line end.
fn inline(node: &YamlNode, indent: usize) -> String {
    match &node.value {
        Value::Scalar { text, quoted: false } if !text.contains('\n') => format!("{}\n", **text),
        Value::Scalar { text, .. } => literal(text, indent).unwrap_or_else(|| quote(text) + "\n"),
        Value::Map(_) => "{}\n".to_owned(),
        Value::List(_) => "[]\n".to_owned(),
        Value::Null | Value::Leaf(_) => "null\n".to_owned(),
    }
}

/// Returns a text of several lines as a literal block scalar (`|`). `None` if it must be quoted.
fn literal(text: &str, indent: usize) -> Option<String> {
    let body = text.strip_suffix('\n').unwrap_or(text);
    let is_plain = |c: char| c == '\n' || c == '\t' || !needs_escape(c);
    let starts_well = body.starts_with(|c: char| !c.is_whitespace());
    if !body.contains('\n') || !starts_well || body.ends_with('\n') || !text.chars().all(is_plain) {
        return None;
    }
    let style = if text.ends_with('\n') { "|" } else { "|-" };
    let indent = indent + INDENT;
    let line = |line: &str| {
        if line.is_empty() { "\n".to_owned() } else { format!("{:indent$}{line}\n", "") }
    };
    Some(format!("{style}\n{}", body.split('\n').map(line).collect::<String>()))
}

fn key(key: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._/-".contains(&byte);
    // Helm reads YAML 1.1.
    let words = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"];
    let is_word = words.iter().any(|word| key.eq_ignore_ascii_case(word));
    let starts_well = key.starts_with(|c: char| c.is_ascii_alphanumeric());
    if starts_well && key.bytes().all(is_plain) && !is_word { key.to_owned() } else { quote(key) }
}

/// Quotes a text, on one line. Every JSON string is one of YAML, once these characters are escaped too.
pub(super) fn quote(text: &str) -> String {
    let mut quoted = String::new();
    for c in serde_json::Value::from(text).to_string().chars() {
        if needs_escape(c) {
            write!(quoted, "\\u{:04x}", u32::from(c)).expect("a String takes any text");
        } else {
            quoted.push(c);
        }
    }
    quoted
}

/// Returns true for a character that a YAML parser may refuse, or take for the end of a line.
fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}
