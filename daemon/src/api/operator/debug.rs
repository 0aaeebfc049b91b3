//! Operator calls about debug containers. The node itself answers them.

use muster_kubernetes::runtime::ImageReference;
use muster_messages::{OperatorMethod, operator as wire};
use muster_services::BoxStream;
use muster_state::AuditAction;
use muster_types::kubernetes::MAX_DEBUG_TTL;
use muster_types::text::sanitize;
use tonic::Status;

use super::OperatorContext;
use super::audit::subject_on;
use super::context::CallContext;

impl OperatorContext {
    pub(super) async fn run_debug_container(
        &self,
        caller: &CallContext,
        request: wire::RunDebugContainerRequest,
    ) -> Result<BoxStream<wire::RunDebugContainerReply>, Status> {
        let node = self.target(caller)?;
        let image: ImageReference = request.image.parse().map_err(Status::invalid_argument)?;
        // Readers and bundles get the audit log, and arguments may be secrets.
        let program = request.command.first().and_then(|word| word.split_whitespace().next());
        let what = program
            .map_or_else(|| image.to_string(), |word| format!("{} in {image}", sanitize(word)));
        let subject = subject_on(&what, &self.operations.name(&node));
        let action = self.operations.record_audit(caller, AuditAction::DebugNode, &subject).await?;
        match self.stream_from_target(caller, OperatorMethod::RunDebugContainer, &request).await {
            Ok(replies) => Ok(action.finish_with(replies)),
            failed => action.finish(failed).await,
        }
    }

    pub(super) async fn write_debug_input(
        &self,
        caller: &CallContext,
        request: wire::WriteDebugInputRequest,
    ) -> Result<wire::WriteDebugInputReply, Status> {
        let call = OperatorMethod::WriteDebugInput;
        self.operations
            .call_node_within(caller, self.target(caller)?, call, &request, MAX_DEBUG_TTL)
            .await
    }
}
