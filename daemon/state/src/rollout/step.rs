//! The leader's next step in a rollout. Depends on the replicated state and on what the nodes say, so any
//! new leader continues where the last one stopped.

use std::time::Duration;

use muster_types::{NodeId, UnixMillis};

use super::gate::{GateRules, obstacles_under};
use super::{
    Disruption, NOT_DISRUPTED, NOT_DRAINED, NodeProgress, Rollout, RolloutNode, RolloutObservation,
    RolloutPhase, SettleTime, convergence, late_failure, obstacles, obstacles_of_holder, window,
};
use crate::command::RolloutStep;
use crate::{ClusterState, Member};

/// The reason, after the name of a node, for which a rollout of shutdowns waits.
pub const IS_OFF: &str = "does not answer, and keeps the slot until it is on again";

/// The next action of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutDecision {
    /// Propose this step.
    Propose(RolloutStep),
    /// Let another control-plane node lead: only the leader itself is left.
    HandOver,
    /// Remove this node from the cluster: it is drained for its reset.
    Remove(NodeId),
    /// Nothing, for these reasons.
    Wait(Vec<String>),
}

/// Decides the next step of a rollout: the current one, or one that is planned. `now`: the cluster's time.
pub fn next_step(
    state: &ClusterState,
    rollout: &Rollout,
    observed: &RolloutObservation,
    now: UnixMillis,
) -> RolloutDecision {
    let (settle, deadline) =
        (SettleTime(rollout.options.settle.as_duration()), rollout.options.deadline);
    let waiting_for = |node: &NodeId| observed.nodes.get(node)?.waiting_for.clone();
    if let Some(step) = state.updater_drain_end(rollout, waiting_for, now) {
        return RolloutDecision::Propose(step);
    }
    let mut waits = Vec::new();
    for node in rollout.disrupted() {
        let health = observed.nodes.get(&node.node);
        let result = health.and_then(|health| health.disrupted.as_ref());
        // A node that is reset need not be healthy.
        let outcome = match (&rollout.disruption, result, &rollout.phase) {
            (Disruption::Reset { .. }, Some(Err(why)), _) => Ok(Some(why.clone())),
            (Disruption::Reset { .. }, _, RolloutPhase::Aborted) => {
                Ok(Some("its reset was aborted".to_owned()))
            }
            (Disruption::Reset { .. }, Some(Ok(())), RolloutPhase::Running) => {
                return RolloutDecision::Remove(node.node);
            }
            (Disruption::Reset { .. }, Some(Ok(())), _) => {
                Err("is drained, and is removed once the rollout is resumed".to_owned())
            }
            (Disruption::Shutdown, _, _) if health.is_none() => Err(IS_OFF.to_owned()),
            _ => settled(observed, &rollout.disruption, node, settle),
        };
        let problem = match outcome {
            Ok(failure) => {
                let (node, granted_at) = (node.node, node.since);
                return RolloutDecision::Propose(RolloutStep::FreeSlot {
                    node,
                    granted_at,
                    failure,
                });
            }
            Err(problem) => format!("{} {problem}", state.name_or_id(&node.node)),
        };
        let away = now.saturating_duration_since(node.since);
        // The deadline of a shutdown ends when the machine is off.
        let was_off =
            rollout.disruption == Disruption::Shutdown && (health.is_none() || result.is_some());
        let is_late = away > deadline.as_duration() && !is_back(observed, &node.node) && !was_off;
        if is_late && rollout.phase == RolloutPhase::Running {
            let reason = format!("{problem}, {} s after its disruption began", away.as_secs());
            return RolloutDecision::Propose(RolloutStep::Halt { reason });
        }
        waits.push(problem);
        if health.is_some()
            && result.is_none()
            && state.holder_before_second_gate() == Some(node.node)
        {
            waits.extend(obstacles_of_holder(state, observed, &node.node));
        }
    }
    if rollout.phase != RolloutPhase::Running {
        return RolloutDecision::Wait(waits);
    }
    let halt = late_failure::halt(state, rollout, observed);
    if let Some(halt) = halt.or_else(|| convergence::halt(state, rollout, now)) {
        return RolloutDecision::Propose(halt);
    }
    if rollout.must_reencrypt() {
        return reencryption(state, observed);
    }
    next_grant(state, rollout, observed, now).unwrap_or_else(|gate| {
        waits.extend(gate);
        RolloutDecision::Wait(waits)
    })
}

fn reencryption(state: &ClusterState, observed: &RolloutObservation) -> RolloutDecision {
    // An etcd that is behind would keep Secrets of the old key, and a recovery might take its data.
    let found =
        obstacles(state, observed, &observed.evidence.leader, (SettleTime(Duration::ZERO), true));
    if found.is_empty() {
        RolloutDecision::Propose(RolloutStep::Reencrypt)
    } else {
        RolloutDecision::Wait(found)
    }
}

