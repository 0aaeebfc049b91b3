//! The taints and annotations of a Node, as the configuration has them.

use std::fmt;

use muster_types::text::quoted;

use super::kind::Kind;
use super::limits::MAX_ANNOTATION;
use super::value;

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// A taint without its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeTaint {
    /// It may be empty.
    pub value: String,
    pub effect: &'static str,
}

impl fmt::Display for NodeTaint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.value.is_empty() { "" } else { ":" };
        write!(f, "{}{separator}{}", self.value, self.effect)
    }
}

const KEY_PATTERN: &str = "^[A-Za-z0-9._/-]+$";

pub(super) static KEY: Kind<String> = Kind::text(["key", "keys"], KEY_PATTERN, key);

pub(super) static TAINT_KEY: Kind<String> = Kind::text(["key", "keys"], KEY_PATTERN, |text| {
    if text.starts_with("node.kubernetes.io/") {
        return Err(format!("{} is set and removed by Kubernetes itself", quoted(text)));
    }
    key(text)
});

pub(super) static TAINT: Kind<NodeTaint> =
    Kind::text(["`[VALUE:]EFFECT`", "`[VALUE:]EFFECT`"], "(NoSchedule|NoExecute)$", |text| {
        let (given, effect) = text.split_once(':').unwrap_or(("", text));
        let effect = EFFECTS.into_iter().find(|known| *known == effect).ok_or_else(|| {
            format!(
                "{} is not EFFECT or VALUE:EFFECT, with one of {}",
                quoted(text),
                EFFECTS.join(", ")
            )
        })?;
        Ok(NodeTaint { value: value::label_value(given)?, effect })
    });

pub(super) static ANNOTATION: Kind<String> = Kind::scalar(["value", "values"], |text| {
    if text.len() > MAX_ANNOTATION {
        return Err(format!("has over {MAX_ANNOTATION} bytes"));
    }
    Ok(text.to_owned())
});

/// Returns true if Kubernetes accepts the key of a label that the configuration has accepted. Its prefix must be a
/// subdomain of RFC 1123 in lower case.
pub fn is_kubernetes_label(key: &str) -> bool {
    key.split_once('/').is_none_or(|(prefix, _)| {
        !prefix.ends_with('.') && !prefix.contains(|c: char| c == '_' || c.is_ascii_uppercase())
    })
}

fn key(text: &str) -> Result<String, String> {
    if text.starts_with("muster.internal/") {
        return Err(format!("{} has Muster's own prefix; use another", quoted(text)));
    }
    value::label_key(text).ok().filter(|key| is_kubernetes_label(key)).ok_or_else(|| {
        format!(
            "{} is not a key such as gpu or example.com/rack, with a prefix in lower case",
            quoted(text)
        )
    })
}
