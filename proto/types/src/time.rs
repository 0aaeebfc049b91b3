//! Wall-clock time and lengths of time in whole milliseconds, as the Raft log and messages carry
//! them. Never reads a clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// The begin of 2026, in seconds since 1970. There was no Muster before.
const FIRST_BUILD: i64 = 20_454 * 24 * 3_600;

/// Date of this build, in seconds since 1970: the `SOURCE_DATE_EPOCH` of a packager
/// (<https://reproducible-builds.org/specs/source-date-epoch/>), or that of the build script.
const BUILD_DATE: i64 = build_date(option_env!("SOURCE_DATE_EPOCH"));

const fn build_date(source_date_epoch: Option<&str>) -> i64 {
    let seconds = match source_date_epoch {
        Some(seconds) => seconds,
        None => env!("MUSTER_BUILD_DATE"),
    };
    match i64::from_str_radix(seconds, 10) {
        Ok(date) if date > FIRST_BUILD => date,
        Ok(_) | Err(_) => FIRST_BUILD,
    }
}

/// A wall-clock time in milliseconds since 1970 (UTC). Encoded as the bare number.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct UnixMillis(i64);

impl UnixMillis {
    pub const fn from_millis(millis: i64) -> Self {
        Self(millis)
    }

    /// The number, as messages carry it.
    pub const fn as_millis(self) -> i64 {
        self.0
    }

    /// Returns false for a time before this program was built. A machine without a battery for its clock
    /// begins in 1970, and has the time only once the network is up.
    pub const fn is_plausible(self) -> bool {
        self.0 >= BUILD_DATE * 1_000
    }

    /// The time between `earlier` and `self`; zero if `earlier` is later.
    #[must_use]
    pub const fn saturating_duration_since(self, earlier: Self) -> Duration {
        if self.0 <= earlier.0 {
            return Duration::ZERO;
        }
        Duration::from_millis(self.0.abs_diff(earlier.0))
    }

    /// The time between two times, whichever is later.
    #[must_use]
    pub const fn abs_diff(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }

    /// The time `duration` later; the last representable one if that is out of range.
    #[must_use]
    pub fn saturating_add(self, duration: Duration) -> Self {
        let millis = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        Self(self.0.saturating_add(millis))
    }

    /// Formats the time as RFC 3339 in UTC, always with milliseconds: times align in columns and sort as text.
    /// A time outside the calendar's range is the plain number.
    #[cfg(feature = "calendar")]
    pub fn to_rfc3339(self) -> String {
        jiff::Timestamp::from_millisecond(self.0)
            .map_or_else(|_| self.0.to_string(), |at| format!("{at:.3}"))
    }
}

impl From<SystemTime> for UnixMillis {
    /// Truncates to milliseconds. A time before 1970 becomes 0, one out of range the last
    /// representable one.
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self::default().saturating_add(since)
    }
}

impl From<UnixMillis> for SystemTime {
    /// A time before 1970 becomes 1970.
    fn from(time: UnixMillis) -> Self {
        UNIX_EPOCH + time.saturating_duration_since(UnixMillis::default())
    }
}

/// A length of time in whole milliseconds. Encoded as the bare number, so a value never differs from
/// its encoded copy by a fraction of a millisecond.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct DurationMillis(u64);

impl DurationMillis {
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

/// Whole milliseconds of a duration, as messages carry them; the largest number if out of range.
pub fn whole_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_converted_whole_and_within_its_range() {
        let millis = |time: SystemTime| UnixMillis::from(time).as_millis();
        assert_eq!(millis(UNIX_EPOCH + Duration::from_micros(1_999)), 1);
        assert_eq!(millis(UNIX_EPOCH - Duration::from_secs(1)), 0);
        let last = UNIX_EPOCH.checked_add(Duration::from_secs(u64::MAX / 4));
        assert_eq!(last.map(millis), Some(i64::MAX));
        let time = UNIX_EPOCH + Duration::from_millis(7);
        assert_eq!(SystemTime::from(UnixMillis::from(time)), time);
        assert_eq!(SystemTime::from(UnixMillis(-7)), UNIX_EPOCH);
    }

    #[cfg(feature = "calendar")]
    #[test]
    fn a_time_is_written_as_a_date_if_it_has_one() {
        assert_eq!(UnixMillis(1_500).to_rfc3339(), "1970-01-01T00:00:01.500Z");
        assert_eq!(UnixMillis(i64::MAX).to_rfc3339(), i64::MAX.to_string());
    }

    #[test]
    fn a_clock_that_was_never_set_is_not_plausible() {
        assert!(!UnixMillis(300_000).is_plausible());
        assert!(UnixMillis(BUILD_DATE * 1_000).is_plausible());
        assert_eq!(build_date(Some("2000000000")), 2_000_000_000);
        for odd in ["0", "315532800", "", "yesterday"] {
            assert_eq!(build_date(Some(odd)), FIRST_BUILD, "{odd}");
        }
    }

    #[test]
    fn a_plain_build_has_a_date_of_its_own() {
        let date = build_date(None);
        assert!(date > FIRST_BUILD, "{date}");
    }

    #[test]
    fn differences_and_sums_stay_within_their_range() {
        const TWO: Duration = Duration::from_millis(2);
        let (low, high) = (UnixMillis(i64::MIN), UnixMillis(i64::MAX));
        assert_eq!(low.saturating_duration_since(high), Duration::ZERO);
        assert_eq!(high.saturating_duration_since(low), Duration::from_millis(u64::MAX));
        let (one, three) = (UnixMillis(1), UnixMillis(3));
        assert_eq!(three.saturating_duration_since(one), TWO);
        assert_eq!(one.saturating_add(TWO), three);
        assert_eq!(three.saturating_add(Duration::MAX), high);
        assert_eq!((one.abs_diff(three), three.abs_diff(one)), (TWO, TWO));
    }

    #[test]
    fn times_are_encoded_as_bare_numbers() {
        assert_eq!(serde_json::to_string(&UnixMillis(-7)).unwrap(), "-7");
        assert_eq!(serde_json::from_str::<UnixMillis>("7").unwrap(), UnixMillis(7));
        let minute = DurationMillis::from_millis(60_000);
        assert_eq!(serde_json::to_string(&minute).unwrap(), "60000");
        assert_eq!(serde_json::from_str::<DurationMillis>("60000").unwrap(), minute);
        assert_eq!(minute.as_duration(), Duration::from_mins(1));
    }
}
