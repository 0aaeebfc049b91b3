//! A log line as a destination gets it, without a line feed. Pure.

use jiff::Timestamp;
use muster_config::{LogEncoding, LogLineFormat};
use muster_types::limits::MAX_LOG_PIECE;
use muster_types::text::sanitize_within;
use muster_units::logs::UNITS_ZONE;
use serde_json::Value;

use super::line::{LogLevel, ParsedLine};

/// The facility `daemon` (RFC 5424, table 1).
const FACILITY: u8 = 3;

/// Names the tags in syslog. Muster has no enterprise number, so it has the one for examples (RFC 5612).
const TAGS_ID: &str = "tags@32473";

/// Characters of a parameter's name (RFC 5424, section 6).
const MAX_PARAMETER_NAME: usize = 32;

/// Encodes the lines of one node for one destination.
#[derive(Debug)]
pub(super) struct LineEncoder {
    pub(super) node: String,
    pub(super) encoding: LogEncoding,
}

impl LineEncoder {
    /// `now` is the time of a line that states none.
    pub(super) fn encode(&self, unit: &str, line: &str, now: Timestamp) -> String {
        let parsed = ParsedLine::parse(line, now, &UNITS_ZONE);
        match self.encoding.format {
            LogLineFormat::JsonLines => self.json(unit, parsed),
            LogLineFormat::Syslog => self.syslog(unit, &parsed, line),
        }
    }

    /// Has the fields of Talos (`sender_jsonlines.go`), and the node's name. Tags replace any field.
    fn json(&self, unit: &str, line: ParsedLine) -> String {
        let ParsedLine { time, level, message, mut fields } = line;
        let own = [
            ("msg", message),
            ("talos-time", time.to_string()),
            ("talos-level", level.as_str().to_owned()),
            ("talos-service", unit.to_owned()),
            ("muster-node", self.node.clone()),
        ];
        fields.extend(own.map(|(name, value)| (name.to_owned(), Value::String(value))));
        fields.extend(
            self.encoding.tags.iter().map(|(name, value)| (name.clone(), value.as_str().into())),
        );
        Value::Object(fields).to_string()
    }

    /// RFC 5424. The message is the whole line, without control characters.
    fn syslog(&self, unit: &str, parsed: &ParsedLine, line: &str) -> String {
        let severity = match parsed.level {
            LogLevel::Debug => 7,
            LogLevel::Info => 6,
            LogLevel::Warn => 4,
            LogLevel::Error => 3,
            LogLevel::Panic | LogLevel::Fatal => 2,
        };
        let parameters = self.encoding.tags.iter().map(|(name, value)| {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace(']', "\\]");
            format!("{name:.MAX_PARAMETER_NAME$}=\"{value}\"")
        });
        let parameters = parameters.collect::<Vec<_>>().join(" ");
        let data = if parameters.is_empty() {
            "-".to_owned()
        } else {
            format!("[{TAGS_ID} {parameters}]")
        };
        let (priority, time, node) = (FACILITY * 8 + severity, parsed.time, &self.node);
        format!(
            "<{priority}>1 {time:.6} {node} {unit} - - {data} {}",
            sanitize_within(line, MAX_LOG_PIECE)
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const LINE: &str = r#"{"level":"warn","ts":"2026-01-01T00:00:00.5Z","msg":"slow","took":"2s"}"#;

    fn encode(format: LogLineFormat, line: &str) -> String {
        let encoding =
            LogEncoding { format, tags: [("rack".to_owned(), r#"a"]"#.to_owned())].into() };
        LineEncoder { node: "cp-1".to_owned(), encoding }.encode(
            "etcd",
            line,
            Timestamp::UNIX_EPOCH,
        )
    }

    #[test]
    fn json_has_the_fields_of_talos() {
        let expected = json!({
            "msg": "slow", "took": "2s", "rack": "a\"]", "muster-node": "cp-1",
            "talos-level": "warn", "talos-service": "etcd", "talos-time": "2026-01-01T00:00:00.5Z",
        });
        assert_eq!(encode(LogLineFormat::JsonLines, LINE).parse::<Value>().unwrap(), expected);
    }

    #[test]
    fn syslog_has_the_head_of_rfc_5424_and_escaped_tags() {
        let head = r#"<28>1 2026-01-01T00:00:00.500000Z cp-1 etcd - - [tags@32473 rack="a\"\]"]"#;
        assert_eq!(encode(LogLineFormat::Syslog, LINE), format!("{head} {LINE}"));
    }

    proptest! {
        #[test]
        fn any_text_stays_one_line_of_its_own_unit(
            line in r#"(?s).{0,40}|[IWEF][0-9é]{0,5} .*|\{"(ts|level|msg|err|fields|talos-service)":(-?[1-9][0-9]{0,20}(e[0-9]{1,3})?|"[a-z]*"|\{\})\}"#,
        ) {
            let [json, syslog] = [LogLineFormat::JsonLines, LogLineFormat::Syslog].map(|format| encode(format, &line));
            prop_assert!(!json.contains(['\n', '\r']) && !syslog.contains(char::is_control));
            prop_assert_eq!(&json.parse::<Value>().unwrap()["talos-service"], "etcd");
        }
    }
}