/// Returns true if the disruption is over and the node is ready, perhaps not for long enough.
fn is_back(observed: &RolloutObservation, node: &NodeId) -> bool {
    let health = observed.nodes.get(node);
    health.is_some_and(|health| health.disrupted.is_some() && health.waiting_for.is_none())
}

/// Returns the result of a disruption whose node works again, or why it does not count as working.
fn settled(
    observed: &RolloutObservation,
    disruption: &Disruption,
    node: &RolloutNode,
    settle: SettleTime,
) -> Result<Option<String>, String> {
    let health = observed.nodes.get(&node.node).ok_or("does not answer")?;
    let pending = match disruption {
        Disruption::Shutdown => "is not switched off yet",
        Disruption::Reset { .. } => "is not drained yet",
        _ => "is being restarted",
    };
    let reason =
        || health.problem(SettleTime(Duration::ZERO)).unwrap_or_else(|| pending.to_owned());
    let result = health.disrupted.as_ref().ok_or_else(reason)?;
    // A node that was never down need not be healthy, and must take pods again at once.
    if let Err(why) = result
        && [NOT_DRAINED, NOT_DISRUPTED].iter().any(|cancelled| why.starts_with(cancelled))
    {
        return Ok(Some(why.clone()));
    }
    // After a fallback there is nothing to prove, and the failure pauses the rollout.
    let has_fallen_back = disruption.is_switch() && result.is_err();
    let settle = if has_fallen_back { SettleTime(Duration::ZERO) } else { settle };
    if let Some(problem) = health.problem(settle) {
        return Err(problem);
    }
    let votes = observed.evidence.voters.contains(&node.node);
    if votes && !observed.evidence.answers(&node.node) {
        return Err("does not follow the leader".to_owned());
    }
    Ok(result.clone().err())
}

/// Grants the slot to the first node that may have it: control-plane nodes before workers, and the leader
/// last of them. The error has the reasons why none may.
fn next_grant(
    state: &ClusterState,
    rollout: &Rollout,
    observed: &RolloutObservation,
    now: UnixMillis,
) -> Result<RolloutDecision, Vec<String>> {
    let leader = observed.evidence.leader;
    let is_control_plane = |id: &NodeId| state.member(id).is_some_and(Member::is_control_plane);
    let waiting = rollout.nodes.iter().filter(|node| node.progress == NodeProgress::Waiting);
    let domain = rollout.unavailable().next().map(|node| node.domain);
    let may_follow = |node: &&RolloutNode| {
        is_control_plane(&node.node) || domain.is_none_or(|domain| domain == node.domain)
    };
    let waiting: Vec<_> = waiting.filter(may_follow).map(|node| node.node).collect();
    let (mut next, workers): (Vec<_>, Vec<_>) = waiting.into_iter().partition(is_control_plane);
    let disrupted = rollout.unavailable().count();
    // The reasons why they are not ready again are known already.
    let is_full = if next.is_empty() {
        next = workers;
        rollout.unavailable().any(|node| is_control_plane(&node.node))
            || state.disrupted_control_plane().is_some()
            || u32::try_from(disrupted).is_ok_and(|count| count >= rollout.options.max_unavailable)
    } else {
        disrupted > 0
    };
    if is_full || rollout.awaits_canaries() {
        return Err(Vec::new());
    }
    if let Some(reason) = observed.refusal(state) {
        return Ok(RolloutDecision::Propose(RolloutStep::Halt { reason }));
    }

    let closed = window::closed(&rollout.options.windows, now);
    let preparing = observed
        .unprepared
        .keys()
        .next()
        .map(|node| format!("{} is preparing", state.name_or_id(node)))
        .or_else(|| late_failure::silence(state, rollout, observed));
    let conditions: Vec<_> =
        closed.into_iter().chain(state.missing_release(rollout).or(preparing)).collect();
    next.sort_by_key(|node| *node == leader);
    let rules = GateRules::of(rollout, rollout.settle_before_grant());
    let mut reasons = Vec::new();
    for node in next {
        let found = obstacles_under(rules, state, observed, &node);
        if !conditions.is_empty() {
            return Err([conditions, found].concat());
        }
        let Some(health) = observed.nodes.get(&node).filter(|_| found.is_empty()) else {
            // The obstacles of the first node say enough.
            reasons = if reasons.is_empty() { found } else { reasons };
            continue;
        };
        let can_hand_over = observed
            .evidence
            .answering()
            .iter()
            .any(|other| *other != leader && observed.evidence.voters.contains(other));
        if node == leader && can_hand_over {
            return Ok(RolloutDecision::HandOver);
        }
        return Ok(RolloutDecision::Propose(RolloutStep::Grant {
            node,
            instance: health.instance,
        }));
    }
    Err(reasons)
}
