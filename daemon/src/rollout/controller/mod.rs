//! Carries out the current rollout while this node leads. The state decides; see `muster_state::rollout`.

mod safeguards;

use std::sync::Arc;
use std::time::Duration;

use muster_gossip::LivenessView;
use muster_state::command::{
    ControlRollout, RemoveMember, RolloutAction, RolloutStep, StepRollout,
};
use muster_state::rollout::{
    Disruption, Rollout, RolloutDecision, RolloutObservation, RolloutPhase, next_step,
};
use muster_state::{AuditActor, ClusterState, Command, CommandOutcome};
use muster_types::error::chain;
use muster_types::text::sanitize;
use muster_types::{NodeId, NodeName};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use self::safeguards::Safeguards;
use crate::operation_error::{ErrorKind, OperationError};
use crate::raft::{GroupError, RaftGroup};
use crate::rollout::observer::{RolloutObserver, relevant};
use crate::rollout::{convergence, holds, pods};

/// Interval between two observations.
const INTERVAL: Duration = Duration::from_millis(250);

/// Operations that the controller shares with the operator API.
pub trait MemberOperations: Send + Sync {
    /// Returns the liveness of the members, as gossip has it now.
    fn liveness(&self) -> LivenessView;

    /// Removes a node. Returns its name.
    fn remove(
        &self,
        state: &ClusterState,
        remove: RemoveMember,
    ) -> impl Future<Output = Result<NodeName, OperationError>> + Send;
}

/// Runs until `stop`. A reset removes its node through `operators`, as `node remove` does.
pub async fn run(
    operators: Arc<impl MemberOperations>,
    observer: RolloutObserver,
    stop: CancellationToken,
) {
    let holds = stop.run_until_cancelled(Box::pin(holds::run(observer.onlooker())));
    let members = Arc::clone(&operators);
    let converging = convergence::run(observer.onlooker(), move || members.liveness());
    let converging = stop.run_until_cancelled(Box::pin(converging));
    let pods = pods::run(observer.group().clone(), observer.own().node.status.clone());
    let pods = stop.run_until_cancelled(Box::pin(pods));
    tokio::join!(holds, converging, pods, Box::pin(run_rollouts(operators, observer, &stop)));
}

async fn run_rollouts(
    operators: Arc<impl MemberOperations>,
    observer: RolloutObserver,
    stop: &CancellationToken,
) {
    let group = observer.group().clone();
    let mut observer = observer.for_controller();
    let mut safeguards = Safeguards::new(&observer.own().node, group.clone());
    let mut states = group.watch_state();
    loop {
        // A paused rollout needs nothing until an operator acts, or a node returns.
        let is_active = |state: &Arc<ClusterState>| {
            state.rollout().is_some_and(|rollout| {
                rollout.phase == RolloutPhase::Running || rollout.disrupted().next().is_some()
            })
        };
        if !is_active(&states.borrow()) {
            observer.forget();
        }
        let has_rollout = states.wait_for(is_active);
        match stop.run_until_cancelled(has_rollout).await {
            Some(Ok(_)) => {}
            Some(Err(_)) | None => return,
        }
        let returning = pods::returning(&group.state());
        if group.is_leader() && !observer.own().node.status.cluster_shutdown().has_begun() {
            match stop
                .run_until_cancelled(Box::pin(proceed(
                    &group,
                    &*operators,
                    &mut observer,
                    &mut safeguards,
                )))
                .await
            {
                None => return,
                Some(Ok(true)) => continue,
                Some(Ok(false)) => {}
                Some(Err(error)) => debug!(error = chain(&error), "cannot continue the rollout"),
            }
        } else {
            observer.forget();
        }
        // The next node follows as soon as the pods of the last one are back.
        let changed = states.wait_for(|state| pods::returning(state) != returning);
        if stop.run_until_cancelled(timeout(INTERVAL, changed)).await.is_none() {
            return;
        }
    }
}

/// The current rollout, and what it needs now.
struct Plan {
    state: Arc<ClusterState>,
    rollout: Arc<Rollout>,
    observed: RolloutObservation,
    decision: RolloutDecision,
}

