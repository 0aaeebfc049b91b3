//! The options of commands that start a rollout, and its start.

use std::time::Duration;

use clap::Args;
use muster_messages::operator::disruption::Kind;
use muster_messages::operator::{
    Disruption, RolloutOptions, StartRolloutReply, StartRolloutRequest,
};

use super::view::{RolloutView, last_change};
use super::watch::follow;
use crate::cli::failure::Failure;
use crate::cli::parse;
use crate::client::{Api, CallKind};
use crate::output::Output;

/// Options of a rollout.
#[derive(Debug, Args)]
pub(crate) struct Start {
    /// Time for which nodes must be ready before the next one follows
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, default_value = "10s")]
    settle: Duration,
    /// Time after which a node that is not ready again pauses the rollout
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, default_value = "5m")]
    deadline: Duration,
    /// Pause after this number of nodes, until `musterctl rollout resume`
    #[arg(long, value_name = "NUMBER", value_parser = nodes)]
    canary: Option<u32>,
    /// Number of workers at a time; control-plane nodes follow one after the other
    #[arg(long, value_name = "NUMBER", value_parser = nodes, default_value = "1")]
    max_unavailable: u32,
    /// Go on although the cluster has no majority meanwhile; with one or two control-plane nodes, it never
    /// has
    #[arg(long)]
    allow_outage: bool,
    /// Disrupt nodes only at these times of the week, such as "sat,sun 22:00-04:00 Europe/Berlin"; repeat it for
    /// several
    #[arg(long = "window", value_name = "WINDOW")]
    windows: Vec<String>,
    /// URL (http) that must answer with success before and after each node, or the rollout pauses; repeat it for
    /// several
    #[arg(long = "check", value_name = "URL")]
    checks: Vec<String>,
    /// Show the plan, and what it would wait for; start nothing
    #[arg(long)]
    dry_run: bool,
    /// Show the rollout until it is over or paused; it goes on without this command
    #[arg(long, short)]
    watch: bool,
}

fn nodes(text: &str) -> Result<u32, String> {
    parse::number(text, 1..=10_000, 1)
}

impl Start {
    /// Starts a rollout on the nodes that `--node` selects, or on all.
    pub(crate) async fn run(
        self,
        kind: Kind,
        api: &mut Api,
        out: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let what = "start the rollout";
        let nodes = api.selected_nodes(what).await?.unwrap_or_default();
        let options = RolloutOptions {
            settle_ms: parse::milliseconds(self.settle),
            deadline_ms: parse::milliseconds(self.deadline),
            max_unavailable: self.max_unavailable,
            canaries: self.canary.unwrap_or(0),
            allow_outage: self.allow_outage,
            windows: self.windows,
            checks: self.checks,
        };
        let request = StartRolloutRequest {
            nonce: rand::random(),
            disruption: Some(Disruption { kind: Some(kind) }),
            options: Some(options),
            nodes,
            dry_run: self.dry_run,
        };
        let StartRolloutReply { rollout, waiting_for } = api
            .call(CallKind::Idempotent, what, request, async |client, request| {
                client.start_rollout(request).await
            })
            .await?;
        if self.watch && !self.dry_run {
            return follow(api, out).await;
        }
        let now = rollout.as_ref().map_or(0, last_change);
        Ok(out.show(&RolloutView::new(rollout, waiting_for, now))?)
    }
}
