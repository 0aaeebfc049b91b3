//! The time, the level and the fields that a log line states itself. Pure.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use muster_units::logs::klog_time;
use serde_json::{Map, Value};

/// A number above this is a time in milliseconds, as Kubernetes writes it: the year 3000 in seconds.
const MAX_SECONDS: f64 = 32_503_680_000.0;

/// The levels of Go's zap, which Talos sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
    Panic,
    Fatal,
}

impl LogLevel {
    fn parse(word: &str) -> Option<Self> {
        Some(match word.to_ascii_lowercase().as_str() {
            "trace" | "debug" => Self::Debug,
            "info" => Self::Info,
            "warn" | "warning" => Self::Warn,
            "error" => Self::Error,
            "panic" | "dpanic" => Self::Panic,
            "fatal" => Self::Fatal,
            _ => return None,
        })
    }

    /// Reads the head of a line of klog, such as `W0131`.
    fn of_klog(word: &str) -> Option<Self> {
        let [letter, date @ ..] = word.as_bytes() else { return None };
        let level = match letter {
            b'I' => Self::Info,
            b'W' => Self::Warn,
            b'E' => Self::Error,
            b'F' => Self::Fatal,
            _ => return None,
        };
        (date.len() == 4 && date.iter().all(u8::is_ascii_digit)).then_some(level)
    }

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
            Self::Panic => "panic",
            Self::Fatal => "fatal",
        }
    }
}

/// One line of a log.
#[derive(Debug, PartialEq)]
pub(super) struct ParsedLine {
    pub(super) time: Timestamp,
    pub(super) level: LogLevel,
    pub(super) message: String,
    /// The other fields of a line of JSON.
    pub(super) fields: Map<String, Value>,
}

impl ParsedLine {
    /// A line that states no time has `now`, and one without a level is `info`. `zone` is that of local times.
    pub(super) fn parse(line: &str, now: Timestamp, zone: &TimeZone) -> Self {
        match serde_json::from_str(line) {
            Ok(fields) => Self::of_json(fields, now),
            Err(_) => Self::of_text(line, now, zone),
        }
    }

    /// Knows the heads of `musterd`, of containerd and of klog.
    fn of_text(line: &str, now: Timestamp, zone: &TimeZone) -> Self {
        let mut words = line.split_ascii_whitespace();
        let (first, second) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let time = first.trim_start_matches("time=").trim_matches('"').parse::<Timestamp>().ok();
        let level = match time {
            Some(_) => LogLevel::parse(second.trim_start_matches("level=")),
            None => LogLevel::of_klog(first),
        };
        let time = time.or_else(|| klog_time(line.as_bytes(), now, zone));
        let (time, level) = (time.unwrap_or(now), level.unwrap_or(LogLevel::Info));
        Self { time, level, message: line.to_owned(), fields: Map::new() }
    }

    /// As in Talos, `err` is appended to the message and makes the line at least a warning.
    fn of_json(mut fields: Map<String, Value>, now: Timestamp) -> Self {
        // `musterd --log-format json` nests the fields of an event.
        if let Some(nested) = take(&mut fields, &["fields"], |value| value.as_object().cloned()) {
            fields.extend(nested);
        }
        let text = |value: &Value| Some(value.as_str()?.trim().to_owned());
        let time = take(&mut fields, &["time", "ts", "timestamp"], parse_time).unwrap_or(now);
        let level = take(&mut fields, &["level"], |value| LogLevel::parse(value.as_str()?));
        let message = take(&mut fields, &["msg", "message"], text);
        let error = take(&mut fields, &["err"], text);
        let least = if error.is_some() { LogLevel::Warn } else { LogLevel::Debug };
        let message = message.into_iter().chain(error).collect::<Vec<_>>().join(": ");
        Self { time, level: level.unwrap_or(LogLevel::Info).max(least), message, fields }
    }
}

/// Removes the first of these fields that `read` understands.
fn take<T>(
    fields: &mut Map<String, Value>,
    names: &[&str],
    read: impl Fn(&Value) -> Option<T>,
) -> Option<T> {
    let (name, value) = names.iter().find_map(|name| Some((*name, read(fields.get(*name)?)?)))?;
    fields.remove(name);
    Some(value)
}

fn parse_time(value: &Value) -> Option<Timestamp> {
    let Some(number) = value.as_f64() else { return value.as_str()?.parse().ok() };
    let seconds = if number > MAX_SECONDS { number / 1000.0 } else { number };
    Timestamp::from_duration(SignedDuration::try_from_secs_f64(seconds).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_and_the_level_of_every_unit_are_read() {
        let (now, own) = ("2026-01-02T00:00:00Z", "2026-01-01T00:00:00.5Z");
        for (line, time, level) in [
            ("2026-01-01T00:00:00.500000Z  WARN task{name=\"x\"}: peer rejected", own, "warn"),
            (
                r#"{"timestamp":"2026-01-01T00:00:00.5Z","level":"ERROR","fields":{"message":"x"}}"#,
                own,
                "error",
            ),
            (r#"{"level":"debug","ts":"2026-01-01T02:00:00.500+0200","msg":"x"}"#, own, "debug"),
            (r#"{"ts":1767225600500,"msg":"x","err":"y"}"#, own, "warn"),
            (r#"time="2026-01-01T00:00:00.500000000Z" level=warning msg="x""#, own, "warn"),
            ("E0101 00:00:00.500000    1 kubelet.go:1] x", own, "error"),
            ("Error: no head", now, "info"),
            ("[1, 2]", now, "info"),
        ] {
            let parsed = ParsedLine::parse(line, now.parse().unwrap(), &TimeZone::UTC);
            assert_eq!((&*parsed.time.to_string(), parsed.level.as_str()), (time, level), "{line}");
        }
    }
}
