//! `ping` and `probe`: other machines, as a node reaches them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use clap::{ArgGroup, Args, Subcommand};
use muster_messages::operator::probe_reply::Outcome;
use muster_messages::operator::probe_request::Kind;
use muster_messages::operator::{ProbeReply, ProbeRequest};
use muster_types::number::parse_digits;
use serde::Serialize;

use super::failure::{CommandError, CommandFailure, ExitCode};
use super::parse;
use super::streams::show_streams;
use crate::client::ApiClient;
use crate::output::{Printer, Render};

/// Commands that probe other machines from nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum ProbeCommand {
    Ping(Ping),
    Probe(Probe),
}

impl ProbeCommand {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self {
            Self::Ping(ping) => ping.run(api, out).await,
            Self::Probe(probe) => probe.run(api, out).await,
        }
    }
}

/// Send ICMP echo requests from nodes to another machine, one each second
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl ping 10.0.0.12 -n worker-1\n  \
    musterctl ping registry.example -n all --count 1")]
pub(crate) struct Ping {
    /// Name or address of the other machine
    #[arg(value_name = "HOST")]
    host: String,
    /// Number of requests
    #[arg(long, value_name = "N", default_value = "4",
        value_parser = |text: &str| parse::number(text, 1..=100, 4))]
    count: u32,
}

/// Probe a port, the path or the name of another machine from nodes
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("kind").args(["udp", "mtu", "dns"])),
    after_help = "Examples:\n  \
    musterctl probe 10.0.0.12:2379 -n all          connects over TCP\n  \
    musterctl probe 10.0.0.12:53 --udp -n cp-1\n  \
    musterctl probe 10.0.0.12 --mtu -n cp-1        the largest packet that arrives\n  \
    musterctl probe registry.example --dns -n all  the addresses that the nodes get"
)]
pub(crate) struct Probe {
    /// Name or address of the other machine, with a port unless --mtu or --dns is given
    #[arg(value_name = "HOST[:PORT]", value_parser = target)]
    target: Target,
    /// Send a datagram instead of connecting over TCP
    #[arg(long)]
    udp: bool,
    /// Search the largest packet that arrives, in bytes with its IP header
    #[arg(long)]
    mtu: bool,
    /// Look up the name, and send nothing to the machine
    #[arg(long)]
    dns: bool,
}

/// Machine and port to probe.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Target {
    host: String,
    port: Option<u16>,
}

/// Parses `HOST` or `HOST:PORT`; an IPv6 address with a port is in brackets.
fn target(text: &str) -> Result<Target, String> {
    let whole = |host: &str| Ok(Target { host: host.to_owned(), port: None });
    if unbracketed(text).parse::<IpAddr>().is_ok() {
        return whole(unbracketed(text));
    }
    let Some((host, port)) = text.rsplit_once(':') else { return whole(text) };
    let bare = unbracketed(host);
    match parse_digits(port).filter(|port| *port != 0) {
        Some(port) if !bare.is_empty() => Ok(Target { host: bare.to_owned(), port: Some(port) }),
        _ => Err(format!("{text:?} is not HOST:PORT, such as 10.0.0.12:2379 or [fd00::1]:2379")),
    }
}

fn unbracketed(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

/// Errors of `ping` and `probe`.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("{host} has no port to probe\ntry: {}:PORT, --mtu or --dns", bracketed(host))]
    NoPort { host: String },
    #[error("the probe of {host} failed on {}", nodes.join(", "))]
    NoAnswer { host: String, nodes: Vec<String> },
}

impl CommandError for ProbeError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::NoPort { .. } => ExitCode::Usage,
            Self::NoAnswer { .. } => ExitCode::Failed,
        }
    }
}

impl Ping {
    async fn run(self, api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let Self { host, count } = self;
        run(api, out, ProbeRequest { kind: Kind::Ping.into(), host, port: 0, count }).await
    }
}

impl Probe {
    async fn run(self, api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let Self { target: Target { host, port }, udp, mtu, dns } = self;
        let kind = match (mtu, dns, udp) {
            (true, ..) => Kind::PathMtu,
            (_, true, _) => Kind::Resolve,
            (_, _, true) => Kind::Udp,
            _ => Kind::Tcp,
        };
        if port.is_none() && !mtu && !dns {
            return Err(ProbeError::NoPort { host }.into());
        }
        let port = port.unwrap_or_default().into();
        run(api, out, ProbeRequest { kind: kind.into(), host, port, count: 1 }).await
    }
}