impl Plan {
    /// The worker that gets the slot, or returns it.
    fn worker(&self) -> Option<NodeId> {
        let RolloutDecision::Propose(
            RolloutStep::Grant { node, .. } | RolloutStep::FreeSlot { node, .. },
        ) = self.decision
        else {
            return None;
        };
        self.state.member(&node).filter(|member| !member.is_control_plane()).map(|_| node)
    }

    /// Decides again without a new observation, if both steps are about workers. Those need no quorum.
    fn for_next_worker(mut self, group: &RaftGroup) -> Option<Self> {
        let state = group.state();
        self.observed.nodes.remove(&self.worker()?);
        let rollout = state.rollout().filter(|rollout| rollout.id == self.rollout.id).cloned()?;
        let decision = next_step(&state, &rollout, &self.observed, group.deadline_time());
        Some(Self { state, rollout, decision, ..self }).filter(|next| next.worker().is_some())
    }
}

/// Observes the nodes and decides. `None` without a rollout.
async fn decide(
    group: &RaftGroup,
    operators: &impl MemberOperations,
    observer: &mut RolloutObserver,
    safeguards: &mut Safeguards,
) -> Result<Option<Plan>, GroupError> {
    let state = group.catch_up().await?;
    let Some(rollout) = state.rollout().cloned() else { return Ok(None) };
    let asked = relevant(&state, &rollout, &operators.liveness());
    let mut nodes = observer.observe(&state, Some(&rollout), asked).await?;
    safeguards.hold_refused(&rollout, &mut nodes);
    let decision = next_step(&state, &rollout, &nodes, group.deadline_time());
    Ok(Some(Plan { state, rollout, observed: nodes, decision }))
}

/// Makes the steps that one observation allows. Returns true if there was one.
async fn proceed(
    group: &RaftGroup,
    operators: &impl MemberOperations,
    observer: &mut RolloutObserver,
    safeguards: &mut Safeguards,
) -> Result<bool, GroupError> {
    let Some(mut plan) = decide(group, operators, observer, safeguards).await? else {
        return Ok(false);
    };
    let observed_at = Instant::now();
    loop {
        let step = match plan.decision.clone() {
            RolloutDecision::Propose(RolloutStep::Halt { .. }) if was_just_off(observer, &plan) => {
                return Ok(false);
            }
            RolloutDecision::Propose(step) => step,
            RolloutDecision::HandOver => {
                group.hand_over().await;
                return Ok(false);
            }
            RolloutDecision::Remove(node) => return remove(group, operators, &plan, node).await,
            RolloutDecision::Wait(reasons) => {
                debug!(?reasons, "the rollout waits");
                return Ok(false);
            }
        };
        if !commit(operators, observer, safeguards, &plan, step).await? {
            return Ok(false);
        }
        match plan.for_next_worker(group).filter(|_| observed_at.elapsed() < INTERVAL) {
            Some(next) => plan = next,
            None => return Ok(true),
        }
    }
}

/// Returns true if a node's deadline would count the time for which the whole cluster was off. It begins again at the switch-on.
fn was_just_off(observer: &RolloutObserver, Plan { rollout, .. }: &Plan) -> bool {
    let (node, now) = (&observer.own().node, observer.group().deadline_time());
    let uptime = node.started.elapsed();
    node.status.cluster_shutdown().is_switching_on()
        && uptime < rollout.options.deadline.as_duration()
        && rollout.disrupted().any(|holder| now.saturating_duration_since(holder.since) > uptime)
}

/// Removes the node of a reset. A refusal pauses the rollout; a failure that may pass does so after the deadline.
async fn remove(
    group: &RaftGroup,
    operators: &impl MemberOperations,
    Plan { state, rollout, .. }: &Plan,
    node: NodeId,
) -> Result<bool, GroupError> {
    let name = state.name_or_id(&node);
    info!(rollout = rollout.id.0, node = name, "removing a node for its reset");
    let remove = RemoveMember::new(node, AuditActor::Cluster);
    let Err(error) = operators.remove(state, remove).await else { return Ok(true) };
    let is_late = rollout.disrupted().any(|holder| {
        let held = group.deadline_time().saturating_duration_since(holder.since);
        holder.node == node && held > rollout.options.deadline.as_duration()
    });
    if error.kind != ErrorKind::Unavailable || is_late {
        let step = RolloutStep::Halt { reason: format!("{name} is not removed: {error}") };
        log_step(state, rollout, &step);
        group.propose(Command::StepRollout(StepRollout { rollout: rollout.id, step })).await?;
    }
    Ok(false)
}

