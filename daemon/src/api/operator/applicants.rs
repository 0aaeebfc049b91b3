//! The operator call that admits a waiting machine to the control plane.

use muster_messages::operator as wire;
use muster_state::Command;
use muster_state::command::ApproveApplicant;
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, refusal_status};
use crate::process::clock::cluster_now;

impl OperatorContext {
    pub(super) async fn admit_node(
        &self,
        caller: &CallContext,
        request: wire::AdmitNodeRequest,
    ) -> Result<wire::AdmitNodeReply, Status> {
        let state = self.operations.before_change().await?;
        // The machine may have joined since an earlier attempt.
        if let Some(member) = state.find(&request.node).ok().filter(|one| one.is_control_plane()) {
            return Ok(wire::AdmitNodeReply {
                name: member.name.to_string(),
                id: member.id.to_string(),
            });
        }
        if let Some(worker) = state.find(&request.node).ok().map(|member| &member.name) {
            return Err(Status::failed_precondition(format!(
                "{worker} has joined as a worker; `musterctl node promote {worker}` moves it to the control plane"
            )));
        }
        let (node, applicant) =
            state.find_applicant(&request.node, cluster_now(&state)).map_err(refusal_status)?;
        let reply = wire::AdmitNodeReply { name: applicant.name.to_string(), id: node.to_string() };
        let approve = ApproveApplicant { node: *node, by: caller.actor };
        self.operations.commit(caller, Command::ApproveApplicant(approve), &reply).await?;
        Ok(reply)
    }
}
