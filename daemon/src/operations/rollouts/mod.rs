//! Starts a rollout: completes its plan, and refuses a plan that the nodes cannot carry out.

mod cold_start;
mod etcd_upgrade;
mod kubernetes_upgrade;
pub(crate) mod request;

use self::request::RolloutRequest;
use crate::operation_error::{ErrorKind, OperationError};
use crate::operations::context::{Caller, Operations};
use crate::rollout::drain_preview;
use crate::rollout::observer::{RolloutObserver, relevant};
use crate::rollout::user_check;
use muster_messages::operator as wire;
use muster_os::paths::is_muster_os;
use muster_poll::Poller;
use muster_state::command::{ControlRollout, RolloutAction, RolloutStep, StartRollout};
use muster_state::feature_level::IMAGE_UPGRADES;
use muster_state::rollout::{
    Disruption, NodeProgress, Rollout, RolloutDecision, RolloutObservation, next_step, view,
};
use muster_state::{AuditActor, ClusterState, Command};
use muster_types::{LogIndex, NodeId, UnixMillis};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Time for which the start of a rollout waits for nodes that still check its plan.
const PLAN_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between two observations of one call.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Operations {
    pub(crate) async fn start_rollout(
        &self,
        caller: &Caller,
        mut state: Arc<ClusterState>,
        request: RolloutRequest,
    ) -> Result<wire::StartRolloutReply, OperationError> {
        let RolloutRequest { mut start, upgrade, is_dry_run, has_order } = request;
        let nonce = start.nonce;
        if let Some(reply) = started(&state, nonce) {
            return Ok(reply);
        }
        let mut warnings = Vec::new();
        let mut replaced = None;
        if let Disruption::Rollback { release } = &start.disruption {
            warnings = state.rollback_warnings(release);
            // A rollback takes the upgrade's place, even before a deferred rollout whose window is open.
            if let Some(open) = state.rollout_before_rollback() {
                replaced = Some(open.id);
                state = Arc::new(state.after_abort(open, start.by)?);
                state.planned_rollout(&start)?;
            }
        }
        if replaced.is_none() {
            state.check_start_at(&start, self.group.deadline_time())?;
        }
        state
            .check_feature_level(Command::StartRollout(Box::new(start.clone())).feature_level())?;
        for check in &start.options.checks {
            user_check::validate(check, &self.node.paths.config_dir)
                .map_err(OperationError::invalid)?;
        }
        if matches!(start.disruption, Disruption::Upgrade { .. }) && !has_order {
            cold_start::sort(&self.node.status, &state, &mut start.nodes).await;
        }
        warnings.extend(self.check_kubernetes_upgrade(caller, &state, &mut start, &upgrade).await?);
        self.add_image_drains(&state, &mut start, &upgrade);
        let planned = state.planned_rollout(&start)?;
        warnings.extend(drain_preview::warnings(&self.node.status, &state, &planned).await);
        let observed = self.check_plan(&state, &planned, upgrade.retries_failed).await?;
        let programs = Box::pin(self.check_programs(&state, &start, &upgrade)).await?;
        if is_dry_run {
            let plan = self.plan_reply(&state, planned, &observed).await;
            return Ok(wire::StartRolloutReply { warnings, programs, ..plan });
        }
        if let Some(open) = replaced {
            self.abort_for_rollback(open, start.by).await?;
        }
        self.propose(Command::StartRollout(Box::new(start))).await?;
        let state = self.current().await?;
        let Some(mut reply) = started(&state, nonce) else {
            return Err(OperationError::new(ErrorKind::Internal, "the rollout is no longer known"));
        };
        if let Some(rollout) = state.rollout().filter(|rollout| rollout.nonce == nonce) {
            let reasons = &mut reply.waiting_for;
            reply.conditions =
                self.rollout_conditions(&state, rollout, Some(&observed), reasons).await;
        }
        Ok(wire::StartRolloutReply { warnings, ..reply })
    }

    /// Adds the drains to a plan that changes the image of its nodes.
    fn add_image_drains(
        &self,
        state: &ClusterState,
        plan: &mut StartRollout,
        upgrade: &wire::disruption::Upgrade,
    ) {
        let (Disruption::Upgrade { release } | Disruption::Rollback { release }) = &plan.disruption
        else {
            return;
        };
        if !self.participant.releases.has_image(release).unwrap_or_else(is_muster_os) {
            return;
        }
        // The pods of an only node could run nowhere else.
        let has_others = state.kubernetes().is_some() && state.members().nth(1).is_some();
        if has_others && !upgrade.skips_drain && state.feature_level() >= IMAGE_UPGRADES {
            plan.drains = vec![true; plan.nodes.len()];
            plan.options.reboots = true;
        }
    }

    /// Returns a plan in the order of its nodes, with what it would wait for.
    async fn plan_reply(
        &self,
        state: &ClusterState,
        mut planned: Rollout,
        observed: &RolloutObservation,
    ) -> wire::StartRolloutReply {
        let control_plane = state.control_plane_ids();
        let leader = observed.evidence.leader;
        planned
            .nodes
            .sort_by_key(|node| (!control_plane.contains(&node.node), node.node == leader));
        let mut waiting_for = reasons(state, &planned, observed, self.group.deadline_time());
        let conditions =
            self.rollout_conditions(state, &planned, Some(observed), &mut waiting_for).await;
        let rollout = Some(view::rollout(state, &planned));
        wire::StartRolloutReply { rollout, waiting_for, conditions, ..Default::default() }
    }

    /// Aborts an upgrade. A node that holds the slot keeps it, and the rollback is refused until that node is back.
    async fn abort_for_rollback(
        &self,
        rollout: LogIndex,
        by: AuditActor,
    ) -> Result<(), OperationError> {
        let action = RolloutAction::Abort { force: false };
        self.propose(Command::ControlRollout(ControlRollout { rollout, action, by })).await?;
        let state = self.current().await?;
        let open = state.rollout().filter(|open| open.id == rollout);
        let Some(holder) = open.and_then(|open| open.disrupted().next()) else { return Ok(()) };
        Err(OperationError::refused(format!(
            "rollout {rollout} is aborted, and {} is not back yet; repeat the rollback once it is, or after \
             `musterctl rollout abort --force`",
            state.name_or_id(&holder.node)
        )))
    }

    /// Refuses a plan that a node cannot carry out. A node that needs longer to find out pauses the rollout instead.
    async fn check_plan(
        &self,
        state: &ClusterState,
        plan: &Rollout,
        retries_failed: bool,
    ) -> Result<RolloutObservation, OperationError> {
        let earlier = state.rollouts().filter(|earlier| {
            matches!(plan.disruption, Disruption::Upgrade { .. })
                && earlier.disruption == plan.disruption
        });
        let failed = earlier.flat_map(|earlier| &earlier.nodes).filter(|node| {
            matches!(node.progress, NodeProgress::Failed { .. } | NodeProgress::Skipped)
        });
        let mut nodes = relevant(state, plan, &self.liveness());
        let planned: BTreeSet<_> = plan.nodes.iter().map(|planned| planned.node).collect();
        let failed: Vec<_> = failed.filter(|node| planned.contains(&node.node)).collect();
        nodes.extend(failed.iter().map(|node| node.node));
        let poller = Poller::new(POLL_INTERVAL, PLAN_TIMEOUT);
        loop {
            let mut observed = self.observe(state, Some(plan), nodes.clone()).await?;
            for silent in failed.iter().filter(|node| !observed.nodes.contains_key(&node.node)) {
                if let NodeProgress::Failed { reason } = &silent.progress {
                    observed.denied.insert(silent.node, reason.clone());
                }
            }
            if let Some(refusal) = observed.refusal(state) {
                return Err(OperationError::refused(refusal));
            }
            if let Some((node, why)) = observed.denied.first_key_value().filter(|_| !retries_failed)
            {
                return Err(OperationError::refused(format!(
                    "this release has failed on {}: {why}; to try it again, add --retry-failed",
                    state.name_or_id(node)
                )));
            }
            if observed.unprepared.is_empty() || !poller.next_attempt().await {
                return Ok(observed);
            }
        }
    }

    pub(crate) async fn observe(
        &self,
        state: &ClusterState,
        rollout: Option<&Rollout>,
        nodes: Vec<NodeId>,
    ) -> Result<RolloutObservation, OperationError> {
        let mut observer = RolloutObserver::new(&self.group, &self.participant);
        Ok(observer.observe(state, rollout, nodes).await?)
    }
}

