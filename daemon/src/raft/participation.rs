//! Enforces this node's standing. A node whose disk has gone back has forgotten its votes, and nodes
//! with two histories must not exchange entries.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use muster_types::{LogIndex, NodeId};
use openraft::rt::WatchReceiver as _;
use tokio::sync::watch;
use tonic::Status;

use super::group::RaftGroup;
use super::standing::{RaftPart, Standing};

impl RaftGroup {
    pub(crate) fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    pub(crate) fn change_standing(&self, change: impl FnOnce(&mut Standing)) {
        let was_out = self.standing.borrow().raft == RaftPart::None;
        self.standing.send_modify(change);
        let is_out = self.standing.borrow().raft == RaftPart::None;
        if is_out != was_out {
            self.channels.stepping_down.send_replace(is_out);
        }
    }

    pub(super) fn is_apart(&self, peer: &NodeId) -> bool {
        self.standing.borrow().apart.contains(peer)
    }

    /// Returns true if this node may vote for `peer`, or count its vote.
    pub(super) fn votes_with(&self, peer: &NodeId) -> bool {
        self.standing.borrow().raft == RaftPart::Full && !self.is_apart(peer)
    }

    /// Rejects the entries of `leader`, which knows this node to have `stored` its log up to there.
    pub(super) fn check_follows(&self, leader: &NodeId, stored: LogIndex) -> Result<(), Status> {
        let part = self.standing.borrow().raft;
        // A machine that resumes from a snapshot of its memory has made no comparison at a start.
        let is_behind = part == RaftPart::Full && self.log_end().index < stored;
        if is_behind {
            self.request_survey();
        }
        if is_behind || part == RaftPart::None || self.is_apart(leader) {
            return Err(Status::unavailable("it has yet to settle its history with this leader's"));
        }
        Ok(())
    }

    /// Asks for a comparison with the other nodes.
    pub(crate) fn request_survey(&self) {
        self.survey_requests.notify_one();
    }

    /// Waits for [`Self::request_survey`]. Cancel-safe.
    pub(crate) async fn survey_requested(&self) {
        self.survey_requests.notified().await;
    }

    /// Returns the standing after a comparison that begins after this call, and asks these nodes too.
    pub(crate) async fn compare_with(&self, nodes: &BTreeMap<NodeId, SocketAddr>) -> Standing {
        let mut standing = self.standing();
        // The first one may have begun before.
        for _ in 0..2 {
            let before = standing.borrow().surveys;
            self.change_standing(|now| now.introduced.extend(nodes));
            self.request_survey();
            standing.wait_for(|now| now.surveys > before).await.ok(); // `self` has the sender
        }
        standing.borrow().clone()
    }

    /// On the leader: the last committed entry that each node has stored.
    pub(crate) fn stored_indices(&self) -> BTreeMap<NodeId, LogIndex> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let applied = metrics.last_applied.map_or(0, |id| id.index);
        let followers = metrics.replication.iter().flatten();
        let followers = followers.filter_map(|(node, id)| Some((*node, id.as_ref()?.index)));
        let all = followers.chain([(self.me, applied)]);
        all.map(|(node, index)| (node, LogIndex(index.min(applied)))).collect()
    }
}
