//! Operator calls that promote and demote members, and name standbys.

use muster_messages::hello::NodeRole;
use muster_messages::operator as wire;
use tonic::Status;

use super::context::{CallContext, OperatorContext};

impl OperatorContext {
    pub(super) async fn change_role(
        &self,
        caller: &CallContext,
        request: wire::ChangeRoleRequest,
    ) -> Result<wire::ChangeRoleReply, Status> {
        let role = NodeRole::role_of(request.role)
            .ok_or_else(|| Status::invalid_argument("the role is control-plane or worker"))?;
        let change = Box::pin(async {
            self.operations.change_role(caller, &request, role).await.map_err(Status::from)
        });
        if request.dry_run { change.await } else { self.complete_once(caller, change).await }
    }

    pub(super) async fn plan_standby(
        &self,
        caller: &CallContext,
        request: wire::PlanStandbyRequest,
    ) -> Result<wire::PlanStandbyReply, Status> {
        let (_, outcome) =
            self.operations.check_standby(caller, &request.change.unwrap_or_default()).await?;
        Ok(wire::PlanStandbyReply { outcome: Some(outcome) })
    }

    pub(super) async fn set_standby(
        &self,
        caller: &CallContext,
        request: wire::SetStandbyRequest,
    ) -> Result<wire::SetStandbyReply, Status> {
        Ok(self.operations.set_standby(caller, request).await?)
    }
}
