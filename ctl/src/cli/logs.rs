//! `logs`: the log of a unit or of `musterd`, of one or several nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use muster_messages::operator::{LogsReply, LogsRequest};
use muster_types::text::counted;

use super::failure::{CommandFailure, ExitCode, Incomplete};
use super::streams::{LinePrinter, show_streams};
use super::{candidates, parse};
use crate::client::ApiClient;
use crate::output::{Printer, print_notice};

/// Lines that are shown without `--tail` and `--since`.
const DEFAULT_TAIL: u32 = 100;

/// Show the log of a unit, or of musterd
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl logs etcd -n cp-2\n  \
    musterctl logs musterd -n all -f               follow every node's musterd\n  \
    musterctl logs etcd -n all --since 10m --grep error")]
pub(crate) struct Logs {
    /// Name of the unit, as `musterctl services` lists it; on Muster OS also `journal`
    #[arg(value_name = "UNIT", add = candidates::units())]
    unit: String,
    /// Continue with new lines, across restarts of the unit
    #[arg(short, long)]
    follow: bool,
    /// Only the last N lines, or `all` [default: 100 without --since]
    #[arg(long, value_name = "N", value_parser = parse::tail)]
    tail: Option<parse::TailLines>,
    /// Only lines of the last time, such as 10m, by the times that the lines state
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    since: Option<Duration>,
    /// Only lines that contain this text
    #[arg(long, value_name = "TEXT")]
    grep: Option<String>,
    /// With the unit `journal` of Muster OS: the boot before
    #[arg(short, long, conflicts_with = "follow")]
    previous: bool,
}

impl Logs {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { unit, follow, tail, since, grep, previous } = self;
        let request = LogsRequest {
            unit,
            follow,
            tail: parse::TailLines::lines(tail, since, DEFAULT_TAIL),
            since_ms: since.map_or_default(parse::milliseconds),
            contains: grep.unwrap_or_default(),
            previous_boot: previous,
        };
        let what = "read the log";
        let mut printer = LinePrinter::new(!api.names_one_node());
        let opened =
            api.open_on_each_node(what, async |api| api.logs(what, request.clone()).await).await?;
        let mut gaps = BTreeSet::new();
        let shown = show_streams(opened, what, out, |out, node, reply: LogsReply| {
            let LogsReply { skipped_lines, text } = reply;
            if skipped_lines > 0 {
                gaps.insert(format!("lines of {node} were skipped"));
                print_notice(&format!(
                    "{node}: {} skipped: the log was deleted before it was read",
                    counted(skipped_lines, "line")
                ));
            }
            printer.add(out, node, &text)
        })
        .await;
        let finished = printer.finish(out);
        shown?;
        finished?;
        Incomplete::check(&Vec::from_iter(gaps), ExitCode::Failed)
    }
}
