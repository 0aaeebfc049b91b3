//! Carries out the current rollout while this node leads. The state decides; see `muster_state::rollout`.

mod safeguards;

use std::sync::Arc;
use std::time::Duration;

use muster_state::command::{RolloutStep, StepRollout};
use muster_state::rollout::{Rollout, RolloutDecision, RolloutPhase, next_step};
use muster_state::{ClusterState, Command};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use self::safeguards::Safeguards;
use crate::clock;
use crate::raft::{Group, GroupError};
use crate::rollout_observer::{RolloutObserver, relevant};

/// Interval between two observations.
const INTERVAL: Duration = Duration::from_millis(250);

/// Runs until `stop`.
pub async fn run(group: Group, observer: RolloutObserver, stop: CancellationToken) {
    let mut observer = observer.with_history();
    let mut safeguards = Safeguards::new(observer.paths(), group.me());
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
        if group.is_leader() {
            match stop
                .run_until_cancelled(Box::pin(proceed(&group, &mut observer, &mut safeguards)))
                .await
            {
                None => return,
                Some(Ok(())) => {}
                Some(Err(why)) => debug!(why, "cannot continue the rollout"),
            }
        } else {
            observer.forget();
        }
        if stop.run_until_cancelled(sleep(INTERVAL)).await.is_none() {
            return;
        }
    }
}

/// The current rollout, and what it needs now.
struct Plan {
    state: Arc<ClusterState>,
    rollout: Arc<Rollout>,
    decision: RolloutDecision,
}

/// Observes the nodes and decides. `None` without a rollout.
async fn decide(
    group: &Group,
    observer: &mut RolloutObserver,
    safeguards: &mut Safeguards,
) -> Result<Option<Plan>, GroupError> {
    let state = group.catch_up().await?;
    let Some(rollout) = state.rollout().cloned() else { return Ok(None) };
    let mut nodes = observer.observe(&state, Some(&rollout), relevant(&state, &rollout)).await?;
    safeguards.hold_refused(&rollout, &mut nodes);
    let decision = next_step(&state, &rollout, &nodes, clock::cluster_now(&state));
    Ok(Some(Plan { state, rollout, decision }))
}

/// Makes the next step.
async fn proceed(
    group: &Group,
    observer: &mut RolloutObserver,
    safeguards: &mut Safeguards,
) -> Result<(), String> {
    let chain = |error| muster_types::error::chain(&error);
    let plan = decide(group, observer, safeguards).await.map_err(chain)?;
    let Some(Plan { state, rollout, decision }) = plan else { return Ok(()) };
    let planned = match decision {
        RolloutDecision::Propose(step) => step,
        RolloutDecision::HandOver => {
            group.hand_over().await;
            return Ok(());
        }
        RolloutDecision::Wait(reasons) => {
            debug!(?reasons, "the rollout waits");
            return Ok(());
        }
    };
    let begun = Instant::now();
    let confirmed = {
        let mut confirmation = Box::pin(safeguards.confirm(&state, &rollout, planned.clone()));
        loop {
            tokio::select! {
                confirmed = &mut confirmation => break confirmed,
                // A node that is not ready for a moment must not go unnoticed.
                () = sleep(INTERVAL) => {
                    observer.observe(&state, Some(&rollout), relevant(&state, &rollout)).await.map_err(chain)?;
                }
            }
        }
    };
    let Some(step) = confirmed.filter(|_| group.is_leader()) else { return Ok(()) };
    if begun.elapsed() > INTERVAL {
        // The nodes, or the rollout, may need something else by now.
        let again = decide(group, observer, safeguards).await.map_err(chain)?;
        let is_same = |plan: Plan| {
            plan.rollout.id == rollout.id
                && plan.decision == RolloutDecision::Propose(planned.clone())
        };
        if !again.is_some_and(is_same) {
            return Ok(());
        }
    }
    if let (RolloutStep::FreeSlot { node, granted_at, .. }, RolloutStep::Halt { .. }) =
        (&planned, &step)
    {
        safeguards.refuse(*node, *granted_at);
    }
    if let RolloutStep::FreeSlot { node, failure: None, .. } = &step
        && !observer.accept(&state, *node).await
    {
        return Err("the node has not confirmed that it is accepted".to_owned());
    }
    log_step(&state, &rollout, &step);
    let step = StepRollout { rollout: rollout.id, step };
    let outcome = group.propose(Command::StepRollout(step)).await.map_err(chain)?;
    debug!(?outcome, "step of the rollout committed");
    Ok(())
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
        RolloutStep::Halt { reason } => info!(rollout, reason, "pausing the rollout"),
    }
}