/// Runs a probe from each selected node. Fails if the other machine has answered one of them never.
async fn run(
    api: &mut ApiClient,
    out: &mut Printer<'_>,
    request: ProbeRequest,
) -> Result<(), CommandFailure> {
    let what = "probe the other machine";
    let (host, kind) = (request.host.clone(), request.kind());
    let opened =
        api.open_on_each_node(what, async |api| api.probe(what, request.clone()).await).await?;
    let mut is_answered: BTreeMap<String, bool> = BTreeMap::new();
    show_streams(opened, what, out, |out, node, reply: ProbeReply| {
        *is_answered.entry(node.to_owned()).or_default() |= reply.outcome() == Outcome::Answered;
        Printer::ignore_closed_pipe(out.item(&ReplyView::of(node, kind, reply)))
    })
    .await?;
    let nodes: Vec<_> =
        is_answered.into_iter().filter(|(_, answered)| !answered).map(|(node, _)| node).collect();
    if nodes.is_empty() { Ok(()) } else { Err(ProbeError::NoAnswer { host, nodes }.into()) }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ReplyView<'a> {
    node: &'a str,
    address: String,
    attempt: u32,
    outcome: &'static str,
    time_us: u64,
    error: Option<String>,
    mtu: Option<u32>,
    #[serde(skip)]
    is_lookup: bool,
}

impl<'a> ReplyView<'a> {
    fn of(node: &'a str, kind: Kind, reply: ProbeReply) -> Self {
        let outcome = match reply.outcome() {
            Outcome::Unspecified => "unknown",
            Outcome::Answered => "answered",
            Outcome::Refused => "refused",
            Outcome::NoAnswer => "no answer",
            Outcome::Failed => "failed",
        };
        let ProbeReply { address, attempt, time_us, error, mtu, .. } = reply;
        let (error, mtu) = ((!error.is_empty()).then_some(error), (mtu != 0).then_some(mtu));
        let is_lookup = kind == Kind::Resolve;
        Self { node, address, attempt, outcome, time_us, error, mtu, is_lookup }
    }
}

impl Render for ReplyView<'_> {
    fn text(&self) -> String {
        let Self { node, address, outcome, time_us, error, mtu, is_lookup, .. } = self;
        if *is_lookup {
            return format!("{node}: {address}");
        }
        let time = format!("{}.{:03} ms", time_us / 1000, time_us % 1000);
        match (mtu, error) {
            (Some(mtu), _) => format!("{node}: {address} gets packets of up to {mtu} bytes"),
            (None, Some(error)) => format!("{node}: {address} {outcome}: {error}"),
            (None, None) => format!("{node}: {address} {outcome} after {time}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_has_a_host_and_perhaps_a_port() {
        let parsed = |text: &str| target(text).map(|target| (target.host, target.port));
        for (text, host, port) in [
            ("10.0.0.1:80", "10.0.0.1", Some(80)),
            ("fd00::1", "fd00::1", None),
            ("[fd00::1]", "fd00::1", None),
            ("[fd00::1]:80", "fd00::1", Some(80)),
            ("registry.example", "registry.example", None),
        ] {
            assert_eq!(parsed(text), Ok((host.to_owned(), port)), "{text}");
        }
        let advice = ProbeError::NoPort { host: "fd00::1".to_owned() }.to_string();
        assert!(advice.contains("try: [fd00::1]:PORT"), "{advice}");
        for wrong in ["x:0", "x:", ":80", "x:99999"] {
            assert!(parsed(wrong).unwrap_err().contains("is not HOST:PORT"), "{wrong}");
        }
    }

    #[test]
    fn a_reply_is_a_line_for_people() {
        let reply = ProbeReply {
            address: "10.0.0.1".to_owned(),
            outcome: Outcome::Answered.into(),
            time_us: 1_250,
            ..ProbeReply::default()
        };
        let text = |kind, reply| ReplyView::of("cp-1", kind, reply).text();
        assert_eq!(text(Kind::Ping, reply.clone()), "cp-1: 10.0.0.1 answered after 1.250 ms");
        assert_eq!(text(Kind::Resolve, reply.clone()), "cp-1: 10.0.0.1");
        let mtu = ProbeReply { mtu: 1500, ..reply };
        assert!(text(Kind::PathMtu, mtu).ends_with("up to 1500 bytes"));
    }
}
