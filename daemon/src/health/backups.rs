//! The rules about backups of the whole cluster. Pure.

use muster_state::ClusterState;
use muster_state::feature_level::BACKUPS;

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;
use crate::backup::recipients;
use crate::config::agreed;

pub(super) fn has_key(state: &ClusterState) -> bool {
    agreed::of_state(state).is_ok_and(|config| !recipients::of_backups(state, &config).is_empty())
}

/// It is a warning only for an owner who uploads, and so believes to have a backup.
pub(super) fn missing_key(inputs: &HealthInputs) -> RuleOutcome {
    let state = inputs.state;
    if has_key(state) {
        return found(None::<Finding>);
    }
    let config = agreed::of_state(state).unwrap_or_default();
    let has_bucket = config.snapshot_store().is_some();
    let finding = Finding::from(String::from(if has_bucket {
        "the bucket gets at most snapshots of etcd, without the keys, the operators and the configuration"
    } else {
        "the cluster has no key for backups"
    }));
    if state.feature_level() < BACKUPS {
        return RuleOutcome::NotDue(finding.with_next("upgrade finish"));
    }
    let is_configured = config.backup_recipients().is_some();
    let finding = if is_configured { finding.with_next("config edit") } else { finding };
    if has_bucket { found([finding]) } else { RuleOutcome::NotDue(finding) }
}
