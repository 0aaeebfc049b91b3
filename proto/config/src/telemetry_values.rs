//! The values of the fields for metrics and log destinations, with their parsers.

use std::fmt;
use std::net::SocketAddr;

use muster_types::text::quoted;

use super::limits::MAX_LOG_TAG_NAME;
use super::value::{self, HostPort};

/// TCP ports of Kubernetes on a node. After a reboot, metrics would take one before its unit starts.
const KUBERNETES_PORTS: [u16; 9] = [53, 6443, 7445, 10248, 10249, 10250, 10256, 10257, 10259];

/// The place at which a node serves its metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricsAddress {
    /// This port, at the address where the other nodes' packets arrive.
    Node(u16),
    /// This port, at every address.
    All(u16),
    Fixed(SocketAddr),
}

impl MetricsAddress {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let wrong = || format!("{} is not PORT, :PORT or IP:PORT", quoted(text));
        let (host, digits) = text.rsplit_once(':').unzip();
        let digits = digits.unwrap_or(text);
        if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(wrong());
        }
        match (host, value::port(digits)?) {
            (_, 0) => Err(wrong()),
            (_, port) if KUBERNETES_PORTS.contains(&port) => {
                Err(format!("has the port {port}, which Kubernetes uses: choose another"))
            }
            (None, port) => Ok(Self::Node(port)),
            (Some(""), port) => Ok(Self::All(port)),
            (Some(_), _) => text.parse().map(Self::Fixed).map_err(|_| wrong()),
        }
    }
}

impl fmt::Display for MetricsAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(port) => write!(f, "{port}"),
            Self::All(port) => write!(f, ":{port}"),
            Self::Fixed(address) => write!(f, "{address}"),
        }
    }
}

/// The transport of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogTransport {
    Tcp,
    Udp,
}

/// A server that receives logs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEndpoint {
    pub transport: LogTransport,
    /// `HOST:PORT`, an IPv6 address in brackets.
    pub address: String,
}

impl LogEndpoint {
    /// Parses a URL as Talos has it. No message repeats it: it may have a password.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let wrong = || "must be tcp://HOST:PORT or udp://HOST:PORT".to_owned();
        let (transport, rest) = match text.split_once("://") {
            Some(("tcp", rest)) => (LogTransport::Tcp, rest),
            Some(("udp", rest)) => (LogTransport::Udp, rest),
            _ => return Err(wrong()),
        };
        let peer = value::peer(rest.strip_suffix('/').unwrap_or(rest));
        let Ok(HostPort { host, port: Some(port) }) = peer else { return Err(wrong()) };
        Ok(Self { transport, address: format!("{host}:{port}") })
    }
}

impl fmt::Display for LogEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.transport {
            LogTransport::Tcp => "tcp",
            LogTransport::Udp => "udp",
        };
        write!(f, "{scheme}://{}", self.address)
    }
}

/// The encoding of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLineFormat {
    JsonLines,
    Syslog,
}

impl LogLineFormat {
    pub(super) const WORDS: &[&str] = &[Self::JsonLines.as_str(), Self::Syslog.as_str()];

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let known = [Self::JsonLines, Self::Syslog].into_iter().find(|one| one.as_str() == text);
        known.ok_or_else(|| format!("{} is not one of {}", quoted(text), Self::WORDS.join(", ")))
    }

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::JsonLines => "json_lines",
            Self::Syslog => "syslog",
        }
    }
}

/// Parses the name of a tag. Its characters need no escape in JSON or in syslog.
pub(super) fn tag_name(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._/@:-".contains(&byte);
    if (1..=MAX_LOG_TAG_NAME).contains(&text.len()) && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(format!("{} is not 1 to {MAX_LOG_TAG_NAME} letters, digits or `._/@:-`", quoted(text)))
}
