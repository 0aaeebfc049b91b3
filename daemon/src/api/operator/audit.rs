//! Operator calls about the audit log, and its entries for actions that are no command of the
//! group.

use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use muster_messages::operator as wire;
use muster_services::BoxStream;
use muster_types::LogIndex;
use muster_types::error::chain;
use muster_types::limits::MAX_STREAMED_ENTRIES;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::OperatorContext;
use super::audit_outcome::BegunAction;
use super::context::{CallContext, not_begun, refusal_status};
use crate::process::clock::cluster_now;
use crate::raft::grpc_status::unavailable;
use crate::raft::{GroupError, RaftGroup};
use muster_state::command::RecordAudit;
use muster_state::limits::MAX_AUDIT_TEXT;
use muster_state::{AuditAction, AuditEntry, ClusterState, Command, view};

/// Time limit for an audit entry to be committed: longer than an election, shorter than an operator
/// waits.
const AUDIT_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Time without a leader after which a stream ends, and the interval of the check.
const MAX_LEADERLESS: Duration = Duration::from_secs(5);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl OperatorContext {
    pub(super) async fn list_audit(
        &self,
        _: &CallContext,
        request: wire::ListAuditRequest,
    ) -> Result<wire::ListAuditReply, Status> {
        let state = self.current().await?;
        Ok(view::audit(&state, request.limit, cluster_now(&state)))
    }

    /// Follows the audit log. Ends when this node has no leader, because another one may have newer
    /// entries.
    pub(super) async fn watch_audit(
        &self,
        _: &CallContext,
        request: wire::WatchAuditRequest,
    ) -> Result<BoxStream<wire::WatchAuditReply>, Status> {
        self.read_entries(view::audit_after, request.after, true).await
    }

    pub(super) async fn watch_events(
        &self,
        _: &CallContext,
        request: wire::WatchEventsRequest,
    ) -> Result<BoxStream<wire::WatchAuditReply>, Status> {
        self.read_entries(view::events_after, request.after, request.follow).await
    }

    async fn read_entries(
        &self,
        page: Page,
        mut read: u64,
        follows: bool,
    ) -> Result<BoxStream<wire::WatchAuditReply>, Status> {
        // The caller may have read newer entries from another node.
        let state = self.current().await?;
        if read > state.index().0 {
            return Err(Status::invalid_argument(format!(
                "the cursor {read} is not from this cluster, whose last one is {}",
                state.index()
            )));
        }
        if !follows {
            let pages = std::iter::from_fn(move || {
                page(&state, LogIndex(read), MAX_STREAMED_ENTRIES)
                    .inspect(|reply| read = reply.index)
            });
            return Ok(Box::pin(stream::iter(pages.map(Ok))));
        }
        let group = self.group.clone();
        let follower = AuditFollower { changes: group.watch_state(), group, page, read };
        Ok(Box::pin(stream::unfold(Some(follower), async |follower| {
            let mut follower = follower?;
            match follower.next().await {
                Ok(reply) => Some((Ok(reply), Some(follower))),
                Err(end) => Some((Err(end), None)),
            }
        })))
    }

    /// Records an operator's action that is no command of the group in the audit log, before it takes
    /// place. Without the entry the action must not take place, and nothing may be given out: the
    /// caller returns the error. The outcome is "begun": an entry that was not committed in time may
    /// be committed later, although the action was refused.
    pub(super) async fn record_audit(
        &self,
        caller: &CallContext,
        action: AuditAction,
        subject: &str,
    ) -> Result<BegunAction, Status> {
        let record = self.begun_record(caller, action, subject);
        let recorded = self.propose_audit(Command::RecordAudit(record.clone())).await;
        recorded.map_err(|error| not_begun(not_recorded(&error)))?;
        Ok(BegunAction { group: self.group.clone(), record: Some(record), deferred: None })
    }

    /// Like [`Self::record_audit`], for an action that a recovery needs. Without a quorum, this node keeps the
    /// entries on its disk until the group can take them.
    pub(super) async fn record_audit_or_defer(
        &self,
        caller: &CallContext,
        action: AuditAction,
        subject: &str,
    ) -> Result<BegunAction, Status> {
        match self.record_audit(caller, action, subject).await {
            Err(error) if error.code() == Code::Unavailable => {}
            recorded => return recorded,
        }
        let subject = format!(
            "{subject}, without quorum at {}",
            cluster_now(&self.group.state()).to_rfc3339()
        );
        let record = self.begun_record(caller, action, &subject);
        let written = timeout(AUDIT_TIMEOUT, self.deferred_audit.record(record.clone())).await;
        written.unwrap_or_else(|late| Err(late.into())).map_err(|error| {
            let why = format!(
                "there is no quorum, and this node cannot keep the entry: {}",
                chain(&error)
            );
            not_begun(not_recorded(&Status::unavailable(why)))
        })?;
        let deferred = Some(self.deferred_audit.clone());
        Ok(BegunAction { group: self.group.clone(), record: Some(record), deferred })
    }

    fn begun_record(
        &self,
        caller: &CallContext,
        action: AuditAction,
        subject: &str,
    ) -> RecordAudit {
        let has_address = caller.actor.origin().is_some();
        RecordAudit {
            by: self.group.me(),
            operator: Some(caller.key),
            action: action.to_string(),
            subject: subject.to_owned(),
            outcome: AuditEntry::BEGUN.to_owned(),
            address: has_address.then_some(caller.address),
            is_denial: false,
        }
    }

    /// Proposes an entry. Fails at once if this node has had no leader for longer than an election.
    pub(super) async fn propose_audit(&self, record: Command) -> Result<(), Status> {
        let waited = self.group.leaderless_for();
        if waited > AUDIT_TIMEOUT {
            return Err(unavailable(&GroupError::NoLeader { waited }));
        }
        let outcome = self.group.propose_within(record, AUDIT_TIMEOUT).await;
        let outcome = outcome.map_err(|error| unavailable(&error))?;
        outcome.into_result().map(drop).map_err(refusal_status)
    }
}

