//! Raft's messages from other nodes: decodes them, passes them to openraft, encodes its answers. The
//! node API bounds them and checks the sender.

use bytes::Bytes;
use muster_messages::node::RaftMessage;
use muster_storage::SnapshotBody;
use muster_types::LogIndex;
use openraft::Instant as _;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, VoteRequest};
use openraft::rt::WatchReceiver as _;
use tokio::time::Instant;
use tonic::Status;

use super::codec::{AppendOutcome, SnapshotAnswer, SnapshotHeader, VoteMessage, decode, encode};
use super::group::RaftGroup;
use super::rollback::EntryContent;
use super::timing::ELECTION_MAX;
use super::types::is_keep_alive;
use super::types::{RaftSnapshot, TypeConfig};

impl RaftGroup {
    /// Receives an append, or a heartbeat.
    pub(crate) async fn receive_append(&self, message: &RaftMessage) -> Result<Vec<u8>, Status> {
        self.check_feature_level(message.feature_level.into())?;
        let append: AppendEntriesRequest<TypeConfig> = decode(&message.body, "append")?;
        self.check_append(&append, EntryContent::read(message)).await?;
        self.check_follows(&append.vote.leader_id().node_id, LogIndex(message.stored_index))?;
        self.on_leaders_time(message.clock_ms);
        // It may be a deposed leader, so its append does not cancel that of another one either.
        if !message.has_stepped_down {
            self.on_append();
            if !is_keep_alive(&append) {
                self.channels.latency.on_append(append.vote);
            }
        }
        Ok(encode(&self.raft.append_entries(append).await.map(AppendOutcome::from)))
    }

    /// Receives a candidate's request for this node's vote.
    ///
    /// openraft's lease does not end, except for a candidate that the leader has authorised. So every candidate
    /// counts as authorised once the leader has been silent for Muster's lease. No read depends on a lease.
    pub(crate) async fn receive_vote_request(&self, message: &[u8]) -> Result<Vec<u8>, Status> {
        let VoteMessage { vote, last_log_id } = decode(message, "vote request")?;
        if !self.votes_with(&vote.leader_id().node_id) {
            return Err(Status::unavailable(
                "it has yet to settle its history with this candidate's",
            ));
        }
        let start = Instant::now();
        let expired_vote = self.raft.with_raft_state(|state| {
            let is_over = state.vote_last_modified().is_none_or(|at| at.elapsed() > ELECTION_MAX);
            is_over.then(|| *state.vote_ref())
        });
        // The request itself reports that Raft has stopped.
        let leadership_transfer_from = expired_vote.await.unwrap_or_default();
        let request = VoteRequest { vote, last_log_id, leadership_transfer_from };
        let answer = self.raft.vote(request).await;
        self.channels.latency.record(start);
        Ok(encode(&answer))
    }

    /// Decodes the announcement of a snapshot. Rejects one that this build cannot read.
    pub(crate) fn receive_snapshot_header(&self, header: &[u8]) -> Result<SnapshotHeader, Status> {
        let header: SnapshotHeader = decode(header, "snapshot header")?;
        self.check_feature_level(header.feature_level)?;
        Ok(header)
    }

    /// The answer to a snapshot of a deposed leader. Raft would reject the snapshot too, but only
    /// after the transfer.
    pub(crate) fn reject_snapshot(
        &self,
        header: &SnapshotHeader,
    ) -> Result<Option<Vec<u8>>, Status> {
        let known = self.raft.metrics().borrow_watched().vote;
        if header.vote >= known {
            self.check_snapshot(&header.vote, header.meta.last_log_id)?;
            self.check_follows(&header.vote.leader_id().node_id, LogIndex::default())?;
            return Ok(None);
        }
        Ok(Some(encode(&SnapshotAnswer::Ok(SnapshotResponse::new(known)))))
    }

    /// Installs a snapshot, unless it is of another history.
    pub(crate) async fn receive_snapshot(
        &self,
        header: SnapshotHeader,
        body: Bytes,
    ) -> Result<Vec<u8>, Status> {
        let SnapshotHeader { vote, meta, feature_level } = header;
        self.check_snapshot_body(&vote, &body)?;
        let body = SnapshotBody { feature_level, state: body };
        let snapshot = RaftSnapshot { meta, snapshot: body };
        Ok(encode(&self.raft.install_full_snapshot(vote, snapshot).await))
    }
}
