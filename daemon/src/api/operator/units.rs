//! Operator calls about the units of one node. The node itself answers them.

use std::time::Duration;

use muster_messages::operator::control_unit_request::Action;
use muster_messages::{OperatorMethod, operator as wire};
use muster_state::command::{
    ControlRollout, RolloutAction, RolloutStep, StartRollout, StepRollout,
};
use muster_state::rollout::{Disruption, HoldPhase, RolloutOptions, SettleTime, obstacles};
use muster_state::{AuditAction, AuditActor, Command};
use muster_types::{DurationMillis, LogIndex, NodeId};
use muster_units::units::etcd;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::OperatorContext;
use super::audit::subject_on;
use super::context::{CallContext, not_begun};
use crate::operation_error::OperationError;
use crate::raft::grpc_status::unavailable;
use crate::status::unit_orders::disruption_of;

/// Time limit for a node to do what was ordered: longer than it waits itself.
const ACTION_TIMEOUT: Duration = Duration::from_secs(9);

/// Time limit to learn of the rollouts that have begun before a stop.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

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
        mut request: wire::ControlUnitRequest,
    ) -> Result<wire::ControlUnitReply, Status> {
        let node = self.target(caller)?;
        let action = match request.action() {
            Action::Unspecified => return Err(Status::invalid_argument("no action is given")),
            Action::Start => AuditAction::StartUnit,
            Action::Stop => AuditAction::StopUnit,
            Action::Restart => AuditAction::RestartUnit,
        };
        let subject = subject_on(&request.unit, &self.operations.name(&node));
        let action = self.operations.record_audit(caller, action, &subject).await?;
        if request.action() == Action::Stop {
            // Without a leader no rollout has begun lately.
            let state = self.group.catch_up_within(CATCH_UP_TIMEOUT).await;
            request.log_index = state.unwrap_or_else(|_| self.group.state()).index().0;
        }
        action.finish(Box::pin(self.control(caller, node, &request)).await).await
    }

    async fn control(
        &self,
        caller: &CallContext,
        node: NodeId,
        request: &wire::ControlUnitRequest,
    ) -> Result<wire::ControlUnitReply, Status> {
        let order = || {
            let call = OperatorMethod::ControlUnit;
            self.operations.call_node_within::<_, wire::ControlUnitReply>(
                caller,
                node,
                call,
                request,
                ACTION_TIMEOUT,
            )
        };
        let operation =
            disruption_of(request).filter(|_| self.group.state().is_control_plane(&node));
        let Some(operation) = operation else { return order().await };
        // Neither a silent node nor a wrong name takes the slot. The node words the refusal of the name.
        let before = self.unit(caller, &request.unit).await.map_err(not_begun)?;
        let Some(before) = before.filter(|unit| unit.name != "musterd") else {
            return order().await;
        };
        let (stopping, restarts) =
            (&request.keep_majority_without, request.action() == Action::Restart);
        let deadline = Instant::now() + RESTART_TIMEOUT;
        if restarts
            && operation.affects_etcd()
            && let Some(rollout) = self.restart_in_slot(node, stopping).await?
        {
            let mut states = self.group.watch_state();
            let is_over = states.wait_for(|state| !state.holds_slot(&node, rollout));
            timeout_at(deadline, is_over).await.ok(); // the reply shows the unit's phase
            return Ok(wire::ControlUnitReply { unit: self.unit(caller, &request.unit).await? });
        }
        let accepts_outage = operation.affects_etcd() && stopping.is_empty();
        let mut slot = self.operations.take_slot(caller, node, operation, accepts_outage).await?;
        self.check_etcd_majority(&node, stopping).await?;
        // Another call may have replaced the process while this one waited.
        let before = self.unit(caller, &request.unit).await.map_err(not_begun)?.unwrap_or(before);
        slot.begin().await?;
        let reply = order().await?;
        // While the former process runs, its answers would count as the unit's return.
        if reply
            .unit
            .as_ref()
            .is_some_and(|unit| unit.pid == 0 || restarts && unit.pid != before.pid)
        {
            slot.leave(if restarts { HoldPhase::Returning } else { HoldPhase::Away }).await;
        }
        Ok(reply)
    }

    async fn unit(&self, caller: &CallContext, name: &str) -> Result<Option<wire::Unit>, Status> {
        let units = self.list_units(caller, wire::ListUnitsRequest {}).await?.units;
        Ok(units.into_iter().find(|unit| unit.name == name))
    }

    /// Makes the restart of etcd a rollout, with its gates and its time to settle. Returns its id.
    ///
    /// Returns `None` if the control plane is not healthy, or has a rollout. Then the restart is a repair: it must not
    /// wait for the gate. `musterctl` has asked if it costs the majority.
    async fn restart_in_slot(
        &self,
        node: NodeId,
        stopping: &[String],
    ) -> Result<Option<LogIndex>, Status> {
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
        let observed = self
            .operations
            .observe(&state, None, Vec::new())
            .await
            .map_err(OperationError::not_begun)?;
        let gate = obstacles(&state, &observed, &node, (SettleTime(Duration::ZERO), allow_outage));
        let health = observed.nodes.get(&node).filter(|health| health.waiting_for.is_none());
        let Some(health) = health.filter(|_| gate.is_empty()) else { return Ok(None) };
        self.check_etcd_majority(&node, stopping).await?;
        self.operations.propose(start).await?;
        let state = self.operations.current().await?;
        let rollout = state.rollouts().find(|rollout| rollout.nonce == nonce);
        let rollout = rollout.map_or_default(|rollout| rollout.id);
        // The leader would grant it too, after a snapshot of etcd.
        let step = RolloutStep::Grant { node, instance: health.instance };
        let granted = self.group.propose(Command::StepRollout(StepRollout { rollout, step })).await;
        granted.map_err(|error| unavailable(&error))?;
        let state = self.operations.current().await?;
        if state.rollout().is_some_and(|it| it.id == rollout) && !state.holds_slot(&node, rollout) {
            // Another call has taken the slot since the gate. The restart must not follow at an unknown time.
            let (action, by) = (RolloutAction::Abort { force: false }, AuditActor::Cluster);
            self.operations
                .propose(Command::ControlRollout(ControlRollout { rollout, action, by }))
                .await?;
            return Ok(self
                .operations
                .current()
                .await?
                .holds_slot(&node, rollout)
                .then_some(rollout));
        }
        Ok(Some(rollout))
    }
}