/// Returns a bounded number of entries after a log index.
type Page = fn(&ClusterState, LogIndex, usize) -> Option<wire::WatchAuditReply>;

/// Reads the entries of the audit log as they are applied.
struct AuditFollower {
    group: RaftGroup,
    page: Page,
    changes: watch::Receiver<Arc<ClusterState>>,
    /// Log index up to which the entries were read.
    read: u64,
}

impl AuditFollower {
    /// Waits for new entries.
    async fn next(&mut self) -> Result<wire::WatchAuditReply, Status> {
        loop {
            let state = Arc::clone(&self.changes.borrow_and_update());
            if let Some(reply) = (self.page)(&state, LogIndex(self.read), MAX_STREAMED_ENTRIES) {
                self.read = reply.index;
                return Ok(reply);
            }
            drop(state);
            match timeout(LEADER_CHECK_INTERVAL, self.changes.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(Status::unavailable("this node's Raft has stopped")),
                Err(_) => {
                    let waited = self.group.leaderless_for();
                    if waited > MAX_LEADERLESS {
                        return Err(unavailable(&GroupError::NoLeader { waited }));
                    }
                }
            }
        }
    }
}

pub(super) fn not_recorded(error: &Status) -> Status {
    let why = error.message();
    let text = format!("nothing was done, because the audit log cannot record it: {why}");
    Status::new(error.code(), text)
}

/// Returns the subject for a thing of a node. A long one loses its middle, because the log would cut off the node.
pub(super) fn subject_on(thing: &str, node: &str) -> String {
    let room = MAX_AUDIT_TEXT - format!("… of {node}").len();
    if thing.len() <= room {
        return format!("{thing} of {node}");
    }
    let (head, tail) =
        (thing.floor_char_boundary(room / 2), thing.ceil_char_boundary(thing.len() - room / 2));
    format!("{}…{} of {node}", &thing[..head], &thing[tail..])
}
