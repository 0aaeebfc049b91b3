//! The first release's audit log: one list, with other names for some actions. Pure.

use muster_state::{AuditAction, AuditEntry};
use muster_types::LogIndex;
use serde::Serialize;

/// Entries that the first release kept.
const CAPACITY: usize = 2000;

/// The action of a changed peer URL, which only the first release recorded.
pub(crate) const ETCD_MOVED: &str = "etcd-moved";

/// Splits an action that a node recorded for an operator into its present name and the operator's name.
pub(crate) fn operator_action(text: &str) -> Option<(AuditAction, &str)> {
    let (action, operator) = text.split_once(", for operator ")?;
    let action = match action {
        "etcd snapshot" => AuditAction::EtcdSnapshot,
        "disarm etcd alarm" => AuditAction::EtcdDisarmAlarm,
        "defragment etcd" => AuditAction::EtcdDefragment,
        "move etcd's leadership" => AuditAction::EtcdForfeitLeadership,
        "issue etcd client certificate" => AuditAction::EtcdClientCertificate,
        _ => return None,
    };
    Some((action, operator))
}

/// The audit log as feature level 1 encodes it.
#[derive(Default, Serialize)]
pub(crate) struct AuditParts {
    operators: Vec<AuditEntry>,
    nodes: Vec<AuditEntry>,
    rejections: Vec<AuditEntry>,
    evicted_index: LogIndex,
}

impl AuditParts {
    /// Gives each entry the words and the part that its converted command gives it.
    pub(crate) fn of(entries: Vec<AuditEntry>) -> Self {
        let mut parts = Self::default();
        if entries.len() >= CAPACITY {
            // A replica that replays the log may still have older entries. That is no other history.
            parts.evicted_index = LogIndex(entries[0].index.0.saturating_sub(1));
        }
        for mut entry in entries {
            if let Some((action, operator)) = operator_action(&entry.action) {
                (entry.actor, entry.action) = (operator.to_owned(), action.to_string());
            } else if entry.action == "found" {
                entry.action = AuditAction::FoundCluster.to_string();
            } else if entry.action == ETCD_MOVED {
                entry.actor.clone_from(&entry.subject);
            }
            let part = match entry.action.as_str() {
                "refuse-stranger" | ETCD_MOVED => &mut parts.rejections,
                "admit" if !entry.is_ok() => &mut parts.rejections,
                _ if entry.actor == "cluster" || entry.actor.starts_with("node ") => {
                    &mut parts.nodes
                }
                _ => &mut parts.operators,
            };
            part.push(entry);
        }
        parts
    }
}
