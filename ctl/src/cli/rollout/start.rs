//! The options of commands that start a rollout, and its start.

use std::time::Duration;

use clap::{Args, ValueEnum};
use muster_messages::hello::NodeRole;
use muster_messages::operator::disruption::{Kind, RestartNode};
use muster_messages::operator::rollout::{Node, Stage};
use muster_messages::operator::rollout_options::DrainPolicy as WirePolicy;
use muster_messages::operator::{
    Disruption, Member, Rollout, RolloutOptions, StartRolloutReply, StartRolloutRequest,
};
use muster_types::gate::{GATE_CHECK, Gate};
use muster_types::kubernetes::restarts_without_outage;
use muster_types::text::counted;

use super::components::ComponentChange;
use super::restarted::{MUSTERD, Restarted};
use super::view::{RolloutView, is_rollback, last_change};
use super::watch::{Goal, follow};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::parse;
use crate::client::{ApiClient, CallError};
use crate::clock::format_span;
use crate::output::{Printer, print_notice};

const WHAT: &str = "start the rollout";

const OUTAGE: &str = "While a control-plane node is away, neither Muster nor etcd nor the API of Kubernetes answers; \
    pods on other nodes keep running. That needs --allow-outage.";

/// Control-plane nodes that keep a quorum while one of them is away.
pub(crate) const MIN_REDUNDANT: usize = 3;

/// Options of a rollout.
#[derive(Debug, Clone, Args)]
pub(crate) struct Start {
    /// Time for which nodes must be ready before the next one follows
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, default_value = "10s")]
    settle: Duration,
    /// Time after which a node that is not ready again pauses the rollout; its pods then get the same time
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
    /// Wait before each node until an object of Kubernetes has a condition or a value, such as
    /// "deployments.apps/shop/web condition=Available"; repeat it for several
    #[arg(long = "gate", value_name = "GATE")]
    gates: Vec<Gate>,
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

/// Reason why a rollout is not started.
#[derive(Debug, thiserror::Error)]
enum StartRefusal {
    #[error(
        "the rollout could never proceed, and was not started: with {}, no quorum remains while one is away\n\
         try: the same with --allow-outage; meanwhile the APIs do not answer, and pods on other nodes keep running",
        counted(*.0, "control-plane node")
    )]
    NeedsOutage(usize),
}

