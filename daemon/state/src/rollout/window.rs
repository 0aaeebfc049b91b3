//! Maintenance windows: the times of the week at which a rollout may disrupt nodes. Only the leader reads them,
//! for its next step. So replicas with different time zone data agree.

use std::str::FromStr;

use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ZonedDateTime};
use muster_types::UnixMillis;
use muster_types::text::sanitize_within;

const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// A window that opens every week, such as `sat,sun 22:00-04:00 Europe/Berlin`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MaintenanceWindow {
    /// The days on which it opens, from Monday on.
    days: [bool; 7],
    opens: Time,
    /// On the next day, if it is not after `opens`.
    closes: Time,
    zone: TimeZone,
}

/// Error of a text that is no window.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is no maintenance window: {problem}; write it like `sat,sun 22:00-04:00 Europe/Berlin`, \
     `mon-fri 01:00-05:00` or `daily 02:00-04:00`"
)]
pub struct WindowError {
    text: String,
    problem: &'static str,
}

impl FromStr for MaintenanceWindow {
    type Err = WindowError;

    /// Parses days, hours, and a time zone of the IANA database (UTC if there is none).
    fn from_str(text: &str) -> Result<Self, WindowError> {
        let error = |problem| WindowError {
            text: sanitize_within(text, crate::limits::MAX_ROLLOUT_REASON),
            problem,
        };
        let words: Vec<_> = text.split_ascii_whitespace().collect();
        let (days, hours, zone) = match words[..] {
            [days, hours] => (days, hours, "UTC"),
            [days, hours, zone] => (days, hours, zone),
            _ => return Err(error("it needs days and hours, and may have a time zone")),
        };
        let days = parse_days(days).ok_or_else(|| error("its days are not mon to sun or daily"))?;
        let hours = hours.split_once('-');
        let hours = hours.and_then(|(from, to)| Some((parse_time(from)?, parse_time(to)?)));
        let (opens, closes) = hours.ok_or_else(|| error("its hours are not HH:MM-HH:MM"))?;
        let zone = TimeZone::get(zone).map_err(|_| error("its time zone is unknown"))?;
        Ok(Self { days, opens, closes, zone })
    }
}

/// Parses days and ranges of days, separated by commas.
fn parse_days(text: &str) -> Option<[bool; 7]> {
    if text.eq_ignore_ascii_case("daily") {
        return Some([true; 7]);
    }
    let number = |day: &str| DAYS.iter().position(|known| known.eq_ignore_ascii_case(day));
    let mut days = [false; 7];
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (mut day, last) = (number(first)?, number(last)?);
        days[day] = true;
        while day != last {
            day = (day + 1) % 7;
            days[day] = true;
        }
    }
    Some(days)
}

/// Parses `HH:MM`. `24:00` is midnight.
fn parse_time(text: &str) -> Option<Time> {
    let (hour, minute) = text.split_once(':')?;
    let number = |text: &str| (text.len() == 2).then(|| text.parse::<i8>().ok()).flatten();
    let (hour, minute) = (number(hour)?, number(minute)?);
    let hour = if (hour, minute) == (24, 0) { 0 } else { hour };
    Time::new(hour, minute, 0, 0).ok()
}

impl MaintenanceWindow {
    /// The time between opening and closing, except on days on which the clock changes.
    fn length(&self) -> SignedDuration {
        let length = self.opens.duration_until(self.closes);
        if length.is_positive() { length } else { length + SignedDuration::from_hours(24) }
    }

    /// Returns when the window opens next; `now` if it is open. A time that a change of the clock leaves out
    /// is read as the one after it.
    fn next_opening(&self, now: Timestamp) -> Option<ZonedDateTime> {
        let now = now.to_zoned_datetime(self.zone.clone());
        let at =
            |date: Date, time| date.to_datetime(time).to_zoned_datetime(self.zone.clone()).ok();
        // One that has opened yesterday may still be open.
        let mut date = now.date().yesterday().ok()?;
        for _ in 0..=8 {
            let next = date.tomorrow().ok()?;
            let day = usize::try_from(date.weekday().to_monday_zero_offset()).ok()?;
            let last = if self.closes > self.opens { date } else { next };
            let (opens, mut closes) = (at(date, self.opens)?, at(last, self.closes)?);
            if closes <= opens {
                // The clock is set forward over the whole window.
                closes = opens.checked_add(self.length()).ok()?;
            }
            if self.days[day] && closes > now {
                return Some(opens.max(now));
            }
            date = next;
        }
        None
    }
}

