//! The shutdown of the whole cluster. It works without a quorum, and goes on without its caller.

use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use muster_messages::operator::{ShutDownClusterReply, ShutDownClusterRequest};
use muster_services::BoxStream;
use muster_state::AuditAction;
use muster_types::limits::SHUTDOWN_TIMES;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

use super::context::{CallContext, OperatorContext};

impl OperatorContext {
    pub(super) async fn shut_down_cluster(
        &self,
        caller: &CallContext,
        request: ShutDownClusterRequest,
    ) -> Result<BoxStream<ShutDownClusterReply>, Status> {
        let (within, begun) = (Duration::from_millis(request.within_ms), Instant::now());
        if !SHUTDOWN_TIMES.contains(&within) {
            return Err(Status::invalid_argument(format!(
                "the time for a shutdown must be between {:?} and {:?}",
                SHUTDOWN_TIMES.start(),
                SHUTDOWN_TIMES.end()
            )));
        }
        let (action, subject) = (AuditAction::ShutDownCluster, format!("within {within:?}"));
        let audited = if request.dry_run {
            None
        } else {
            Some(self.operations.record_audit_or_defer(caller, action, &subject).await?)
        };
        let (sender, replies) = watch::channel(ShutDownClusterReply::default());
        let operations = Arc::clone(&self.operations);
        let shutdown = operations.shut_down_cluster(caller.actor, (request, begun), sender);
        Handle::current().spawn(async move {
            // No quorum is left at the end, so the entry says that the order was taken.
            if let Some(audited) = audited {
                audited.finish(Ok(())).await.ok();
            }
            Box::pin(shutdown).await;
        });
        Ok(Box::pin(stream::unfold(replies, async |mut replies| {
            replies.changed().await.ok()?;
            let reply = replies.borrow_and_update().clone();
            Some((Ok(reply), replies))
        })))
    }
}
