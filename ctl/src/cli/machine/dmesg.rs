//! `dmesg`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use muster_messages::operator::{KernelLogReply, KernelLogRequest, KernelMessage};
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::cli::streams::show_streams;
use crate::client::ApiClient;
use crate::clock::rfc3339;
use crate::output::{Printer, Render, print_notice};

/// Severities of syslog (RFC 5424, section 6.2.1), by their number.
const SEVERITIES: [&str; 8] =
    ["emergency", "alert", "critical", "error", "warning", "notice", "info", "debug"];

/// Show the log of nodes' kernels
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl dmesg -n worker-1 --tail 50\n  \
    musterctl dmesg -n all -f --since 5m")]
pub(crate) struct Dmesg {
    /// Continue with new messages
    #[arg(short, long)]
    follow: bool,
    /// Only the last N messages, or `all` [default: all]
    #[arg(long, value_name = "N", value_parser = parse::tail)]
    tail: Option<parse::TailLines>,
    /// Only messages of the last time, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    since: Option<Duration>,
}

#[derive(Debug, Serialize)]
struct MessageView<'a> {
    #[serde(skip)]
    has_prefix: bool,
    node: &'a str,
    time: Option<String>,
    severity: &'static str,
    text: String,
}

impl Render for MessageView<'_> {
    fn text(&self) -> String {
        let Self { has_prefix, node, time, severity, text } = self;
        let prefix = if *has_prefix { format!("{node}: ") } else { String::new() };
        format!("{prefix}{} {severity}: {text}", time.as_deref().unwrap_or_default())
    }
}

impl Dmesg {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { follow, tail, since } = self;
        let tail = match tail {
            Some(parse::TailLines::Last(messages)) => Some(messages),
            Some(parse::TailLines::All) | None => None,
        };
        let since_ms = since.map_or_default(parse::milliseconds);
        let request = KernelLogRequest { follow, tail, since_ms };
        let (what, has_prefix) = ("read the kernel's log", !api.names_one_node());
        let opened =
            api.open_on_each_node(what, async |api| api.kernel_log(what, request).await).await?;
        let mut last = BTreeMap::new();
        show_streams(opened, what, out, |out, node, KernelLogReply { messages }| {
            for KernelMessage { sequence, time_ms, severity, text } in messages {
                let before = last.insert(node.to_owned(), sequence);
                let skipped = before.map_or(0, |before| sequence.saturating_sub(before + 1));
                if skipped > 0 {
                    print_notice(&format!(
                        "{node}: {skipped} messages skipped: overwritten before they were read"
                    ));
                }
                let severity = usize::try_from(severity).ok();
                let severity = severity.and_then(|number| SEVERITIES.get(number)).copied();
                let (time, severity) = (rfc3339(time_ms), severity.unwrap_or("unknown"));
                out.item(&MessageView { has_prefix, node, time, severity, text })?;
            }
            Ok(())
        })
        .await
    }
}
