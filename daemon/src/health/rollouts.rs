//! The rules that explain why a rollout, or the plan of one, does not proceed. Pure. They decide no step.

use muster_state::rollout::{
    BehindNode, Disruption, NodeProgress, PauseReason, Rollout, RolloutPhase, view,
};
use muster_state::rotation;
use muster_types::NodeId;
use muster_types::text::{counted, sanitize, short_list};

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;

/// Control-plane nodes that keep a quorum while one of them is away.
const MIN_REDUNDANT: usize = 3;

fn is_plan(rollout: &Rollout) -> bool {
    rollout.id.0 == 0
}

fn title(rollout: &Rollout) -> String {
    if is_plan(rollout) { "the rollout".to_owned() } else { format!("rollout {}", rollout.id) }
}

/// Returns the nodes whose turn is still to come.
fn waiting(rollout: &Rollout) -> impl Iterator<Item = &NodeId> {
    let nodes = rollout.nodes.iter().filter(|_| rollout.phase != RolloutPhase::Aborted);
    nodes.filter(|node| node.progress == NodeProgress::Waiting).map(|node| &node.node)
}

fn running<'a>(inputs: &HealthInputs<'a>) -> Option<&'a Rollout> {
    inputs.rollout.filter(|rollout| rollout.phase == RolloutPhase::Running)
}

pub(super) fn paused(inputs: &HealthInputs) -> Option<Finding> {
    let Some(rollout) = inputs.rollout else {
        let keys = rotation::names(&inputs.state.rotation()?.keys);
        return Some(format!("`musterctl pki rotate {keys}` is not finished").into());
    };
    let RolloutPhase::Paused(pause) = &rollout.phase else { return None };
    let reason = view::describe(inputs.state, rollout, pause);
    let finding = Finding::from(format!("{} is paused: {reason}", title(rollout)));
    let is_intended = matches!(pause, PauseReason::ByOperator | PauseReason::Canaries);
    Some(if is_intended { finding.with_next("rollout resume") } else { finding })
}

pub(super) fn needs_outage(inputs: &HealthInputs) -> Option<Finding> {
    let rollout = inputs.rollout.filter(|rollout| !rollout.options.allow_outage)?;
    let control_plane = inputs.state.control_plane_ids();
    if control_plane.len() >= MIN_REDUNDANT {
        return None;
    }
    let name = inputs.state.name_or_id(waiting(rollout).find(|id| control_plane.contains(id))?);
    let (remedy, next) = if is_plan(rollout) {
        ("start it", "")
    } else {
        ("abort it, and start it again", "rollout abort")
    };
    let text = format!(
        "{} can never proceed: with {}, no quorum remains while {name} is away; {remedy} with --allow-outage",
        title(rollout),
        counted(control_plane.len(), "control-plane node"),
    );
    Some(Finding::on(&name, text).with_next(next))
}

/// Finds the nodes that hold the rollout up, now or at their turn.
pub(super) fn awaited_nodes(inputs: &HealthInputs) -> Vec<Finding> {
    let Some(rollout) = inputs.rollout else { return Vec::new() };
    let state = inputs.state;
    let finding = |id: &NodeId, problem: &str| {
        let name = state.name_or_id(id);
        let waits = if is_plan(rollout) { "would wait" } else { "waits" };
        Finding::on(&name, format!("{} {waits} for {name}, which {problem}", title(rollout)))
    };
    let mut findings = Vec::new();
    for holder in rollout.disrupted().filter(|holder| inputs.silent.contains(&holder.node)) {
        let away = inputs.rollout_time.saturating_duration_since(holder.since);
        if away > rollout.options.deadline.as_duration()
            && rollout.disruption != Disruption::Shutdown
        {
            findings.push(finding(&holder.node, "is down since its disruption"));
        }
    }
    // A control-plane node goes only while all others are ready, so a skip of one of those does not help.
    let mut needed = state.control_plane_ids();
    needed.retain(|id| {
        waiting(rollout).any(|other| other != id && state.is_control_plane(other))
            && rollout.disrupted().all(|holder| holder.node != *id)
    });
    for id in &needed {
        let is_unready = inputs.node(&state.name_or_id(id)).is_some_and(|node| !node.ready);
        if inputs.silent.contains(id) {
            findings
                .push(finding(id, "is down: no other control-plane node goes while it is missing"));
        } else if is_unready && rollout.disrupted().next().is_none() {
            findings.push(finding(id, "is not ready"));
        }
    }
    for id in waiting(rollout).filter(|id| inputs.silent.contains(id) && !needed.contains(id)) {
        let (problem, next) = match rollout.disruption {
            Disruption::Rotate { .. } => {
                ("is down: a rotation needs every member", "describe NODE")
            }
            _ if is_plan(rollout) => {
                ("is down: start it, or skip it once the rollout runs", "rollout skip NODE")
            }
            _ => ("is down: start it, or skip it", "rollout skip NODE"),
        };
        findings.push(finding(id, problem).with_next(next));
    }
    findings
}

