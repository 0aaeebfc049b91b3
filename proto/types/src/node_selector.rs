//! Selection of nodes by name or by role.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::text::quoted;
use super::{NodeName, Role};

/// The text before a role.
const ROLE_PREFIX: &str = "role=";

/// Selects one node by its name, or all nodes of a role. Its text is `NAME` or `role=ROLE`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum NodeSelector {
    Name(NodeName),
    Role(Role),
}

/// Error of parsing a [`NodeSelector`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{quoted} selects no node: give a node name, role=control-plane or role=worker")]
pub struct NodeSelectorError {
    quoted: String,
}

impl NodeSelector {
    /// Returns true if a node of this name and role is selected.
    pub fn selects(&self, name: &NodeName, role: Role) -> bool {
        match self {
            Self::Name(selected) => selected == name,
            Self::Role(selected) => *selected == role,
        }
    }
}

impl FromStr for NodeSelector {
    type Err = NodeSelectorError;

    fn from_str(text: &str) -> Result<Self, NodeSelectorError> {
        let parsed = match text.strip_prefix(ROLE_PREFIX) {
            Some(role) => role.parse().ok().map(Self::Role),
            None => text.parse().ok().map(Self::Name),
        };
        parsed.ok_or_else(|| NodeSelectorError { quoted: quoted(text) })
    }
}

impl TryFrom<String> for NodeSelector {
    type Error = NodeSelectorError;

    fn try_from(text: String) -> Result<Self, NodeSelectorError> {
        text.parse()
    }
}

impl From<NodeSelector> for String {
    fn from(selector: NodeSelector) -> Self {
        selector.to_string()
    }
}

impl fmt::Display for NodeSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => name.fmt(f),
            Self::Role(role) => write!(f, "{ROLE_PREFIX}{role}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_reads_back_and_selects_by_name_or_role() {
        let name: NodeName = "cp-1".parse().unwrap();
        for (text, selected) in
            [("cp-1", true), ("cp-2", false), ("role=control-plane", true), ("role=worker", false)]
        {
            let selector: NodeSelector = text.parse().unwrap();
            assert_eq!(selector.to_string(), text);
            assert_eq!(selector.selects(&name, Role::ControlPlane), selected, "{text}");
        }
        for wrong in ["", "role=", "role=admin", "Role=worker", "cp-*"] {
            assert!(wrong.parse::<NodeSelector>().is_err(), "{wrong}");
        }
    }
}
