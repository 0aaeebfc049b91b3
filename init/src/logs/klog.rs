//! The time in the head of a line of klog, as all parts of Kubernetes write it: `I0131 12:00:00.500000`. It is a local
//! time, and has no year.

use std::fs;
use std::sync::LazyLock;

use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

/// Time by which a line may be newer than its file seems: a file's time is coarse.
const MAX_AHEAD: SignedDuration = SignedDuration::from_mins(1);

/// A line that seems older is rather from before a step of the clock.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(360 * 24);

/// The time zone of the units. They get no `TZ`, so Go reads this file, and takes UTC without it.
pub static UNITS_ZONE: LazyLock<TimeZone> = LazyLock::new(|| {
    let file = fs::read("/etc/localtime").ok();
    file.and_then(|bytes| TimeZone::tzif("Local", &bytes).ok()).unwrap_or(TimeZone::UTC)
});

/// Returns the newest time that the head of the line can mean, if the line was written by `latest`.
pub fn klog_time(line: &[u8], latest: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    let [b'I' | b'W' | b'E' | b'F', m1, m2, d1, d2, b' ', rest @ ..] = line else { return None };
    let number = |digits: [u8; 2]| std::str::from_utf8(&digits).ok()?.parse::<i8>().ok();
    let (month, day) = (number([*m1, *m2])?, number([*d1, *d2])?);
    let time: Time =
        std::str::from_utf8(rest.get(.."12:00:00.500000".len())?).ok()?.parse().ok()?;

    let year = zone.to_datetime(latest).year();
    let dates = (year - 1..=year + 1).filter_map(|year| Date::new(year, month, day).ok());
    // At the end of summer time, an hour comes twice.
    let meanings = dates.flat_map(|date| {
        let local = zone.to_ambiguous_timestamp(date.to_datetime(time));
        [local.earlier(), local.later()]
    });
    let is_possible =
        |time: &Timestamp| (-MAX_AHEAD..MAX_AGE).contains(&latest.duration_since(*time));
    meanings.flatten().filter(is_possible).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_gets_the_year_and_the_offset_that_make_it_the_newest() {
        let zone = TimeZone::get("Europe/Berlin").unwrap();
        for (head, latest, expected) in [
            ("I0701 12:00:00.500000", "2026-07-01T10:00:01Z", Some("2026-07-01T10:00:00.5Z")),
            ("W1231 23:00:00.000000", "2027-01-02T00:00:00Z", Some("2026-12-31T22:00:00Z")),
            ("E1025 02:30:00.000000", "2026-10-25T00:31:00Z", Some("2026-10-25T00:30:00Z")),
            ("E1025 02:30:00.000000", "2026-10-25T01:31:00Z", Some("2026-10-25T01:30:00Z")),
            ("I0702 12:00:00.000000", "2026-07-01T10:00:00Z", None),
            ("I1301 12:00:00.000000", "2026-07-01T10:00:00Z", None),
            ("Error: no head of klog", "2026-07-01T10:00:00Z", None),
        ] {
            let line = format!("{head}    1 kubelet.go:1] x");
            let found = klog_time(line.as_bytes(), latest.parse().unwrap(), &zone);
            assert_eq!(found.map(|time| time.to_string()).as_deref(), expected, "{head}");
        }
    }
}
