//! The time that a log line states itself. Programs write it in several forms: `musterd` and etcd as
//! RFC 3339, first or in a JSON field; etcd with an offset such as `+0200`; Kubernetes in the head of klog.

use jiff::Timestamp;
use muster_types::UnixMillis;

use super::klog::{UNITS_ZONE, klog_time};

/// Part of a line in which its time is searched, in bytes.
const HEAD: usize = 200;

/// Length of `2026-01-31T12:00:00`.
const SECONDS: usize = 19;

/// Returns the time of a line that was written by `latest`.
pub(super) fn line_time(line: &[u8], latest: Timestamp) -> Option<UnixMillis> {
    // klog comes first, because its message may have another time.
    let time = klog_time(line, latest, &UNITS_ZONE).or_else(|| first_time(line))?;
    Some(UnixMillis::from_millis(time.as_millisecond()))
}

/// Returns the first time in the head of a line. One without an offset is taken as UTC.
fn first_time(line: &[u8]) -> Option<Timestamp> {
    let head = &line[..line.len().min(HEAD)];
    let begin = head.windows(SECONDS).position(is_date_and_time)?;
    let (date_and_time, rest) = head[begin..].split_at(SECONDS);
    let is_fraction = |byte: &u8| byte.is_ascii_digit() || *byte == b'.';
    let fraction = rest.iter().position(|byte| !is_fraction(byte)).unwrap_or(rest.len());
    let offset = match &rest[fraction..] {
        [sign @ (b'+' | b'-'), h1, h2, b':', m1, m2, ..]
        | [sign @ (b'+' | b'-'), h1, h2, m1, m2, ..]
            if [h1, h2, m1, m2].iter().all(|digit| digit.is_ascii_digit()) =>
        {
            vec![*sign, *h1, *h2, b':', *m1, *m2]
        }
        _ => b"Z".to_vec(),
    };
    let mut text = [date_and_time, &offset].concat();
    text[10] = b'T';
    std::str::from_utf8(&text).ok()?.parse().ok()
}

/// Returns true for the form `2026-01-31T12:00:00`, or with a space in the middle.
fn is_date_and_time(text: &[u8]) -> bool {
    let form = b"0000-00-00T00:00:00";
    text.iter().zip(form).all(|(byte, expected)| match expected {
        b'0' => byte.is_ascii_digit(),
        b'T' => matches!(byte, b'T' | b' '),
        other => byte == other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_line_is_read_in_every_form() {
        let time = |line: &str| {
            line_time(line.as_bytes(), Timestamp::UNIX_EPOCH).map(UnixMillis::as_millis)
        };
        let expected = Some(1_767_225_600_000);
        for line in [
            "2026-01-01T00:00:00.123456Z  INFO starting",
            r#"{"level":"info","ts":"2026-01-01T00:00:00.500Z","msg":"x"}"#,
            r#"{"level":"info","ts":"2026-01-01T02:00:00.500+0200","msg":"x"}"#,
            "2025-12-31T22:00:00-02:00 x",
            "2026-01-01 00:00:00.000000 I | etcdmain: x",
        ] {
            assert_eq!(time(line), expected, "{line}");
        }
        for line in ["", "no time", "2026-13-01T00:00:00Z", "2026-01-01T00:00"] {
            assert_eq!(time(line), None, "{line}");
        }
    }
}
