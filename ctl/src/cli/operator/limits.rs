//! Arguments that limit an operator: to a role, to some nodes, and in time.

use std::time::Duration;

use muster_types::NodeSelector;
use muster_types::time::whole_millis;

use crate::cli::parse;

/// Roles of operators, as arguments name them.
pub(super) const ROLES: &[&str] = &["admin", "operator", "reader", "backup", "shutdown"];

/// Nodes that an operator is limited to; empty for all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Nodes(Vec<NodeSelector>);

/// Lifetime of an operator's access; `None` if it does not end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lifetime(Option<Duration>);

impl Nodes {
    pub(super) fn into_message(self) -> Vec<String> {
        self.0.into_iter().map(String::from).collect()
    }
}

impl Lifetime {
    /// In milliseconds; 0 for one that does not end.
    pub(super) fn as_millis(self) -> u64 {
        self.0.map_or(0, whole_millis)
    }
}

pub(super) fn nodes(text: &str) -> Result<Nodes, String> {
    if text == "all" {
        return Ok(Nodes(Vec::new()));
    }
    let nodes = text.split(',').map(|node| node.trim().parse::<NodeSelector>());
    nodes.collect::<Result<_, _>>().map(Nodes).map_err(|error| error.to_string())
}

pub(super) fn lifetime(text: &str) -> Result<Lifetime, String> {
    if text == "never" {
        return Ok(Lifetime(None));
    }
    parse::duration(text).map(|duration| Lifetime(Some(duration)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_and_lifetimes_are_parsed() {
        assert_eq!(nodes("all"), Ok(Nodes(Vec::new())));
        let both = nodes("cp-1, role=worker").unwrap().into_message();
        assert_eq!(both, ["cp-1", "role=worker"]);
        assert!(nodes("cp-1,").unwrap_err().contains("role=worker"));
        assert_eq!(lifetime("never"), Ok(Lifetime(None)));
        assert_eq!(lifetime("8h").unwrap().as_millis(), 8 * 3_600_000);
        assert!(lifetime("soon").is_err());
    }
}
