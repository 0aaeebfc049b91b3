//! The record of how far each node's log has reached. A disk that has less has gone back. The leader also writes it after
//! writes to etcd, so two histories of etcd make two histories of this log. See docs/design/20-history.md.

use std::collections::{BTreeMap, VecDeque};

use muster_types::{LogIndex, NodeId, Timeline, UnixMillis};
use serde::{Deserialize, Serialize};

use super::{ApplyContext, ClusterState, CommandOutcome};

/// Eras that the state keeps. A node that has missed more is compared by its audit log.
const MAX_ERAS: usize = 256;

/// The leader's record of its followers and of etcd.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordProgress {
    /// The last committed entry that each node has stored.
    pub stored: BTreeMap<NodeId, LogIndex>,
    pub etcd_revision: i64,
    pub begins_era: bool,
}

/// A part of the log with one leader and the same followers. So every fork begins one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Era {
    pub index: LogIndex,
    /// Tells it from the era that another history has at this index.
    #[serde(rename = "time_ms")]
    pub time: UnixMillis,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    stored: BTreeMap<NodeId, LogIndex>,
    etcd_revision: i64,
    /// Index of the last record with another revision or a new era.
    changed_index: LogIndex,
    eras: VecDeque<Era>,
    /// The timeline of the last recovery that the cluster has made by itself.
    pub(super) repaired: Timeline,
    /// The timeline of the last operator's recovery before that one.
    #[serde(skip_serializing_if = "crate::codec::is_default")]
    pub(super) chosen: Timeline,
    /// The numbers below the timeline that no recovery of this history has had.
    #[serde(skip_serializing_if = "crate::codec::is_default")]
    pub(super) skipped_timelines: u64,
}

impl Progress {
    /// A promoted node begins with an empty log.
    pub(super) fn forget(&mut self, node: &NodeId) {
        self.stored.remove(node);
    }
}

impl ClusterState {
    /// The last entry that each node is known to have stored. A demoted node keeps its value: its image may return.
    pub fn stored_indices(&self) -> &BTreeMap<NodeId, LogIndex> {
        &self.progress.stored
    }

    /// Returns true if an operator has begun this timeline, and so has given up the nodes that it lacks.
    pub fn was_recovered_by_operator(&self) -> bool {
        self.timeline() > self.progress.repaired
    }

    /// The timeline of an operator's last recovery; 0 for none.
    pub fn chosen_timeline(&self) -> Timeline {
        if self.was_recovered_by_operator() { self.timeline() } else { self.progress.chosen }
    }

    /// The era of the last command; `None` below feature level 7.
    pub fn era(&self) -> Option<Era> {
        self.progress.eras.back().copied()
    }

    /// Returns true if this history cannot have the command at `index` of `era`. It may have others instead.
    pub fn excludes_era(&self, era: Era, index: LogIndex) -> bool {
        let own = self.progress.eras.iter().rfind(|own| own.index <= index);
        own.is_some_and(|own| *own != era && (own.index >= era.index || self.index() >= index))
    }

    /// Returns true if the record would tell of a change, or of a node that has stored the last one.
    pub fn would_record(&self, record: &RecordProgress) -> bool {
        let action = self.audit().rfind(|entry| entry.is_ok()).map_or_default(|entry| entry.index);
        let changed = self.progress.changed_index.max(action);
        let is_news = |(node, stored): (&NodeId, &LogIndex)| {
            *stored >= changed
                && self.require_control_plane(node).is_ok()
                && self.progress.stored.get(node).is_none_or(|known| *known < changed)
        };
        record.begins_era
            || record.etcd_revision != self.progress.etcd_revision
            || record.stored.iter().any(is_news)
    }

    /// The revision of etcd in the last record.
    pub fn recorded_revision(&self) -> i64 {
        self.progress.etcd_revision
    }

    pub(super) fn record_progress(
        &mut self,
        at: ApplyContext,
        record: &RecordProgress,
    ) -> CommandOutcome {
        let (control_plane, progress) = (self.control_plane_ids(), &mut self.progress);
        progress.stored.retain(|node, _| self.members.get(node).is_some());
        for (node, stored) in record.stored.iter().filter(|(node, _)| control_plane.contains(node))
        {
            let known = progress.stored.entry(*node).or_default();
            *known = (*stored).max(*known);
        }
        if record.begins_era || record.etcd_revision != progress.etcd_revision {
            (progress.etcd_revision, progress.changed_index) = (record.etcd_revision, at.index);
        }
        if record.begins_era {
            progress.eras.push_back(Era { index: at.index, time: at.now });
        }
        if progress.eras.len() > MAX_ERAS {
            progress.eras.pop_front();
        }
        CommandOutcome::Done
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::fixtures::id;

    pub(crate) fn sample() -> RecordProgress {
        let stored = BTreeMap::from([(id(1), LogIndex(7))]);
        RecordProgress { stored, etcd_revision: 12, begins_era: true }
    }

    fn era(index: u64, time: i64) -> Era {
        Era { index: LogIndex(index), time: UnixMillis::from_millis(time) }
    }

    fn history(eras: &[Era], index: u64) -> ClusterState {
        let progress = Progress { eras: eras.iter().copied().collect(), ..Progress::default() };
        ClusterState { applied_index: Some(LogIndex(index)), progress, ..ClusterState::default() }
    }

    #[test]
    fn an_era_is_excluded_only_by_another_history() {
        let (first, second, forked) = (era(5, 1), era(40, 2), era(30, 3));
        let newer = history(&[first, second], 90);
        assert!(!newer.excludes_era(first, LogIndex(39)), "an image of this history");
        assert!(newer.excludes_era(forked, LogIndex(35)), "that image has gone on");
        assert!(newer.excludes_era(era(40, 3), LogIndex(41)), "it has gone on at the same index");
        assert!(history(&[first, forked], 31).excludes_era(first, LogIndex(39)));
        assert!(history(&[first, forked], 95).excludes_era(second, LogIndex(90)));
        assert!(!history(&[first], 20).excludes_era(second, LogIndex(90)), "it may only lag");
        assert!(!history(&[second], 90).excludes_era(first, LogIndex(9)), "it is forgotten");
    }
}
