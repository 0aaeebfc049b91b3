//! The options of commands that start a rollout, and its start.

use std::time::Duration;

use clap::{Args, ValueEnum};
use muster_messages::hello::NodeRole;
use muster_messages::operator::disruption::Kind;
use muster_messages::operator::rollout::{Node, Stage};
use muster_messages::operator::rollout_options::DrainPolicy as WirePolicy;
use muster_messages::operator::{
    Disruption, Member, Rollout, RolloutOptions, StartRolloutReply, StartRolloutRequest,
};

use super::view::{RolloutView, is_rollback, last_change};
use super::watch::{Goal, follow};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::parse;
use crate::client::{ApiClient, CallError, CallIdempotency};
use crate::clock::format_span;
use crate::output::{Printer, print_notice};

/// Advice for a rollout that cannot pass a small control plane.
const NEEDS_OUTAGE: &str = "It will wait indefinitely: with one or two control-plane nodes, no majority remains \
    while one is away.\ntry: musterctl rollout abort; then the same with --allow-outage";

/// Options of a rollout.
#[derive(Debug, Clone, Args)]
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
    /// URL (http), or exec:NAME of a program on the nodes, that must succeed before and after each node, or the
    /// rollout pauses; repeat it for several
    #[arg(long = "check", value_name = "CHECK")]
    checks: Vec<String>,
    /// Nodes that come first among those of their role
    #[arg(long, value_name = "NODE,…", value_delimiter = ',', value_parser = parse::node)]
    order: Vec<String>,
    /// Disrupt only workers with the same value of this label together
    #[arg(long, value_name = "LABEL")]
    group_by: Option<String>,
    #[arg(skip)]
    pub(crate) drain_policy: DrainPolicy,
    /// Show the plan, and what it would wait for; start nothing, and run no check
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Show the rollout until it is over or paused; it goes on without this command
    #[arg(long, short)]
    watch: bool,
}

/// The treatment of a node that is not drained after half of the deadline.
#[derive(Debug, Clone, Copy, Default, ValueEnum)]
pub(crate) enum DrainPolicy {
    /// Wait until the deadline; then uncordon the node and pause the rollout
    #[default]
    Pause,
    /// Leave the node out
    Skip,
    /// Go on with its pods
    Force,
}