/// Returns the reply for a rollout that has begun.
fn started(state: &ClusterState, nonce: u64) -> Option<wire::StartRolloutReply> {
    let found = state.rollouts().find(|rollout| rollout.nonce == nonce)?;
    Some(wire::StartRolloutReply {
        rollout: Some(view::rollout(state, found)),
        ..Default::default()
    })
}

/// Returns the reasons for which a rollout waits.
pub(crate) fn reasons(
    state: &ClusterState,
    rollout: &Rollout,
    observed: &RolloutObservation,
    now: UnixMillis,
) -> Vec<String> {
    match next_step(state, rollout, observed, now) {
        RolloutDecision::Wait(reasons) => reasons,
        RolloutDecision::Propose(RolloutStep::FreeSlot { node, failure: Some(why), .. }) => {
            vec![format!("{} has failed: {why}", state.name_or_id(&node))]
        }
        // Only the leader's controller knows since when the node is ready.
        RolloutDecision::Propose(RolloutStep::FreeSlot { node, .. })
            if !matches!(rollout.disruption, Disruption::Reset { .. }) =>
        {
            let checks =
                if rollout.options.checks.is_empty() { "" } else { " and pass the checks" };
            vec![format!(
                "{} is back, and must stay ready for {:?}{checks}",
                state.name_or_id(&node),
                rollout.options.settle.as_duration()
            )]
        }
        RolloutDecision::Propose(RolloutStep::Reencrypt) => {
            vec!["the Secrets are being encrypted with the new key".to_owned()]
        }
        RolloutDecision::Remove(node) => {
            vec![format!("{} is being removed", state.name_or_id(&node))]
        }
        RolloutDecision::Propose(_) | RolloutDecision::HandOver => Vec::new(),
    }
}