impl CommandError for StartRefusal {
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
        let nodes = api.selected_nodes(WHAT).await?.unwrap_or_default();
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
        let request = self.request(nodes, kind);
        if !self.dry_run {
            self.check_quorum(&request, api).await?;
        }
        let reply = send(request, api).await?;
        if self.watch && !self.dry_run {
            return follow(reply.rollout, self.goal(), api, out).await;
        }
        self.show(reply, None, api, out).await
    }

    /// Like [`Self::run`]. A dry run also shows the components that change.
    pub(crate) async fn run_upgrade(
        self,
        (kind, changes): (Kind, Vec<ComponentChange>),
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        if !self.dry_run {
            return self.run(kind, api, out).await;
        }
        let nodes = api.selected_nodes(WHAT).await?.unwrap_or_default();
        let reply = send(self.request(nodes, kind), api).await?;
        self.show(reply, Some(changes), api, out).await
    }

    /// Returns the plan of a rollout, and shows nothing.
    pub(crate) async fn plan(
        &self,
        kind: Kind,
        api: &mut ApiClient,
    ) -> Result<StartRolloutReply, CommandFailure> {
        let nodes = api.selected_nodes(WHAT).await?.unwrap_or_default();
        let request = self.request(nodes, kind);
        Ok(call(StartRolloutRequest { dry_run: true, ..request }, api).await?)
    }

    /// Starts a rollout on all nodes with the default options, as a step of another command. Shows only warnings.
    pub(crate) async fn with_defaults(
        kind: Kind,
        allow_outage: bool,
        api: &mut ApiClient,
    ) -> Result<(), CommandFailure> {
        Self::defaults(allow_outage).send_quietly(Vec::new(), kind, api).await.map(drop)
    }

    pub(super) fn defaults(allow_outage: bool) -> Self {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            start: Start,
        }
        Self { allow_outage, ..<Line as clap::Parser>::parse_from(["musterctl"]).start }
    }

    /// Returns these options with at least this time for each node.
    pub(super) fn with_deadline(self, least: Duration) -> Self {
        Self { deadline: self.deadline.max(least), ..self }
    }

    /// Starts a rollout on these nodes; without any, on all. Shows only warnings.
    pub(super) async fn send_quietly(
        &self,
        nodes: Vec<String>,
        kind: Kind,
        api: &mut ApiClient,
    ) -> Result<StartRolloutReply, CommandFailure> {
        send(self.request(nodes, kind), api).await
    }

    /// Returns these options with `--watch`.
    pub(crate) fn watching(self) -> Self {
        Self { watch: true, ..self }
    }

    /// Follows a rollout that an earlier command has started. A dry run only shows it.
    pub(crate) async fn attach(
        self,
        rollout: Rollout,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        if self.dry_run {
            return Self::show_only(Some(rollout), out);
        }
        follow(Some(rollout), self.goal(), api, out).await
    }

    /// Shows a rollout instead of starting one.
    pub(crate) fn show_only(
        rollout: Option<Rollout>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let now = rollout.as_ref().map_or(0, last_change);
        Ok(out.show(&RolloutView::new(rollout, Vec::new(), now))?)
    }

    /// Fails if no rollout with these options could start now.
    pub(crate) async fn check_options(&self, api: &mut ApiClient) -> Result<(), CommandFailure> {
        let request = self.plan_of_restart(api).await?;
        self.check_quorum(&request, api).await?;
        send(request, api).await.map(drop)
    }

    /// Shows the plan of an upgrade whose release the cluster does not have yet.
    pub(crate) async fn preview(
        &self,
        (kind, changes): (Kind, Vec<ComponentChange>),
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let request = self.plan_of_restart(api).await?;
        let mut reply = send(request, api).await?;
        if let Some(plan) = &mut reply.rollout {
            plan.disruption = Some(Disruption { kind: Some(kind) });
        }
        self.show(reply, Some(changes), api, out).await
    }

    /// A restart has the order and the gates of an upgrade, and needs no release.
    async fn plan_of_restart(
        &self,
        api: &mut ApiClient,
    ) -> Result<StartRolloutRequest, CommandFailure> {
        let nodes = api.selected_nodes(WHAT).await?.unwrap_or_default();
        let request = self.request(nodes, Kind::RestartNode(RestartNode {}));
        Ok(StartRolloutRequest { dry_run: true, ..request })
    }

    pub(crate) const fn has_canaries(&self) -> bool {
        self.canary.is_some()
    }

    fn goal(&self) -> Goal {
        self.canary.map_or(Goal::AllNodes, |_| Goal::Canaries)
    }

    fn request(&self, nodes: Vec<String>, kind: Kind) -> StartRolloutRequest {
        let options = RolloutOptions {
            drain_policy: self.drain_policy.to_wire().into(),
            settle_ms: parse::milliseconds(self.settle),
            deadline_ms: parse::milliseconds(self.deadline),
            max_unavailable: self.max_unavailable,
            canaries: self.canary.unwrap_or(0),
            // The gate still waits until all other control-plane nodes are ready.
            allow_outage: self.allow_outage || is_without_outage(Some(&kind)),
            windows: self.windows.clone(),
            checks: self
                .checks
                .iter()
                .cloned()
                .chain(self.gates.iter().map(|gate| format!("{GATE_CHECK}{gate}")))
                .collect(),
        };
        StartRolloutRequest {
            nonce: rand::random(),
            disruption: Some(Disruption { kind: Some(kind) }),
            options: Some(options),
            nodes,
            dry_run: self.dry_run,
            order: self.order.clone(),
            group_by: self.group_by.clone().unwrap_or_default(),
        }
    }

    /// Refuses a rollout that would wait for a quorum for ever. A node would start it.
    async fn check_quorum(
        &self,
        request: &StartRolloutRequest,
        api: &mut ApiClient,
    ) -> Result<(), CommandFailure> {
        let kind = request.disruption.as_ref().and_then(|disruption| disruption.kind.as_ref());
        if self.allow_outage || is_without_outage(kind) {
            return Ok(());
        }
        let members = api.list_members_for(WHAT).await?.members;
        let count = control_plane_names(&members).len();
        let is_worker = |name: &String| {
            members.iter().any(|one| one.name == *name && one.role() == NodeRole::Worker)
        };
        let is_of_workers = !matches!(kind, Some(Kind::Rotate(_)))
            && !request.nodes.is_empty()
            && request.nodes.iter().all(is_worker);
        if count >= MIN_REDUNDANT || is_of_workers {
            return Ok(());
        }
        // Only the plan has the nodes of a rotation or a rollback. Its own refusals come first.
        let plan = call(StartRolloutRequest { dry_run: true, ..request.clone() }, api).await?;
        if needs_outage(&plan.rollout.unwrap_or_default().nodes, &members) {
            return Err(StartRefusal::NeedsOutage(count).into());
        }
        Ok(())
    }

    async fn show(
        &self,
        reply: StartRolloutReply,
        changes: Option<Vec<ComponentChange>>,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let StartRolloutReply { rollout, waiting_for, conditions, .. } = reply;
        let now = rollout.as_ref().map_or(0, last_change);
        let nodes = rollout.as_ref().map_or_default(|rollout| rollout.nodes.clone());
        let kind = rollout.as_ref().and_then(|rollout| rollout.disruption.as_ref()?.kind.as_ref());
        // Trust, reissue, drop.
        let phases = if matches!(kind, Some(Kind::Rotate(_))) { 3 } else { 1 };
        let rounds = (phases, stages_left(rollout.as_ref()));
        let may_cause_outage = !is_without_outage(kind);
        let restarts = match rollout.as_ref().filter(|_| self.dry_run) {
            Some(plan) => Restarted::of(plan, api).await?,
            None => Vec::new(),
        };
        let view = RolloutView::new(rollout, waiting_for, now).with_conditions(conditions);
        out.show(&view.with_changes(changes).with_restarts(restarts))?;
        if self.dry_run {
            let members = api.list_members().await?.members;
            out.note(&estimate(&nodes, &members, self.settle, self.max_unavailable, rounds));
            if may_cause_outage && needs_outage(&nodes, &members) {
                out.note(OUTAGE);
            }
        }
        Ok(())
    }
}