impl DrainPolicy {
    fn to_wire(self) -> WirePolicy {
        match self {
            Self::Pause => WirePolicy::Unspecified,
            Self::Skip => WirePolicy::Skip,
            Self::Force => WirePolicy::Force,
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("--order and --group-by need feature level 3\ntry: musterctl version")]
struct OlderCluster;

impl CommandError for OlderCluster {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

fn nodes(text: &str) -> Result<u32, String> {
    parse::number(text, 1..=10_000, 1)
}

impl Start {
    /// Starts a rollout on the nodes that `--node` selects, or on all.
    pub(crate) async fn run(
        self,
        kind: Kind,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let nodes = api.selected_nodes("start the rollout").await?.unwrap_or_default();
        self.run_on(nodes, kind, api, out).await
    }

    /// Starts a rollout on these nodes; without any, on all.
    pub(crate) async fn run_on(
        self,
        nodes: Vec<String>,
        kind: Kind,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "start the rollout";
        // An older node would ignore these options.
        if (self.group_by.is_some() || !self.order.is_empty())
            && api.fetch_version(what).await?.feature_levels.unwrap_or_default().current < 3
        {
            return Err(OlderCluster.into());
        }
        let is_privileged = matches!(&kind, Kind::Rotate(_) | Kind::Shutdown(_) | Kind::Reset(_))
            || matches!(&kind, Kind::Reboot(reboot) if !reboot.os.is_empty());
        // Trust, reissue, drop.
        let phases = if matches!(kind, Kind::Rotate(_)) { 3 } else { 1 };
        let options = RolloutOptions {
            drain_policy: self.drain_policy.to_wire().into(),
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
            order: self.order,
            group_by: self.group_by.unwrap_or_default(),
        };
        let StartRolloutReply { rollout, waiting_for, warnings, conditions } = api
            .call(CallIdempotency::Idempotent, what, request, async |client, request| {
                if is_privileged {
                    client.start_privileged_rollout(request).await
                } else {
                    client.start_rollout(request).await
                }
            })
            .await
            .inspect_err(|error| {
                // A new command would start a second one.
                let may_run = error.is_transient() && !matches!(error, CallError::NoCluster { .. });
                if may_run && !self.dry_run {
                    print_notice("The rollout may have started: see `musterctl rollout list`.");
                }
            })?;
        for warning in warnings {
            print_notice(&format!("warning: {warning}"));
        }
        if self.watch && !self.dry_run {
            let goal = self.canary.map_or(Goal::AllNodes, |_| Goal::Canaries);
            return follow(rollout, goal, api, out).await;
        }
        let now = rollout.as_ref().map_or(0, last_change);
        let nodes = rollout.as_ref().map(|rollout| rollout.nodes.clone()).unwrap_or_default();
        let rounds = (phases, stages_left(rollout.as_ref()));
        let is_older_node = conditions.is_empty();
        out.show(&RolloutView::new(rollout, waiting_for, now).with_conditions(conditions))?;
        if self.dry_run {
            let members = api.list_members().await?.members;
            out.note(&estimate(&nodes, &members, self.settle, self.max_unavailable, rounds));
        } else if is_older_node && !self.allow_outage && out.is_table() {
            // The rollout has started, so a failure only omits the advice.
            if api.list_members().await.is_ok_and(|reply| needs_outage(&nodes, &reply.members)) {
                out.note(NEEDS_OUTAGE);
            }
        }
        Ok(())
    }
}

/// Returns the number of times that each control-plane node settles in an upgrade or a rollback.
fn stages_left(rollout: Option<&Rollout>) -> u64 {
    match rollout.map(|rollout| (rollout.stage(), is_rollback(rollout))) {
        Some((Stage::ApiServers, false) | (Stage::Kubelets, true)) => 3,
        Some((Stage::Controllers, _)) => 2,
        _ => 1,
    }
}

fn control_plane_names(members: &[Member]) -> Vec<&String> {
    members
        .iter()
        .filter(|member| member.role() == NodeRole::ControlPlane)
        .map(|member| &member.name)
        .collect()
}

/// Returns true if one of the nodes is in a control plane that has no majority without it.
fn needs_outage(nodes: &[Node], members: &[Member]) -> bool {
    let control_plane = control_plane_names(members);
    control_plane.len() < 3 && nodes.iter().any(|node| control_plane.contains(&&node.name))
}

/// Describes the duration of a plan, and the outage of a small control plane.
fn estimate(
    nodes: &[Node],
    members: &[Member],
    settle: Duration,
    max_unavailable: u32,
    (phases, stages): (u64, u64),
) -> String {
    let control_plane = control_plane_names(members);
    let single = nodes.iter().filter(|node| control_plane.contains(&&node.name)).count() as u64;
    let batches = (nodes.len() as u64 - single).div_ceil(max_unavailable.into());
    let steps = phases * (stages * single + batches);
    let time = format_span(steps * parse::milliseconds(settle));
    let outage = "\nWhile a control-plane node is away, neither Muster nor etcd nor the API of Kubernetes answers; \
        pods on other nodes keep running. That needs --allow-outage.";
    let outage = if needs_outage(nodes, members) { outage } else { "" };
    let factor = if steps == 1 { String::new() } else { format!("{steps} times ") };
    format!("It takes {time} to settle, plus {factor}the time that a node is away.{outage}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_counts_workers_in_batches_and_names_the_outage() {
        let nodes =
            ["cp-1", "a", "b", "c"].map(|name| Node { name: name.into(), ..Node::default() });
        let only = Member {
            name: "cp-1".into(),
            role: NodeRole::ControlPlane.into(),
            ..Member::default()
        };
        let (members, settle) = ([only], Duration::from_secs(10));
        assert!(estimate(&nodes, &members, settle, 2, (1, 3)).contains("plus 5 times"));
        assert!(estimate(&nodes[..1], &members, settle, 2, (1, 1)).contains("plus the time"));
        assert!(!needs_outage(&nodes[1..], &members));
        let text = estimate(&nodes, &members, settle, 2, (1, 1));
        assert!(
            text.starts_with("It takes 30")
                && text.contains("plus 3 times")
                && text.ends_with("--allow-outage."),
            "{text}"
        );
    }
}
