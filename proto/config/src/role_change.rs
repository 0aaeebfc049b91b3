//! The settings that a node gains and loses with another role.

use muster_types::{ConfigFiles, FeatureLevel, NodeName, Role};

use super::cluster_config::ClusterConfig;
use super::lists::ListRule;
use super::plan::written_values;
use super::removals::removed_values;
use super::source::from_json;

/// The settings that differ for a node in another role, by their paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RoleChange {
    pub gained: Vec<String>,
    pub changed: Vec<String>,
    pub lost: Vec<String>,
}

/// Compares the settings of a node in two roles. In redacted files, secrets count as equal.
pub fn role_change(
    files: &ConfigFiles,
    level: FeatureLevel,
    name: &NodeName,
    from: Role,
    to: Role,
) -> RoleChange {
    let config = ClusterConfig::unchecked(files).with_rule(ListRule::at(level));
    let before = config.document(name, from);
    let after = config.document(name, to);
    let new_values = written_values(&from_json(&after));
    let mut changed = written_values(&from_json(&before));
    changed.retain(|path, value| new_values.get(path).is_some_and(|new| new != value));
    RoleChange {
        gained: removed_values("", &after, &before),
        changed: changed.into_keys().collect(),
        lost: removed_values("", &before, &after),
    }
}
