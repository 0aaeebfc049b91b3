//! Entries of the audit log for the file of a node. A worker gets only those about itself: a join token must not
//! be enough to read the log.

use muster_types::{LogIndex, Timeline, UnixMillis};
use serde::{Deserialize, Serialize};

use super::{AuditAction, AuditEntry};
use crate::{ClusterState, Member};

/// Entries that a worker gets at a time.
const MAX_ENTRIES: usize = 512;

/// A part of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditExport {
    /// Oldest first.
    pub entries: Vec<AuditEntry>,
    /// The log index up to which the log was read.
    pub index: LogIndex,
    /// See [`ClusterState::evicted_audit_index`].
    pub evicted_index: LogIndex,
    #[serde(rename = "time_ms")]
    pub time: UnixMillis,
    /// The timeline of the log; `None` from a version before 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline: Option<Timeline>,
    /// The index of the recovery that has begun that timeline, while the log has its entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_index: Option<LogIndex>,
}

impl ClusterState {
    /// Returns all entries after a log index.
    pub fn export_audit(&self, after: LogIndex) -> AuditExport {
        self.export(self.audit_after(after), self.index())
    }

    /// Returns the next entries about a node.
    pub fn export_audit_about(&self, member: &Member, after: LogIndex) -> AuditExport {
        // An earlier node may have had its name.
        let (node, after) =
            (&member.name, after.max(LogIndex(member.admitted_index.0.saturating_sub(1))));
        let (named, in_rollout) = (format!("node {node}"), format!("node {node} in "));
        let ends = [format!(" of {node}"), format!(" about {node}")];
        let mut entries = self.audit_after(after);
        entries.retain(|AuditEntry { actor, subject, .. }| {
            *actor == named
                || *subject == named
                || subject.starts_with(&in_rollout)
                || ends.iter().any(|end| subject.ends_with(end))
        });
        entries.truncate(MAX_ENTRIES);
        let index = entries.get(MAX_ENTRIES - 1).map_or(self.index(), |last| last.index);
        self.export(entries, index)
    }

    fn export(&self, entries: Vec<&AuditEntry>, index: LogIndex) -> AuditExport {
        let entries = entries.into_iter().cloned().collect();
        let recover = AuditAction::Recover.to_string();
        let recovery = self.audit().rfind(|entry| entry.action == recover && entry.is_ok());
        AuditExport {
            entries,
            index,
            evicted_index: self.evicted_audit_index(),
            time: self.now(),
            timeline: Some(self.timeline()),
            recovered_index: recovery.map(|entry| entry.index),
        }
    }
}
