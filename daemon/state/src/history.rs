//! Marks by which a state shows that it does not descend from another one. They outlast the Raft log, so they
//! also apply to a snapshot. Histories differ only if disks were restored or have lost writes.

use muster_messages::node::HistoryMark;
use muster_types::{FeatureLevel, LogIndex, NodeId, UnixMillis};

use super::{ClusterState, Era};

/// The level from which every node records the evictions of the audit log.
const RECORDS_EVICTIONS: FeatureLevel = FeatureLevel(2);

impl ClusterState {
    /// Describes the history of this replica, which is that of `node`. Only the log has the time of the last command.
    pub fn history_mark(&self, node: &NodeId) -> HistoryMark {
        let audited = self.audit().rfind(|entry| entry.is_ok());
        let audited = audited.filter(|_| self.feature_level() >= RECORDS_EVICTIONS);
        HistoryMark {
            index: self.applied_index.unwrap_or_default().0,
            time_ms: 0,
            audit_index: audited.map_or(0, |entry| entry.index.0),
            audit_time_ms: audited.map_or(0, |entry| entry.time.as_millis()),
            checkpoint_index: self.checkpoints.reported_index(node).0,
            era_index: self.era().map_or(0, |era| era.index.0),
            era_time_ms: self.era().map_or(0, |era| era.time.as_millis()),
        }
    }

    /// Returns the index of a command that `node` has applied and that this state must have, but lacks.
    /// `None` also if this state is behind the mark, or has no evidence any more.
    pub fn find_missing(&self, node: &NodeId, mark: &HistoryMark) -> Option<LogIndex> {
        let time = UnixMillis::from_millis(mark.era_time_ms);
        let era = Era { index: LogIndex(mark.era_index), time };
        if mark.era_index != 0 && self.excludes_era(era, LogIndex(mark.index)) {
            return Some(LogIndex(mark.index));
        }
        if self.applied_index? < LogIndex(mark.index) {
            return None;
        }
        let audited = LogIndex(mark.audit_index);
        let is_kept = self
            .audit()
            .any(|entry| entry.index == audited && entry.time.as_millis() == mark.audit_time_ms);
        if audited > self.evicted_audit_index() && !is_kept {
            return Some(audited);
        }
        // Only the node itself advances this one, however much the others write.
        // A demotion deletes it, so it counts only where there are no eras.
        let checkpoint = LogIndex(mark.checkpoint_index);
        let went_back = self.checkpoints.reported_index(node) < checkpoint;
        (went_back && mark.era_index == 0 && self.require_control_plane(node).is_ok())
            .then_some(checkpoint)
    }
}
