//! The rules about backups of the whole cluster. Pure.

use muster_state::feature_level::BACKUPS;
use muster_state::{AuditAction, ClusterState};

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;
use crate::backup::recipients;
use crate::config::agreed;

pub(super) fn has_key(state: &ClusterState) -> bool {
    agreed::of_state(state).is_ok_and(|config| !recipients::of_backups(state, &config).is_empty())
}

/// A missing key is a warning only for an owner who uploads, and so believes to have a backup.
pub(super) fn missing_key(inputs: &HealthInputs) -> RuleOutcome {
    let state = inputs.state;
    let config = agreed::of_state(state).unwrap_or_default();
    let has_bucket = config.snapshot_store().is_some();
    if has_key(state) {
        if has_bucket || !keeps_only_snapshots(inputs) {
            return found(None::<Finding>);
        }
        let finding = Finding::from("only snapshots of etcd have left the cluster".to_owned());
        return RuleOutcome::NotDue(finding.with_next("backup cluster.backup"));
    }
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

fn keeps_only_snapshots(inputs: &HealthInputs) -> bool {
    let has = |action: AuditAction| {
        inputs.state.audit().any(|entry| entry.action == action.as_str() && entry.is_ok())
    };
    let mut scheduled = inputs.answering().filter_map(|node| node.snapshots.as_ref());
    let has_hook = scheduled.any(|of| of.last_upload_ms.is_some());
    (has_hook || has(AuditAction::EtcdSnapshot)) && !has(AuditAction::TakeBackup)
}
