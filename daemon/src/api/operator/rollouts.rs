//! Operator calls about rollouts.

use std::time::Duration;

use muster_messages::operator as wire;
use muster_messages::operator::control_rollout_request::Action;
use muster_release::{Architecture, Digest};
use muster_state::command::{ControlRollout, RolloutAction, StartRollout};
use muster_state::rollout::{
    Disruption, MaintenanceWindow, Rollout, RolloutDecision, RolloutObservation, RolloutOptions,
    RolloutPhase, SettleTime, next_step, obstacles, view,
};
use muster_state::{Actor, ClusterState, Command, Refusal, RefusalKind};
use muster_types::kubernetes::WORKER_UNITS;
use muster_types::{DurationMillis, LogIndex, NodeId, NodeSelector};
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, refusal_status};
use crate::api::status::unavailable;
use crate::clock::cluster_now;
use crate::rollout_observer::{RolloutObserver, relevant};
use crate::user_check;

/// Defaults of the options.
const SETTLE: Duration = Duration::from_secs(10);
const DEADLINE: Duration = Duration::from_mins(5);

impl OperatorContext {
    pub(super) async fn start_rollout(
        &self,
        caller: &CallContext,
        request: wire::StartRolloutRequest,
    ) -> Result<wire::StartRolloutReply, Status> {
        let state = self.current().await?;
        let dry_run = request.dry_run;
        let start = parse_start(&state, caller.actor, request).map_err(refusal_status)?;
        let nonce = start.nonce;
        let started = |state: &ClusterState| {
            let found = state.rollouts().find(|rollout| rollout.nonce == nonce)?;
            Some(wire::StartRolloutReply {
                rollout: Some(view::rollout(state, found)),
                waiting_for: Vec::new(),
            })
        };
        if let Some(reply) = started(&state) {
            return Ok(reply);
        }
        let planned = state.planned_rollout(&start).map_err(refusal_status)?;
        if dry_run {
            let waiting_for = self.waiting_for(&state, &planned).await?;
            let rollout = Some(view::rollout(&state, &planned));
            return Ok(wire::StartRolloutReply { rollout, waiting_for });
        }
        self.propose(Command::StartRollout(Box::new(start))).await?;
        let state = self.current().await?;
        started(&state).ok_or_else(|| Status::internal("the rollout is no longer known"))
    }

    pub(super) async fn control_rollout(
        &self,
        caller: &CallContext,
        request: wire::ControlRolloutRequest,
    ) -> Result<wire::ControlRolloutReply, Status> {
        let state = self.current().await?;
        let control = parse_control(&state, caller.actor, &request).map_err(refusal_status)?;
        let id = control.rollout;
        self.propose(Command::ControlRollout(control)).await?;
        let state = self.current().await?;
        let rollout = state.rollouts().find(|rollout| rollout.id == id);
        Ok(wire::ControlRolloutReply { rollout: rollout.map(|found| view::rollout(&state, found)) })
    }

    pub(super) async fn list_rollouts(
        &self,
        _: &CallContext,
        _: wire::ListRolloutsRequest,
    ) -> Result<wire::ListRolloutsReply, Status> {
        let state = self.current().await?;
        let waiting_for = match state.rollout() {
            Some(rollout) => self.waiting_for(&state, rollout).await?,
            None => Vec::new(),
        };
        let rollouts = state.rollouts().map(|rollout| view::rollout(&state, rollout)).collect();
        let now_ms = cluster_now(&state).as_millis();
        Ok(wire::ListRolloutsReply { rollouts, waiting_for, now_ms })
    }

    pub(super) async fn check_disruption(
        &self,
        _: &CallContext,
        request: wire::CheckDisruptionRequest,
    ) -> Result<wire::CheckDisruptionReply, Status> {
        let state = self.current().await?;
        let nodes = select(&state, &request.nodes, "all").map_err(refusal_status)?;
        let observed = self.observe(&state, nodes.clone()).await?;
        let nodes = nodes.iter().map(|node| {
            let slot = state.check_slot(node).err().map(|refusal| refusal.message);
            let others = obstacles(&state, &observed, node, (SettleTime(Duration::ZERO), false));
            let (name, obstacles) =
                (state.name_or_id(node), slot.into_iter().chain(others).collect());
            wire::check_disruption_reply::Node { name, obstacles }
        });
        Ok(wire::CheckDisruptionReply { nodes: nodes.collect() })
    }

    /// Returns what a rollout waits for, or would wait for.
    async fn waiting_for(
        &self,
        state: &ClusterState,
        rollout: &Rollout,
    ) -> Result<Vec<String>, Status> {
        if rollout.phase != RolloutPhase::Running && rollout.disrupted().next().is_none() {
            return Ok(Vec::new());
        }
        let undrained = self.node_calls.status.status.get(|node| node.kubernetes.undrained.clone());
        let observed = self.observe(state, relevant(state, rollout)).await?;
        Ok(match next_step(state, rollout, &observed, cluster_now(state)) {
            RolloutDecision::Wait(reasons) => [undrained, reasons].concat(),
            RolloutDecision::Propose(_) | RolloutDecision::HandOver => Vec::new(),
        })
    }

