//! Operator calls about debug containers. The node itself answers them.

use futures::{StreamExt as _, stream};
use muster_kubernetes::runtime::ImageReference;
use muster_messages::{OperatorMethod, operator as wire};
use muster_services::BoxStream;
use muster_state::{AuditAction, OperatorOrigin};
use muster_types::kubernetes::MAX_DEBUG_TTL;
use muster_types::text::sanitize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Status;

use super::OperatorContext;
use super::access::wait_for_denial;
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
        let subject = subject_on(&what, &self.name(&node));
        let action = self.record_audit(caller, AuditAction::DebugNode, &subject).await?;
        match self.stream_from_target(caller, OperatorMethod::RunDebugContainer, &request).await {
            Ok(replies) => Ok(self.while_allowed(caller, action.finish_with(replies))),
            failed => action.finish(failed).await,
        }
    }

    /// Drops the stream, and so the container, when the caller's access ends. The check of a reply needs a reader, and
    /// a thief would not read.
    fn while_allowed(
        &self,
        caller: &CallContext,
        mut replies: BoxStream<wire::RunDebugContainerReply>,
    ) -> BoxStream<wire::RunDebugContainerReply> {
        let origin = OperatorOrigin { key: caller.key, address: caller.address };
        let denial = wait_for_denial(self.group.clone(), origin, OperatorMethod::RunDebugContainer);
        let (sender, receiver) = mpsc::channel(1);
        let task = JoinSet::from_iter([async move {
            let forward = async {
                while let Some(reply) = replies.next().await {
                    sender.send(reply).await.ok(); // without the receiver this task ends too
                }
            };
            let denial = tokio::select! {
                () = forward => return,
                denial = denial => denial,
            };
            drop(replies);
            sender.send(Err(denial)).await.ok();
        }]);
        Box::pin(stream::unfold((receiver, task), async |(mut receiver, task)| {
            Some((receiver.recv().await?, (receiver, task)))
        }))
    }

    pub(super) async fn write_debug_input(
        &self,
        caller: &CallContext,
        request: wire::WriteDebugInputRequest,
    ) -> Result<wire::WriteDebugInputReply, Status> {
        let call = (OperatorMethod::WriteDebugInput, &request);
        self.call_node_within(MAX_DEBUG_TTL, &caller.key, self.target(caller)?, call).await
    }
}