/// Returns why no node may be disrupted now: all of these windows are closed. No window means always.
pub(super) fn closed(windows: &[String], now: UnixMillis) -> Option<String> {
    if windows.is_empty() {
        return None;
    }
    let Ok(now) = Timestamp::from_millisecond(now.as_millis()) else {
        return Some("the cluster's time is unknown".to_owned());
    };
    let mut next: Option<ZonedDateTime> = None;
    for window in windows {
        let opening = match window.parse::<MaintenanceWindow>() {
            Ok(window) => window.next_opening(now),
            // A newer version may know more forms.
            Err(error) => return Some(error.to_string()),
        };
        if opening.as_ref().is_some_and(|opening| opening.timestamp() <= now) {
            return None;
        }
        next = next.into_iter().chain(opening).min();
    }
    let next =
        next.map_or_else(|| "another time".to_owned(), |at| at.strftime("%F %H:%M %Q").to_string());
    Some(format!("the maintenance window opens at {next}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> UnixMillis {
        UnixMillis::from_millis(text.parse::<Timestamp>().unwrap().as_millisecond())
    }

    fn check(window: &str, now: &str, opening: Option<&str>) {
        let found = closed(&[window.to_owned()], at(now));
        let expected = opening.map(|at| format!("the maintenance window opens at {at}"));
        assert_eq!(found, expected, "{window} at {now}");
    }

    #[test]
    fn a_window_may_cross_midnight_and_the_end_of_the_week() {
        // 2026-12-20 is a Sunday.
        let window = "sat,sun 22:00-04:00";
        check(window, "2026-12-20T21:59:59Z", Some("2026-12-20 22:00 UTC"));
        check(window, "2026-12-20T22:00:00Z", None);
        check(window, "2026-12-21T03:59:59Z", None);
        check(window, "2026-12-21T04:00:00Z", Some("2026-12-26 22:00 UTC"));
        check("fri-mon 01:00-24:00", "2026-12-21T23:59:00Z", None);
        check("fri-mon 01:00-24:00", "2026-12-22T00:00:00Z", Some("2026-12-25 01:00 UTC"));
        check("daily 00:00-00:00", "2026-12-22T00:00:00Z", None);
    }

    /// In Berlin, 2:30 did not exist on 2026-03-29, and existed twice on 2026-10-25.
    #[test]
    fn changes_of_the_clock_neither_skip_nor_repeat_a_window() {
        let window = "sun 02:30-04:00 Europe/Berlin";
        check(window, "2026-03-29T00:59:59Z", Some("2026-03-29 03:30 Europe/Berlin"));
        check(window, "2026-03-29T01:30:00Z", None);
        check(window, "2026-03-29T02:00:00Z", Some("2026-04-05 02:30 Europe/Berlin"));
        check("sun 02:00-03:00 Europe/Berlin", "2026-03-29T01:59:00Z", None);
        check(window, "2026-10-25T00:29:59Z", Some("2026-10-25 02:30 Europe/Berlin"));
        check(window, "2026-10-25T02:59:59Z", None);
    }

    #[test]
    fn one_open_window_is_enough_and_what_is_none_is_explained() {
        let windows = ["sat 01:00-02:00".to_owned(), "mon 01:00-02:00".to_owned()];
        assert_eq!(closed(&windows, at("2026-12-21T01:30:00Z")), None);
        let next = closed(&windows, at("2026-12-21T02:30:00Z")).unwrap();
        assert!(next.ends_with("2026-12-26 01:00 UTC"), "{next}");
        assert_eq!(closed(&[], at("2026-12-21T01:30:00Z")), None);
        for (wrong, problem) in [
            ("", "days and hours"),
            ("sat", "days and hours"),
            ("someday 01:00-02:00", "mon to sun"),
            ("sat 1:00-2:00", "HH:MM"),
            ("sat 01:00-25:00", "HH:MM"),
            ("sat 01:00-02:00 Berlin", "time zone"),
        ] {
            let error = wrong.parse::<MaintenanceWindow>().unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
