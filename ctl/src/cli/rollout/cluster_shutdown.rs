//! `shutdown --cluster`: every machine goes off at once. It is no rollout.

use std::time::Duration;

use clap::Args;
use muster_messages::operator::{NodeShutdown, ShutDownClusterRequest, ShutdownStep};
use muster_types::limits::SHUTDOWN_TIMES;
use muster_types::text::{counted, short_lines};
use serde::Serialize;

use crate::cli::confirm::{confirm, has_terminal};
use crate::cli::failure::{CommandFailure, ExitCode, Incomplete};
use crate::cli::parse;
use crate::client::ApiClient;
use crate::output::{Printer, ProgressDisplay, Render, print_notice, table};

const WHAT: &str = "shut the cluster down";

/// The arguments of a rollout, which have no meaning here.
const OF_ROLLOUTS: [&str; 12] = [
    "name",
    "drain_policy",
    "settle",
    "deadline",
    "canary",
    "max_unavailable",
    "allow_outage",
    "windows",
    "checks",
    "gates",
    "order",
    "group_by",
];

#[derive(Debug, Args)]
pub(crate) struct ClusterShutdown {
    /// Switch all machines off, the clients of storage first; drains nothing, and needs no quorum
    #[arg(long, conflicts_with_all = OF_ROLLOUTS)]
    pub(super) cluster: bool,
    /// With --cluster: time until the machines are off, from 30s to 1h
    #[arg(long, value_name = "DURATION", value_parser = within, default_value = "5m")]
    #[arg(requires = "cluster", conflicts_with = "name")]
    within: Duration,
    /// With --cluster: shut down without a question
    #[arg(long, requires = "cluster", conflicts_with = "name")]
    yes: bool,
}

fn within(text: &str) -> Result<Duration, String> {
    let time = Some(parse::duration(text)?).filter(|time| SHUTDOWN_TIMES.contains(time));
    time.ok_or_else(|| format!("{text:?} is not between 30s and 1h"))
}

impl ClusterShutdown {
    pub(super) async fn run(
        self,
        dry_run: bool,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        if !self.yes && !dry_run {
            let mut question = String::new();
            if has_terminal() {
                let plan = self.call(true, api).await?;
                question = format!(
                    "{}\nStop all pods, and switch {} off?",
                    short_lines(plan.problems()),
                    counted(plan.nodes.len(), "machine")
                );
            }
            confirm(false, "this stops all pods and machines", question.trim_start())?;
        }
        let view = self.call(dry_run, api).await?;
        out.show(&view)?;
        Incomplete::check(&view.problems(), ExitCode::Failed)
    }

    async fn call(&self, dry_run: bool, api: &mut ApiClient) -> Result<View, CommandFailure> {
        let within_ms = parse::milliseconds(self.within);
        let request = ShutDownClusterRequest { within_ms, dry_run, ..Default::default() };
        let mut replies = api.shut_down_cluster(WHAT, request).await?;
        let (mut progress, mut nodes) = (ProgressDisplay::new(), Vec::new());
        let ended = loop {
            // A machine that goes off closes no connection.
            let limit = if have_stopped(&nodes) { api.timeout() } else { self.within };
            match tokio::time::timeout(limit, replies.message()).await {
                Ok(Ok(Some(reply))) => nodes = reply.nodes,
                Ok(Ok(None)) => break Ok(()),
                Ok(Err(status)) => break Err(status),
                Err(_) => break Err(tonic::Status::deadline_exceeded("the node has gone silent")),
            }
            if !dry_run {
                progress.update("cluster", &describe(&nodes));
            }
        };
        progress.finish();
        // The node that answers, or the worker in between, goes off too.
        if let Err(status) = ended
            && !have_stopped(&nodes)
        {
            if !dry_run {
                print_notice(
                    "Each node that has the order goes on alone. Repeat the command to reach the others.",
                );
            }
            return Err(api.stream_failure(WHAT, &status).into());
        }
        let nodes = nodes.into_iter().map(|node| NodeView::new(node, dry_run)).collect();
        Ok(View { dry_run, nodes })
    }
}

/// Returns true if no node that answers has pods left.
fn have_stopped(nodes: &[NodeShutdown]) -> bool {
    slowest(nodes).is_some_and(|step| step >= ShutdownStep::Pods)
}

fn slowest(nodes: &[NodeShutdown]) -> Option<ShutdownStep> {
    nodes.iter().filter(|node| node.call_error.is_empty()).map(NodeShutdown::completed).min()
}

fn describe(nodes: &[NodeShutdown]) -> String {
    let step = slowest(nodes).unwrap_or_default();
    let work = match step {
        ShutdownStep::Unspecified => "stopping the pods with network file systems",
        ShutdownStep::FileVolumes => "stopping the pods with network disks",
        ShutdownStep::BlockVolumes => "stopping all other pods",
        ShutdownStep::Pods | ShutdownStep::PowerOff => return "switching off".to_owned(),
    };
    let busy = nodes.iter().filter(|node| node.call_error.is_empty() && node.completed() == step);
    format!("{work} on {}", counted(busy.count(), "node"))
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct View {
    dry_run: bool,
    nodes: Vec<NodeView>,
}

#[derive(Debug, Serialize)]
struct NodeView {
    name: String,
    /// `ready` in a dry run, `switching-off`, `stays-on`, `unconfirmed` or `unreached`.
    state: &'static str,
    problems: Vec<String>,
}

impl NodeView {
    fn new(node: NodeShutdown, dry_run: bool) -> Self {
        let has_stopped = node.completed() >= ShutdownStep::Pods;
        let NodeShutdown { name, is_reached, call_error, driver_error, mut problems, .. } = node;
        let (state, why) = if !is_reached {
            ("unreached", Some(format!("its pods are not stopped: {call_error}")))
        } else if !driver_error.is_empty() {
            ("stays-on", Some(format!("its machine stays on: {driver_error}")))
        } else if dry_run {
            ("ready", None)
        } else if has_stopped {
            ("switching-off", None)
        } else {
            ("unconfirmed", Some("it has the order, and has not reported its end".to_owned()))
        };
        problems.extend(why);
        Self { name, state, problems }
    }
}

impl View {
    fn problems(&self) -> Vec<String> {
        let all = self.nodes.iter().flat_map(|node| {
            node.problems.iter().map(|problem| format!("{}: {problem}", node.name))
        });
        all.collect()
    }
}

impl Render for View {
    fn text(&self) -> String {
        table(["NODE", "STATE"], self.nodes.iter().map(|it| [it.name.clone(), it.state.to_owned()]))
    }

    fn prose(&self) -> String {
        if self.dry_run {
            return "Nothing was stopped.".to_owned();
        }
        "To start the cluster, switch its machines on in any order. Restart those that have stayed on."
            .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_has_stopped_its_pods_and_has_a_driver_counts_as_done() {
        let node = |completed: ShutdownStep, call_error: &str, driver_error: &str| NodeShutdown {
            is_reached: true,
            completed: completed.into(),
            call_error: call_error.to_owned(),
            driver_error: driver_error.to_owned(),
            ..NodeShutdown::default()
        };
        for (node, state, is_done) in [
            (node(ShutdownStep::Pods, "silent", ""), "switching-off", true),
            (node(ShutdownStep::FileVolumes, "silent", ""), "unconfirmed", false),
            (node(ShutdownStep::PowerOff, "", "no driver"), "stays-on", false),
            (NodeShutdown::default(), "unreached", false),
        ] {
            let view = NodeView::new(node, false);
            assert_eq!((view.state, view.problems.is_empty()), (state, is_done));
        }
    }
}