/// Commits a step, or the one that the safeguards put in its place. Returns true if the rollout has changed.
async fn commit(
    operators: &impl MemberOperations,
    observer: &mut RolloutObserver,
    safeguards: &mut Safeguards,
    Plan { state, rollout, .. }: &Plan,
    planned: RolloutStep,
) -> Result<bool, GroupError> {
    let (group, begun) = (&observer.group().clone(), Instant::now());
    let confirmed = {
        let mut confirmation = Box::pin(safeguards.confirm(state, rollout, planned.clone()));
        loop {
            tokio::select! {
                confirmed = &mut confirmation => break confirmed,
                // A node that is not ready for a moment must not go unnoticed.
                () = sleep(INTERVAL) => {
                    // The observation sends orders, and an operator may have aborted the rollout since the plan.
                    let state = group.state();
                    let current = state.rollout().filter(|current| current.id == rollout.id);
                    let Some(current) = current else { return Ok(false) };
                    let asked = relevant(&state, current, &operators.liveness());
                    observer.observe(&state, Some(current), asked).await?;
                }
            }
        }
    };
    let Some(step) = confirmed.filter(|_| group.is_leader()) else { return Ok(false) };
    if begun.elapsed() > INTERVAL {
        // The nodes, or the rollout, may need something else by now.
        let again = decide(group, operators, observer, safeguards).await?;
        let is_same = |plan: Plan| {
            plan.rollout.id == rollout.id
                && plan.decision == RolloutDecision::Propose(planned.clone())
        };
        if !again.is_some_and(is_same) {
            return Ok(false);
        }
    }
    if let (RolloutStep::FreeSlot { node, granted_at, .. }, RolloutStep::Halt { .. }) =
        (&planned, &step)
    {
        safeguards.refuse(*node, *granted_at);
    }
    if let (
        RolloutStep::FreeSlot { failure: None, .. },
        RolloutStep::FreeSlot { node, failure, .. },
    ) = (&planned, &step)
        && !observer.send_verdict(state, *node, failure.clone()).await
    {
        return Ok(false);
    }
    // The state would cut a long reason in mid-word, and drop the cause at its end.
    let step = match step {
        RolloutStep::Halt { reason } => RolloutStep::Halt { reason: sanitize(&reason) },
        other => other,
    };
    // No person attends it, and the pause for a failure would hold back all other rollouts.
    if rollout.disruption == Disruption::RestartKubelet
        && matches!(step, RolloutStep::FreeSlot { failure: Some(_), .. })
    {
        let (action, by) = (RolloutAction::Abort { force: false }, AuditActor::Cluster);
        let abort = ControlRollout { rollout: rollout.id, action, by };
        group.propose(Command::ControlRollout(abort)).await?;
    }
    log_step(state, rollout, &step);
    let step = StepRollout { rollout: rollout.id, step };
    let outcome = group.propose(Command::StepRollout(step)).await?;
    debug!(?outcome, "step of the rollout committed");
    Ok(outcome == CommandOutcome::Done)
}

fn log_step(state: &ClusterState, rollout: &Rollout, step: &RolloutStep) {
    let rollout = rollout.id.0;
    match step {
        RolloutStep::Grant { node, .. } => {
            info!(rollout, node = state.name_or_id(node), "granting the disruption slot");
        }
        RolloutStep::FreeSlot { node, failure, .. } => {
            info!(rollout, node = state.name_or_id(node), failure, "freeing the disruption slot");
        }
        RolloutStep::Pods(step) => debug!(rollout, ?step, "step of the wait for pods"),
        RolloutStep::Reencrypt => info!(rollout, "dropping the old key for Secrets"),
        RolloutStep::Halt { reason } => info!(rollout, reason, "pausing the rollout"),
    }
}
