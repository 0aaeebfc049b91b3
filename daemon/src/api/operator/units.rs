//! Operator calls about the units of one node. The node itself answers them.

use std::time::Duration;

use muster_init::units::etcd;
use muster_messages::operator::control_unit_request::Action;
use muster_messages::{OperatorMethod, operator as wire};
use muster_state::command::{RolloutStep, StartRollout, StepRollout};
use muster_state::rollout::{Disruption, RolloutOptions, SettleTime, obstacles};
use muster_state::{AuditAction, AuditActor, Command};
use muster_types::{DurationMillis, LogIndex, NodeId};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::OperatorContext;
use super::audit::subject_on;
use super::context::{CallContext, not_begun, refusal_status};
use crate::raft::grpc_status::unavailable;

/// Time limit for a node to do what was ordered: longer than it waits itself.
const ACTION_TIMEOUT: Duration = Duration::from_secs(9);

/// Time for which the reply to a restart waits for the slot to be free again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(7);

/// Time for which a restarted etcd must be ready. Short, because the operator waits.
const RESTART_SETTLE: DurationMillis = DurationMillis::from_millis(500);

/// Time after which its rollout pauses: the default of all rollouts.
const RESTART_DEADLINE: DurationMillis = DurationMillis::from_millis(300_000);

impl OperatorContext {
    pub(super) async fn control_unit(
        &self,
        caller: &CallContext,
        request: wire::ControlUnitRequest,
    ) -> Result<wire::ControlUnitReply, Status> {
        let node = self.target(caller)?;
        let action = match request.action() {
            Action::Unspecified => return Err(Status::invalid_argument("no action is given")),
            Action::Start => AuditAction::StartUnit,
            Action::Stop => AuditAction::StopUnit,
            Action::Restart => AuditAction::RestartUnit,
        };
        if action != AuditAction::StartUnit {
            self.group.state().check_slot(&node).map_err(refusal_status).map_err(not_begun)?;
        }
        let subject = subject_on(&request.unit, &self.name(&node));
        let action = self.record_audit(caller, action, &subject).await?;
        action.finish(Box::pin(self.control(caller, node, &request)).await).await
    }

    async fn control(
        &self,
        caller: &CallContext,
        node: NodeId,
        request: &wire::ControlUnitRequest,
    ) -> Result<wire::ControlUnitReply, Status> {
        let deadline = Instant::now() + RESTART_TIMEOUT;
        let check_majority = || self.check_etcd_majority(&node, &request.keep_majority_without);
        check_majority().await?;
        if request.action() == Action::Restart && request.unit == etcd::NAME.as_str() {
            if let Some(rollout) = self.restart_in_slot(node).await? {
                let mut states = self.group.watch_state();
                let is_over = states.wait_for(|state| !state.holds_slot(&node, rollout));
                timeout_at(deadline, is_over).await.ok(); // the reply shows the unit's phase
                let units = self.list_units(caller, wire::ListUnitsRequest {}).await?.units;
                let unit = units.into_iter().find(|unit| unit.name == request.unit);
                return Ok(wire::ControlUnitReply { unit });
            }
            // A member that has failed since the first check may be the reason for the repair.
            check_majority().await?;
        }
        if request.action() != Action::Start {
            // Another node may have got the slot since the call began.
            self.current().await?.check_slot(&node).map_err(refusal_status).map_err(not_begun)?;
        }
        let call = (OperatorMethod::ControlUnit, request);
        self.call_node_within(ACTION_TIMEOUT, &caller.key, node, call).await
    }

    /// Makes the restart of etcd a rollout, so that two operators cannot restart two members. Returns its id.
    ///
    /// Returns `None` if the control plane is not healthy, or has a rollout. Then the restart is a repair: it must not
    /// wait for the slot. `musterctl` has asked if it costs the majority.
    async fn restart_in_slot(&self, node: NodeId) -> Result<Option<LogIndex>, Status> {
        let state = self.group.state();
        let control_plane = state.control_plane_ids();
        let allow_outage = control_plane.len() < 3;
        let options = RolloutOptions {
            allow_outage,
            ..RolloutOptions::new(RESTART_SETTLE, RESTART_DEADLINE)
        };
        let disruption = Disruption::RestartUnit { unit: etcd::NAME.to_string() };
        let nonce = rand::random();
        // The operator may be limited to this node, and then may start no rollout.
        let start = StartRollout::new(nonce, disruption, options, vec![node], AuditActor::Cluster);
        let start = Command::StartRollout(Box::new(start));
        if state.feature_level() < start.feature_level()
            || state.rollout().is_some()
            || !control_plane.contains(&node)
        {
            return Ok(None);
        }
        let observed = self.observe(&state, None, Vec::new()).await?;
        let gate = obstacles(&state, &observed, &node, (SettleTime(Duration::ZERO), allow_outage));
        let health = observed.nodes.get(&node).filter(|health| health.waiting_for.is_none());
        let Some(health) = health.filter(|_| gate.is_empty()) else { return Ok(None) };
        self.propose(start).await?;
        let state = self.current().await?;
        let rollout = state.rollouts().find(|rollout| rollout.nonce == nonce);
        let rollout = rollout.map(|rollout| rollout.id).unwrap_or_default();
        // The leader would grant it too, after a snapshot of etcd. A refusal means that it was faster.
        let step = RolloutStep::Grant { node, instance: health.instance };
        let granted = self.group.propose(Command::StepRollout(StepRollout { rollout, step })).await;
        granted.map_err(|error| unavailable(&error))?;
        Ok(Some(rollout))
    }
}
