//! `cordon`, `uncordon` and `drain`.

use std::time::Duration;

use clap::{Args, Subcommand};
use muster_messages::operator::{
    CordonNodeRequest, CordonReply, DrainNodeReply, DrainNodeRequest, UncordonNodeRequest,
};
use serde::Serialize;

use super::status::CordonView;
use crate::cli::failure::CommandFailure;
use crate::cli::{candidates, parse};
use crate::client::{ApiClient, CallError};
use crate::output::{Printer, ProgressDisplay, Render};

#[derive(Debug, Subcommand)]
pub(crate) enum SchedulingCommand {
    /// Keep new pods away from a node, until `uncordon`
    #[command(after_help = "Examples:\n  musterctl cordon worker-1")]
    Cordon(Target),
    /// Let a node take new pods again
    #[command(after_help = "Examples:\n  musterctl uncordon worker-1")]
    Uncordon(Target),
    Drain(Drain),
}

#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Name or node id of the member
    #[arg(value_name = "NODE", value_parser = parse::node, add = candidates::members())]
    name: String,
}

/// Cordon a node and evict its pods, within their disruption budgets
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl drain worker-1\n  \
    musterctl drain worker-1 --deadline 30m")]
pub(crate) struct Drain {
    #[command(flatten)]
    target: Target,
    /// Time after which it fails, and names the pod that has not left
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse::duration)]
    deadline: Duration,
}

impl SchedulingCommand {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let (node, reply) = match self {
            Self::Drain(drain) => return drain.run(api, out).await,
            Self::Cordon(target) => {
                let request = CordonNodeRequest {};
                let what = "cordon the node";
                let node = target.select(api, what).await?;
                let call = api.cordon_node(what, request).await?;
                (node, call)
            }
            Self::Uncordon(target) => {
                let request = UncordonNodeRequest {};
                let what = "uncordon the node";
                let node = target.select(api, what).await?;
                let call = api.uncordon_node(what, request).await?;
                (node, call)
            }
        };
        let CordonReply { cordon } = reply;
        let by_rollout = cordon.as_ref().is_some_and(|cordon| cordon.by_rollout);
        Ok(out.show(&Cordoned { node, cordon: cordon.map(CordonView::from), by_rollout })?)
    }
}

impl Target {
    /// Makes the next calls about this node, and returns its name.
    async fn select(self, api: &mut ApiClient, what: &'static str) -> Result<String, CallError> {
        api.select_node(self.name);
        api.fix_target_node(what).await
    }
}

impl Drain {
    async fn run(self, api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let what = "drain the node";
        let node = self.target.select(api, what).await?;
        let request = DrainNodeRequest { deadline_ms: parse::milliseconds(self.deadline) };
        let mut replies = api.drain_node(what, request).await?;
        let (mut progress, mut last) = (ProgressDisplay::new(), None);
        let ended = loop {
            match replies.message().await {
                Ok(Some(reply)) => {
                    if let Some(first) = reply.waiting.first() {
                        progress.update(&node, &format!("{} left; {first}", reply.waiting_count));
                    }
                    last = Some(reply);
                }
                ended => break ended,
            }
        };
        progress.finish();
        ended.map_err(|status| api.stream_failure(what, &status))?;
        let DrainNodeReply { staying, staying_count, .. } = last
            .filter(|last| last.waiting.is_empty())
            .ok_or_else(|| api.invalid_reply("the drain has ended without a result"))?;
        Ok(out.show(&Drained { node, staying, staying_count })?)
    }
}

#[derive(Debug, Serialize)]
struct Cordoned {
    node: String,
    cordon: Option<CordonView>,
    #[serde(skip)]
    by_rollout: bool,
}

impl Render for Cordoned {
    fn prose(&self) -> String {
        let node = &self.node;
        match self.cordon {
            None => format!("{node} takes new pods."),
            Some(_) if self.by_rollout => format!(
                "{node} stays cordoned until its turn in a rollout is over. The rollout then uncordons it: \
                 see `musterctl rollout status`."
            ),
            Some(_) => format!("{node} takes no new pods until `musterctl uncordon {node}`."),
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Drained {
    node: String,
    staying: Vec<String>,
    staying_count: u32,
}

impl Render for Drained {
    fn prose(&self) -> String {
        let Self { node, staying, staying_count } = self;
        let drained =
            format!("{node} is drained. It takes no new pods until `musterctl uncordon {node}`.");
        if staying.is_empty() {
            return drained;
        }
        format!("{drained}\nPods that still run there: {staying_count}\n  {}", staying.join("\n  "))
    }
}
