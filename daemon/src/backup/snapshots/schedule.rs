//! The times at which a node takes a snapshot. Pure.

use std::time::Duration;

use muster_types::UnixMillis;

/// The times of one node. Those of the control-plane nodes are spread evenly over the interval: no two members
/// read their whole database at once, and the cluster's newest snapshot is younger than that of one node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    pub(super) founded_at: UnixMillis,
    pub(super) interval: Duration,
    /// Position of this node among the control-plane nodes, from 0, and their number.
    pub(super) rank: (usize, usize),
}

impl Schedule {
    /// Returns true if one of this node's times lies between its last snapshot and now, in either direction.
    pub(super) fn is_due(&self, last: Option<UnixMillis>, now: UnixMillis) -> bool {
        self.period(now) != last.map_or(0, |last| self.period(last))
    }

    /// Counts this node's times up to `at`, in whole seconds as the names of snapshots have them. A clock that is
    /// behind the birth by less than the interval has none yet.
    fn period(&self, at: UnixMillis) -> i128 {
        let seconds = |time: UnixMillis| i128::from(time.as_millis() / 1000);
        let (interval, (rank, nodes)) = (self.interval.as_secs().max(1), self.rank);
        let advance = interval * rank as u64 / nodes.max(1) as u64;
        (seconds(at) - seconds(self.founded_at) + i128::from(advance)) / i128::from(interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(minutes: i64) -> UnixMillis {
        UnixMillis::from_millis(1_700_000_000_500 + minutes * 60_000)
    }

    fn schedule(rank: usize) -> Schedule {
        Schedule { founded_at: at(0), interval: Duration::from_hours(1), rank: (rank, 3) }
    }

    #[test]
    fn three_nodes_take_turns() {
        let (mut last, mut taken) = ([None; 3], Vec::new());
        for minute in 0..=120 {
            for (rank, last) in last.iter_mut().enumerate() {
                if schedule(rank).is_due(*last, at(minute)) {
                    // The name of the file has no milliseconds.
                    *last = Some(UnixMillis::from_millis(at(minute).as_millis() - 500));
                    taken.push((minute, rank));
                }
            }
        }
        assert_eq!(taken, [(20, 2), (40, 1), (60, 0), (80, 2), (100, 1), (120, 0)]);
    }

    #[test]
    fn a_missed_time_is_made_up_for_once_and_a_snapshot_from_the_future_holds_none_back() {
        for last in [70, 100_000] {
            assert!(schedule(0).is_due(Some(at(last)), at(610)));
        }
        assert!(!schedule(0).is_due(Some(at(610)), at(659)));
        // The clock was ahead at the birth.
        assert!(schedule(0).is_due(Some(at(-700)), at(-610)) && !schedule(0).is_due(None, at(-1)));
    }
}
