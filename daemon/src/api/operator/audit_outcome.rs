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
use crate::raft::RaftGroup;

/// Time for which a reply waits for the entry. The action is over, so the entry may also follow.
const ENTRY_TIMEOUT: Duration = Duration::from_millis(500);

/// An action that is recorded as begun. Dropping it records that it was interrupted.
#[must_use]
pub(super) struct BegunAction {
    pub(super) group: RaftGroup,
    /// `None` once the result is proposed.
    pub(super) record: Option<RecordAudit>,
    /// Takes the result too, if the action has begun without a quorum.
    pub(super) deferred: Option<DeferredAudit>,
}

impl BegunAction {
    /// Records the result, and returns it.
    pub(super) async fn finish<T>(mut self, result: Result<T, Status>) -> Result<T, Status> {
        let outcome = match &result {
            Ok(_) => AuditEntry::OK.to_owned(),
            // The action may have taken place.
            Err(status) if matches!(status.code(), Code::DeadlineExceeded | Code::Unavailable) => {
                format!("{}{}", AuditEntry::INTERRUPTED_PREFIX, status.message())
            }
            Err(status) => format!("{}{}", AuditEntry::FAILED_PREFIX, status.message()),
        };
        if let Some(proposal) = self.propose(outcome) {
            timeout(ENTRY_TIMEOUT, proposal).await.ok();
        }
        result
    }

    /// Like [`Self::finish`], for an action that ends with a command. The entry of that command is its success.
    pub(super) async fn finish_if_failed<T>(
        mut self,
        result: Result<T, Status>,
    ) -> Result<T, Status> {
        self.record.take_if(|_| result.is_ok());
        self.finish(result).await
    }

    /// Records the result when the stream ends.
    pub(super) fn finish_with<T: Send + 'static>(self, replies: BoxStream<T>) -> BoxStream<T> {
        self.finish_with_flaw(replies, None)
    }

    /// Like [`Self::finish_with`]. With a `flaw`, a complete stream is recorded as failed.
    pub(super) fn finish_with_flaw<T: Send + 'static>(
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
        let (group, record) = (self.group.clone(), RecordAudit { outcome, ..self.record.take()? });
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
