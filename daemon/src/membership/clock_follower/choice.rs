//! Chooses the time that a node without a time server follows. Pure.

use std::time::Duration;

use muster_messages::hello::ClockSample;
use muster_types::UnixMillis;

/// Difference up to which either of two clocks will do.
const TOLERANCE: Duration = Duration::from_mins(1);

/// The clocks of the control plane at one moment.
#[derive(Debug)]
pub(super) struct Poll {
    /// Those that have answered, with this node's own if it is a control-plane node.
    pub(super) clocks: Vec<ClockSample>,
    pub(super) control_plane: usize,
    /// Further nodes may still be booting.
    pub(super) is_early: bool,
    /// The end of the last machine authority. No certificate is valid after it.
    pub(super) expiry: Option<UnixMillis>,
}

impl Poll {
    /// Returns the median of the best clocks: those with a time server, or else those of the newest generation. So two
    /// wrong clocks outvote neither a time server, nor an admin, nor a node that has run all along.
    pub(super) fn choose(mut self) -> Option<ClockSample> {
        let answers = self.clocks.len();
        self.clocks.retain(|clock| UnixMillis::from_millis(clock.time_ms).is_plausible());
        // Nodes that followed a clock beyond it could not even reach each other to set the time again.
        let expiry = self.expiry.map_or(i64::MAX, UnixMillis::as_millis);
        self.clocks.retain(|clock| clock.has_ntp || clock.time_ms < expiry);
        let rank =
            |clock: &ClockSample| (clock.has_ntp, if clock.has_ntp { 1 } else { clock.generation });
        let best = self.clocks.iter().map(rank).max()?;
        self.clocks.retain(|clock| rank(clock) == best);
        self.clocks.sort_unstable_by_key(|clock| clock.time_ms);
        // Of two in the middle the later one: a clock that has stood still is the common fault.
        let [earlier, later] =
            [(self.clocks.len() - 1) / 2, self.clocks.len() / 2].map(|index| self.clocks[index]);
        let is_tie = Duration::from_millis(earlier.time_ms.abs_diff(later.time_ms)) > TOLERANCE;
        let awaits_more = is_tie && self.is_early && answers < self.control_plane;
        let has_booted = best == (false, 0);
        if has_booted && (answers * 2 <= self.control_plane || awaits_more) {
            return None;
        }
        Some(later)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: i64 = 3_000_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// Each clock is its hours from today, and `ntp` or its generation. Returns the chosen hours.
    fn choose(clocks: &str, control_plane: usize, is_early: bool) -> Option<i64> {
        let clock = |text: &str| {
            let (hours, rank) = text.split_once('/').unwrap();
            let time_ms = hours.parse().map_or(0, |hours: i64| TODAY + hours * HOUR);
            ClockSample { time_ms, has_ntp: rank == "ntp", generation: rank.parse().unwrap_or(0) }
        };
        let clocks = clocks.split_whitespace().map(clock).collect();
        let expiry = Some(UnixMillis::from_millis(TODAY + 1000 * HOUR));
        Poll { clocks, control_plane, is_early, expiry }
            .choose()
            .map(|one| (one.time_ms - TODAY) / HOUR)
    }

    #[test]
    fn the_median_of_the_best_clocks_counts() {
        for (case, clocks, control_plane, chosen) in [
            ("a single node", "5/0", 1, Some(5)),
            ("all have booted", "8/0 0/0 -2/0", 3, Some(0)),
            ("a minority has booted", "8/0", 3, None),
            ("nobody answers a worker", "", 3, None),
            ("one has a time server", "8/1 8/9 0/ntp", 3, Some(0)),
            ("one time server is wrong", "8/ntp 0/ntp 0/ntp", 3, Some(0)),
            ("one has run all along", "8/0 8/0 0/1", 3, Some(0)),
            ("and is alone", "0/1", 3, Some(0)),
            ("an admin has set one", "8/1 8/1 0/7", 3, Some(0)),
            ("one was paused", "-1/1 0/1", 3, Some(0)),
            ("two were never set", "unset/0 unset/0 0/0", 3, Some(0)),
            ("one is beyond the authorities", "5000/0 0/0", 3, Some(0)),
            ("and has run all along", "5000/1 0/0", 2, Some(0)),
            ("none was ever set", "unset/0 unset/0 unset/0", 3, None),
        ] {
            for is_early in [true, false] {
                assert_eq!(choose(clocks, control_plane, is_early), chosen, "{case}");
            }
        }
    }

    #[test]
    fn two_clocks_that_differ_wait_a_while_for_the_third() {
        assert_eq!(choose("0/0 8/0", 3, true), None);
        assert_eq!(choose("0/0 8/0", 3, false), Some(8));
        assert_eq!(choose("0/0 0/0", 3, true), Some(0));
        assert_eq!(choose("0/0 8/0", 2, true), Some(8));
    }
}