async fn call(
    request: StartRolloutRequest,
    api: &mut ApiClient,
) -> Result<StartRolloutReply, CallError> {
    let kind = request.disruption.as_ref().and_then(|disruption| disruption.kind.as_ref());
    let is_privileged = matches!(kind, Some(Kind::Rotate(_) | Kind::Shutdown(_) | Kind::Reset(_)))
        || matches!(kind, Some(Kind::Reboot(reboot)) if !reboot.os.is_empty());
    if is_privileged {
        api.start_privileged_rollout(WHAT, request).await
    } else {
        api.start_rollout(WHAT, request).await
    }
}

/// Like [`call`], and prints the warnings.
async fn send(
    request: StartRolloutRequest,
    api: &mut ApiClient,
) -> Result<StartRolloutReply, CommandFailure> {
    let reply = match call(request.clone(), api).await {
        Err(error)
            if !request.dry_run
                && error.is_transient()
                && !matches!(error, CallError::NoCluster { .. }) =>
        {
            // A dry run with the same nonce starts nothing, and returns the rollout if that has started.
            let asked = call(StartRolloutRequest { dry_run: true, ..request }, api).await;
            match asked {
                Ok(reply) if reply.rollout.as_ref().is_some_and(|rollout| rollout.id != 0) => reply,
                Ok(_) => {
                    print_notice("The rollout has not started.");
                    return Err(error.into());
                }
                Err(_) => {
                    // A new command would start a second one.
                    print_notice("The rollout may have started: see `musterctl rollout list`.");
                    return Err(error.into());
                }
            }
        }
        reply => reply?,
    };
    for warning in &reply.warnings {
        print_notice(&format!("warning: {warning}"));
    }
    Ok(reply)
}

/// Returns the number of times that each control-plane node settles in an upgrade or a rollback.
fn stages_left(rollout: Option<&Rollout>) -> u64 {
    match rollout.map(|rollout| (rollout.stage(), is_rollback(rollout))) {
        Some((Stage::ApiServers, false) | (Stage::Kubelets, true)) => 3,
        Some((Stage::Controllers, _)) => 2,
        _ => 1,
    }
}

pub(super) fn control_plane_names(members: &[Member]) -> Vec<&String> {
    members
        .iter()
        .filter(|member| member.role() == NodeRole::ControlPlane)
        .map(|member| &member.name)
        .collect()
}

/// Returns true if one of the nodes is in a control plane that has no majority without it.
fn needs_outage(nodes: &[Node], members: &[Member]) -> bool {
    let control_plane = control_plane_names(members);
    control_plane.len() < MIN_REDUNDANT
        && nodes.iter().any(|node| control_plane.contains(&&node.name))
}

fn is_without_outage(kind: Option<&Kind>) -> bool {
    matches!(kind, Some(Kind::RestartUnit(restart)) if restart.unit == MUSTERD || restarts_without_outage(&restart.unit))
}

/// Describes the duration of a plan.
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
    let factor = if steps == 1 { String::new() } else { format!("{steps} times ") };
    format!("It takes {time} to settle, plus {factor}the time that a node is away.")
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
        assert!(text.starts_with("It takes 30") && text.contains("plus 3 times"), "{text}");
        assert!(needs_outage(&nodes, &members));
    }
}
