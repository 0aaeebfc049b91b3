//! Comparison of the commands that two nodes have applied. Unlike an append, it needs no leader.
//! It decides whether their etcd members may connect.

use muster_messages::node::HistoryMark;
use muster_types::{NodeId, UnixMillis};
use openraft::RaftLogReader as _;
use tonic::{Code, Status};

use super::group::RaftGroup;
use super::rollback::EntryContent;

impl RaftGroup {
    /// Returns whether this node and `peer` have applied commands that exclude each other.
    /// False for a version without this call. Has no time limit.
    ///
    /// # Errors
    /// The peer has not answered.
    pub async fn conflicts_with(&self, peer: NodeId) -> Result<bool, Status> {
        match self.client(peer).compare_history(self.history_mark().await).await {
            Ok(reply) => Ok(self.is_apart(&peer) || self.excludes(&peer, reply.get_ref()).await),
            Err(status) if status.code() == Code::DataLoss => Ok(true),
            Err(status) => Err(status),
        }
    }

    /// Answers [`Self::conflicts_with`]. Only the node that is ahead can tell, so the reply is this node's mark.
    pub(crate) async fn receive_history_mark(
        &self,
        peer: &NodeId,
        mark: &HistoryMark,
    ) -> Result<HistoryMark, Status> {
        // Taken first: if this node passes the peer meanwhile, one of the two is still ahead of a mark.
        let own = self.history_mark().await;
        if self.is_apart(peer) || self.excludes(peer, mark).await {
            return Err(Status::data_loss("the histories conflict"));
        }
        Ok(own)
    }

    pub(crate) async fn history_mark(&self) -> HistoryMark {
        let mut mark = self.state().history_mark(&self.me);
        if let EntryContent::Command(time) = self.content_at(mark.index).await {
            mark.time_ms = time.as_millis();
        }
        mark
    }

    /// Returns true if this node's history excludes the mark of `peer`.
    pub(crate) async fn excludes(&self, peer: &NodeId, mark: &HistoryMark) -> bool {
        if self.state().find_missing(peer, mark).is_some() {
            return true;
        }
        let is_applied = self.state().history_mark(&self.me).index >= mark.index;
        let same = EntryContent::Command(UnixMillis::from_millis(mark.time_ms));
        is_applied
            && mark.time_ms != 0
            && ![same, EntryContent::Unknown].contains(&self.content_at(mark.index).await)
    }

    async fn content_at(&self, index: u64) -> EntryContent {
        // Raft itself reports an error of the store.
        let read = self.channels.log.clone().try_get_log_entries(index..=index).await;
        read.unwrap_or_default().first().map_or(EntryContent::Unknown, EntryContent::of)
    }
}
