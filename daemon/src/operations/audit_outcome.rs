//! The second audit entry of an action that is no command of the group: its result.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use muster_services::BoxStream;
use muster_state::command::RecordAudit;
use muster_state::{AuditEntry, Command, CommandOutcome};
use tokio::time::timeout;
use tonic::{Code, Status};
use tracing::warn;

use crate::audit::deferred::DeferredAudit;
use crate::operation_error::OperationError;
use crate::raft::RaftGroup;

/// Time for which a reply waits for the entry. The action is over, so the entry may also follow.
const ENTRY_TIMEOUT: Duration = Duration::from_millis(500);

/// An action that is recorded as begun. Dropping it records that it was interrupted.
#[must_use]
pub(crate) struct BegunAction {
    pub(crate) group: RaftGroup,
    /// `None` once the result is proposed.
    pub(crate) record: Option<RecordAudit>,
    /// Takes the result too, if the action has begun without a quorum.
    pub(crate) deferred: Option<DeferredAudit>,
}

impl BegunAction {
    /// Records the result, and returns it.
    pub(crate) async fn finish<T>(self, result: Result<T, Status>) -> Result<T, Status> {
        self.record_outcome(result.as_ref().map(drop)).await;
        result
    }

    async fn record_outcome(mut self, result: Result<(), &Status>) {
        let outcome = match result {
            Ok(()) => AuditEntry::OK.to_owned(),
            // The action may have taken place.
            Err(status) if matches!(status.code(), Code::DeadlineExceeded | Code::Unavailable) => {
                format!("{}{}", AuditEntry::INTERRUPTED_PREFIX, status.message())
            }
            Err(status) => format!("{}{}", AuditEntry::FAILED_PREFIX, status.message()),
        };
        if let Some(proposal) = self.propose(outcome) {
            timeout(ENTRY_TIMEOUT, proposal).await.ok();
        }
    }

    /// Like [`Self::finish`], for an action that ends with a command. The entry of that command is its success.
    pub(crate) async fn finish_if_failed<T>(
        mut self,
        result: Result<T, OperationError>,
    ) -> Result<T, OperationError> {
        match &result {
            Ok(_) => self.record = None,
            Err(error) => self.record_outcome(Err(&error.clone().into())).await,
        }
        result
    }

    /// Records the result when the stream ends.
    pub(crate) fn finish_with<T: Send + 'static>(self, replies: BoxStream<T>) -> BoxStream<T> {
        self.finish_with_flaw(replies, None)
    }

    /// Like [`Self::finish_with`]. With a `flaw`, a complete stream is recorded as failed.
    pub(crate) fn finish_with_flaw<T: Send + 'static>(
        self,
        replies: BoxStream<T>,
        flaw: Option<String>,
    ) -> BoxStream<T> {
        let replies =
            stream::try_unfold((self, replies, flaw), async |(action, mut replies, flaw)| {
                match (replies.next().await.transpose(), flaw) {
                    (Ok(Some(reply)), flaw) => Ok(Some((reply, (action, replies, flaw)))),
                    (Ok(None), Some(flaw)) => {
                        action.finish::<()>(Err(Status::failed_precondition(flaw))).await.ok();
                        Ok(None)
                    }
                    (end, _) => action.finish(end.map(|_| None)).await,
                }
            });
        Box::pin(replies)
    }

    fn propose(&mut self, outcome: String) -> Option<tokio::task::JoinHandle<()>> {
        let group = self.group.clone();
        let record = RecordAudit { outcome, ..self.record.take()? };
        let deferred = self.deferred.take();
        Some(tokio::runtime::Handle::try_current().ok()?.spawn(async move {
            let is_recorded = match deferred {
                Some(deferred) => deferred.record(record.clone()).await.is_ok(),
                None => matches!(
                    group.propose(Command::RecordAudit(record.clone())).await,
                    Ok(CommandOutcome::Done)
                ),
            };
            if !is_recorded {
                let RecordAudit { action, subject, outcome, .. } = record;
                warn!(action, subject, outcome, "the audit log lacks the result of an action");
            }
        }))
    }
}

impl Drop for BegunAction {
    fn drop(&mut self) {
        self.propose(format!("{}the call has ended", AuditEntry::INTERRUPTED_PREFIX));
    }
}
