//! The cluster's time, by which tokens expire and the audit log is dated.
//!
//! The leader stamps each command with the time that the voters' clocks agree on. So one wrong clock
//! changes nothing, whichever machine has it. If most clocks were wrong, the time is corrected by the first
//! command after they are right.

use std::time::Duration;

use muster_types::UnixMillis;

use super::ClusterState;

/// Difference within which the time does not go back: stamps of correct clocks differ by less. If the
/// time is ahead of a stamp by more, it was wrong.
const TOLERANCE: Duration = Duration::from_mins(1);

impl ClusterState {
    /// Returns the time that these clocks of Raft's voters agree on: their median. Of two in the middle
    /// it is the one nearer to the time of the last command. `None` if they are not of a majority.
    pub fn agreed_time(&self, mut clocks: Vec<UnixMillis>, voters: usize) -> Option<UnixMillis> {
        if clocks.len() * 2 <= voters {
            return None;
        }
        clocks.retain(|clock| clock.is_plausible());
        clocks.sort_unstable();
        let middle = clocks.len().saturating_sub(1) / 2..=clocks.len() / 2;
        let middle = clocks.get(middle).unwrap_or_default().iter().copied();
        // Without a plausible clock the time stands still.
        Some(middle.min_by_key(|clock| clock.abs_diff(self.now)).unwrap_or(self.now))
    }

    /// Returns true if the cluster's time is wrong and the next command will set it back. `agreed` is the
    /// time that the voters agree on now.
    pub fn is_ahead_of(&self, agreed: UnixMillis) -> bool {
        self.now.saturating_duration_since(agreed) > TOLERANCE
    }

    /// Sets the time to the stamp of a command.
    pub(super) fn set_time(&mut self, stamp: UnixMillis) {
        if self.is_ahead_of(stamp) {
            self.now = stamp;
            self.tokens.correct_dates(stamp);
            self.correct_operator_dates(stamp);
            self.config.correct_dates(stamp);
            self.rollouts.correct_dates(stamp);
        } else {
            self.now = self.now.max(stamp);
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{DurationMillis, LogIndex, Role};
    use proptest::prelude::*;

    use super::*;
    use crate::command::TokenGrant;
    use crate::fixtures::{TestReplica, create, grant, token_id};
    use crate::{Command, TimestampedCommand, TokenStatus};

    const HOUR: Duration = Duration::from_hours(1);
    const TEN_YEARS: Duration = Duration::from_hours(10 * 365 * 24);

    /// A time of this program.
    const TODAY: UnixMillis = UnixMillis::from_millis(3_000_000_000_000);

    fn for_an_hour() -> TokenGrant {
        let ttl = DurationMillis::from_millis(HOUR.as_millis().try_into().unwrap());
        TokenGrant { ttl: Some(ttl), ..grant(&[Role::Worker]) }
    }

    /// The clocks of a majority were ten years ahead. A token for an hour would have been valid for ten
    /// years, and the time would have stayed.
    #[test]
    fn the_effects_of_a_wrong_time_end_with_it() {
        let mut replica = TestReplica::founded(1);
        replica.done(create("beforeaaaa", for_an_hour()));
        let right = replica.now;
        replica.now = right.saturating_add(TEN_YEARS);
        replica.done(create("duringaaaa", for_an_hour()));
        assert!(replica.state.is_ahead_of(right));
        replica.now = right;
        replica.run(Command::Barrier);
        assert_eq!(replica.state.now(), replica.now);
        let status = |token, after| {
            let now = replica.now.saturating_add(after);
            replica.state.token(&token_id(token)).unwrap().status(now)
        };
        for token in ["beforeaaaa", "duringaaaa"] {
            assert_eq!(status(token, HOUR / 2), TokenStatus::Valid, "{token}");
            assert_eq!(status(token, HOUR), TokenStatus::Expired, "{token}");
        }
    }

    /// The clocks of successive leaders differ by a little.
    #[test]
    fn the_time_does_not_go_back_by_less_than_the_tolerance() {
        let mut state = ClusterState::default();
        state.set_time(TODAY.saturating_add(TOLERANCE));
        state.set_time(TODAY);
        assert_eq!(state.now(), TODAY.saturating_add(TOLERANCE));
    }

    #[test]
    fn the_time_of_too_few_clocks_is_unknown_and_one_that_was_never_set_does_not_count() {
        let mut state = ClusterState::default();
        state.set_time(TODAY);
        let unset = UnixMillis::from_millis(300_000);
        let later = TODAY.saturating_add(HOUR);
        for (clocks, voters, agreed) in [
            (vec![later], 1, Some(later)),
            (vec![later], 2, None),
            (vec![later, later], 4, None),
            (vec![unset, later], 3, Some(later)),
            (vec![unset, unset, later], 3, Some(later)),
            (vec![unset, unset], 3, Some(TODAY)),
            (vec![later, later.saturating_add(TEN_YEARS)], 3, Some(later)),
        ] {
            assert_eq!(state.agreed_time(clocks.clone(), voters), agreed, "{clocks:?}");
        }
    }

    /// The clocks that answer at a command: the right ones, off by up to ten seconds, and fewer wrong
    /// ones.
    fn any_clocks() -> impl Strategy<Value = (Vec<i64>, Vec<i64>)> {
        (1..5_usize).prop_flat_map(|right| {
            let decade = i64::try_from(TEN_YEARS.as_millis()).unwrap();
            let right_clocks = proptest::collection::vec(-10_000..10_000_i64, right);
            (right_clocks, proptest::collection::vec(-decade..decade, 0..right))
        })
    }

    proptest! {
        /// From any time, however wrong it was.
        #[test]
        fn a_minority_of_wrong_clocks_never_moves_the_time_by_more_than_a_minute(
            first in any::<u32>(),
            commands in proptest::collection::vec((any_clocks(), 0..100_000_000_i64), 1..20),
        ) {
            let mut state = ClusterState::default();
            state.set_time(UnixMillis::from_millis(i64::from(first) * 1_000));
            let mut truth = TODAY.as_millis();
            for (index, ((right, wrong), pause)) in (1..).map(LogIndex).zip(commands) {
                truth += pause;
                let clock = |offset| UnixMillis::from_millis(truth + offset);
                let clocks: Vec<_> = right.into_iter().chain(wrong).map(clock).collect();
                let voters = clocks.len();
                let now = state.agreed_time(clocks, voters).unwrap();
                state.apply(index, &TimestampedCommand { now, command: Command::Barrier });
                let off = state.now().abs_diff(UnixMillis::from_millis(truth));
                prop_assert!(off <= TOLERANCE + Duration::from_secs(10), "off by {off:?}");
            }
        }
    }
}
