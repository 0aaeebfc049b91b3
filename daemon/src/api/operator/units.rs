//! Operator calls about the units of one node. The node itself answers them.

use std::time::Duration;

use muster_messages::operator::control_unit_request::Action;
use muster_messages::{OperatorMethod, operator as wire};
use muster_services::BoxStream;
use muster_state::AuditAction;

use tonic::Status;

use super::OperatorContext;
use super::audit::subject_on;
use super::context::{CallContext, refusal_status};

/// Time limit for a node to do what was ordered: longer than it waits itself.
const ACTION_TIMEOUT: Duration = Duration::from_secs(9);

impl OperatorContext {
    pub(super) async fn list_units(
        &self,
        caller: &CallContext,
        request: wire::ListUnitsRequest,
    ) -> Result<wire::ListUnitsReply, Status> {
        let node = self.target(caller)?;
        self.call_node(&caller.key, node, OperatorMethod::ListUnits, &request).await
    }

    pub(super) async fn logs(
        &self,
        caller: &CallContext,
        request: wire::LogsRequest,
    ) -> Result<BoxStream<wire::LogsReply>, Status> {
        self.stream_from_target(caller, OperatorMethod::Logs, &request).await
    }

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
            self.group.state().check_slot(&node).map_err(refusal_status)?;
        }
        let subject = subject_on(&request.unit, &self.name(&node));
        let action = self.record_audit(caller, action, &subject).await?;
        let call = (OperatorMethod::ControlUnit, &request);
        action.finish(self.call_node_within(ACTION_TIMEOUT, &caller.key, node, call).await).await
    }
}