/// Finds the nodes that lack the cluster's release, each with the reason.
pub(super) fn behind(inputs: &HealthInputs) -> RuleOutcome {
    let convergences = inputs.state.convergences(inputs.rollout_time);
    let behind = convergences.iter().flat_map(|one| one.behind.iter().map(move |node| (one, node)));
    found(behind.map(|(convergence, BehindNode { node, obstacle })| {
        let silence = inputs.silent.contains(node).then_some("it is down");
        let observed = inputs.convergence_obstacles.get(node);
        let why = silence.or(obstacle.as_ref().or(observed).map(String::as_str));
        let (name, why) = (inputs.state.name_or_id(node), why.unwrap_or("it waits for its turn"));
        Finding::on(&name, format!("{name} lacks {}: {why}", convergence.version))
    }))
}

/// Finds the nodes that have given up a release after its rollout. The rollout itself reports a failed trial.
pub(super) fn fallbacks(inputs: &HealthInputs) -> RuleOutcome {
    found(inputs.answering().filter_map(|node| {
        let boot = node.boot.as_ref().filter(|boot| !boot.failed_release.is_empty())?;
        let member = inputs.state.find(&node.name).ok()?;
        let given = inputs.state.version_given_to(&member.id);
        let version = given.filter(|given| *given == boot.failed_release)?;
        let (name, why) = (&node.name, sanitize(&boot.failure));
        let text = format!(
            "{name} has fallen back from {version}: {why}; leave that release with `musterctl rollback`, or try it \
             again with `musterctl upgrade --release {version} -n {name} --retry-failed`"
        );
        Some(Finding::on(name, text))
    }))
}

pub(super) fn closed_window(inputs: &HealthInputs) -> Option<Finding> {
    let rollout = running(inputs).filter(|rollout| waiting(rollout).next().is_some())?;
    let opens = view::closed_window(rollout, inputs.rollout_time)?;
    Some(if is_plan(rollout) {
        Finding::from(format!("the rollout would wait: {opens}")).with_next("")
    } else {
        format!("{} waits: {opens}; to run it now, start it without --window after `musterctl rollout abort`", title(rollout))
        .into()
    })
}

/// Describes the wait before the next node. Only the leader knows its end: it counts again after a pause or an election.
pub(super) fn settling(inputs: &HealthInputs) -> Option<Finding> {
    let rollout =
        running(inputs).filter(|one| !is_plan(one) && one.unavailable().next().is_none())?;
    let control_plane = inputs.state.control_plane_ids();
    let is_blocked = needs_outage(inputs).or_else(|| closed_window(inputs)).is_some()
        || !inputs.silent.is_disjoint(&control_plane)
        || view::missing_release(inputs.state, rollout).is_some();
    if is_blocked
        || control_plane.len() < 2
        || !waiting(rollout).any(|id| control_plane.contains(id))
    {
        return None;
    }
    let settle = rollout.options.settle.as_duration();
    let end = rollout.created_at.saturating_add(settle);
    let left = match end.saturating_duration_since(inputs.rollout_time).as_secs() {
        0 => String::new(),
        seconds => format!(", about {seconds} s more"),
    };
    let checks = if rollout.options.checks.is_empty() { "" } else { ", and for its checks" };
    let title = title(rollout);
    Some(format!("{title} waits until the control plane has been ready for {settle:?} (--settle){left}{checks}").into())
}

pub(super) fn progress(inputs: &HealthInputs) -> Option<Finding> {
    let (state, rollout) = (inputs.state, inputs.rollout.filter(|rollout| !is_plan(rollout))?);
    let done = rollout.done_count();
    let all = counted(rollout.nodes.len(), "node");
    let mut parts = vec![format!("{} has done {done} of {all}", title(rollout))];
    let away: Vec<_> = rollout.disrupted().map(|node| state.name_or_id(&node.node)).collect();
    if !away.is_empty() {
        parts.push(format!("it disrupts {} now", short_list(&away)));
    } else if awaited_nodes(inputs).is_empty() {
        parts.extend(view::missing_release(state, rollout));
    }
    let back: Vec<_> = rollout.returning().map(|(node, _)| view::name(state, &node.node)).collect();
    parts.extend(
        (!back.is_empty()).then(|| format!("it waits for the pods of {}", short_list(&back))),
    );
    let others = state.rollouts().filter(|other| other.id != rollout.id);
    let deferred = others.filter(|other| other.phase == RolloutPhase::Running);
    parts.extend(deferred.map(|other| format!("{} follows in its window", title(other))));
    Some(parts.join("; ").into())
}