    async fn observe(
        &self,
        state: &ClusterState,
        nodes: Vec<NodeId>,
    ) -> Result<RolloutObservation, Status> {
        let mut observer = RolloutObserver::new(&self.group, &self.endpoint, &self.node_calls);
        observer.observe(state, nodes).await.map_err(|error| unavailable(&error))
    }
}

/// Returns the nodes that these texts select, each once. `all` stands for an empty list.
fn select(state: &ClusterState, texts: &[String], all: &str) -> Result<Vec<NodeId>, Refusal> {
    let mut nodes = Vec::new();
    let all = [all.to_owned()];
    for text in if texts.is_empty() { &all } else { texts } {
        let role = match text.parse() {
            Ok(NodeSelector::Role(role)) => Some(role),
            _ => None,
        };
        if text == "all" || role.is_some() {
            let selected =
                state.members().filter(|member| role.is_none_or(|role| member.role == role));
            let mut selected: Vec<_> = selected.collect();
            selected.sort_unstable_by_key(|member| &member.name);
            nodes.extend(selected.into_iter().map(|member| member.id));
        } else {
            nodes.push(state.find(text)?.id);
        }
    }
    let mut seen = std::collections::BTreeSet::new();
    nodes.retain(|node| seen.insert(*node));
    Ok(nodes)
}

pub(super) fn parse_start(
    state: &ClusterState,
    by: Actor,
    request: wire::StartRolloutRequest,
) -> Result<StartRollout, Refusal> {
    use wire::disruption::{Kind, RestartUnit, Upgrade};
    let disruption = match request.disruption.and_then(|disruption| disruption.kind) {
        Some(Kind::RestartNode(_)) => Disruption::RestartNode,
        Some(Kind::RestartUnit(RestartUnit { unit })) => Disruption::RestartUnit { unit },
        Some(Kind::Upgrade(Upgrade { version })) => {
            Disruption::Upgrade { release: find_release(state, &version)? }
        }
        Some(Kind::RestartMachine(_)) => {
            let message = "only the updater of a machine announces its restart, through FleetLock";
            return Err(Refusal::new(RefusalKind::NotAllowed, message));
        }
        None => {
            let message =
                "this musterd does not know the kind of the rollout; musterctl may be newer";
            return Err(Refusal::new(RefusalKind::Invalid, message));
        }
    };
    let millis = |value, default: Duration| match value {
        0 => DurationMillis::from_millis(muster_types::time::whole_millis(default)),
        value => DurationMillis::from_millis(value),
    };
    let options = request.options.unwrap_or_default();
    check_conditions(&options).map_err(|why| Refusal::new(RefusalKind::Invalid, why))?;
    let options = RolloutOptions {
        settle: millis(options.settle_ms, SETTLE),
        deadline: millis(options.deadline_ms, DEADLINE),
        max_unavailable: options.max_unavailable.max(1),
        canaries: Some(options.canaries).filter(|canaries| *canaries != 0),
        allow_outage: options.allow_outage,
        windows: options.windows,
        checks: options.checks,
    };
    let all = match &disruption {
        Disruption::RestartUnit { unit } if !WORKER_UNITS.contains(&unit.as_str()) => {
            "role=control-plane"
        }
        _ => "all",
    };
    let nodes = select(state, &request.nodes, all)?;
    let nonce = if request.nonce == 0 { rand::random() } else { request.nonce };
    Ok(StartRollout { nonce, disruption, options, nodes, by })
}

/// Refuses maintenance windows and checks that no leader could read.
fn check_conditions(options: &wire::RolloutOptions) -> Result<(), String> {
    for window in &options.windows {
        window.parse::<MaintenanceWindow>().map_err(|error| error.to_string())?;
    }
    options.checks.iter().try_for_each(|url| user_check::parse_url(url).map(drop))
}

/// Returns the digest of a release for this node's architecture.
fn find_release(state: &ClusterState, version: &str) -> Result<Digest, Refusal> {
    let own = Architecture::of_this_build();
    let mut releases = state.releases().iter().filter(|release| Some(release.architecture) == own);
    let found = releases.clone().find(|release| release.version.to_string() == version);
    found.map(|release| release.digest).ok_or_else(|| {
        let known: Vec<_> = releases.by_ref().map(|release| release.version.to_string()).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        Refusal::new(
            RefusalKind::Invalid,
            format!(
                "the cluster keeps no release {:?}; it has {known}; add one with `musterctl release import \
                 FILE`",
                muster_types::text::sanitize(version)
            ),
        )
    })
}

fn parse_control(
    state: &ClusterState,
    by: Actor,
    request: &wire::ControlRolloutRequest,
) -> Result<ControlRollout, Refusal> {
    let current = state.rollout().map(|rollout| rollout.id);
    let rollout = match request.id {
        0 => current.ok_or_else(|| {
            Refusal::new(
                RefusalKind::Stale,
                "no rollout is in progress; see `musterctl rollout list`",
            )
        })?,
        id => LogIndex(id),
    };
    let action = match request.action() {
        Action::Unspecified => {
            return Err(Refusal::new(RefusalKind::Invalid, "no action is given"));
        }
        Action::Pause => RolloutAction::Pause,
        Action::Resume => RolloutAction::Resume,
        Action::Retry => RolloutAction::Retry,
        Action::Skip => RolloutAction::Skip { node: state.find(&request.node)?.id },
        Action::Abort => RolloutAction::Abort { force: request.force },
    };
    Ok(ControlRollout { rollout, action, by })
}
