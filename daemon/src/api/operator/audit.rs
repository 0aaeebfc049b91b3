//! Operator calls about the audit log.

use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use muster_messages::operator as wire;
use muster_services::BoxStream;
use muster_types::LogIndex;
use muster_types::limits::MAX_STREAMED_ENTRIES;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use crate::process::clock::cluster_now;
use crate::raft::grpc_status::unavailable;
use crate::raft::{GroupError, RaftGroup};
use muster_state::limits::MAX_AUDIT_TEXT;
use muster_state::{ClusterState, view};

/// Time without a leader after which a stream ends, and the interval of the check.
const MAX_LEADERLESS: Duration = Duration::from_secs(5);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl OperatorContext {
    pub(super) async fn list_audit(
        &self,
        _: &CallContext,
        request: wire::ListAuditRequest,
    ) -> Result<wire::ListAuditReply, Status> {
        let state = self.operations.current().await?;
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
        let state = self.operations.current().await?;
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
