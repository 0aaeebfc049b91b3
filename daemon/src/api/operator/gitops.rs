//! The operator calls that let the cluster follow its MusterConfig object again, or make it wait.

use muster_messages::operator as wire;
use muster_state::gitops::ObjectChange;
use tonic::Status;

use super::context::{CallContext, OperatorContext, refusal_status};
use crate::config::agreed;

impl OperatorContext {
    pub(super) async fn resume_git_ops(
        &self,
        caller: &CallContext,
        _: wire::ResumeGitOpsRequest,
    ) -> Result<wire::ResumeGitOpsReply, Status> {
        let state = self.operations.before_change().await?;
        if !agreed::of_state(&state).is_ok_and(|config| config.has_gitops()) {
            return Err(Status::failed_precondition(
                "the cluster follows no object; set cluster.gitOps.enabled",
            ));
        }
        // The admin cannot have seen the object that the restore brings.
        state.check_no_restore().map_err(refusal_status)?;
        self.operations.propose(ObjectChange::resumed(&state).record(&state, caller.actor)).await?;
        Ok(wire::ResumeGitOpsReply {})
    }

    /// Records that a restore brings the data of another cluster, also while the cluster follows no object. A leader
    /// of any version then waits for `config resume`.
    pub(super) async fn suspend_object(&self, caller: &CallContext) -> Result<(), Status> {
        let state = self.operations.current().await?;
        let command = ObjectChange::suspended(&state).record(&state, caller.actor);
        if command.feature_level() <= state.feature_level() {
            self.operations.propose(command).await?;
        }
        Ok(())
    }
}
