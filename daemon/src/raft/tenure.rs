//! The periods in which this node leads, or does not. Controllers live for one such period.

use muster_storage::Vote;
use muster_types::NodeId;
use tokio::sync::watch;

use super::group::RaftGroup;
use super::quorum_watch::Leadership;
use super::types::ServerMetrics;

/// A period in which the term, the leader, and this node's part stay the same.
#[derive(Debug)]
pub(crate) struct Tenure {
    /// True if this node leads, and has not stepped down.
    pub(crate) is_leader: bool,
    vote: Vote,
    leader: Option<NodeId>,
    server: watch::Receiver<ServerMetrics>,
    leadership: watch::Receiver<Leadership>,
    stepping_down: watch::Receiver<bool>,
}

impl RaftGroup {
    /// Returns the period that is running now.
    pub(crate) fn tenure(&self) -> Tenure {
        let server = self.channels.server.clone();
        let metrics = server.borrow().clone();
        let mut leadership = self.channels.leadership.clone();
        let has_stepped_down = leadership.borrow_and_update().stepped_down;
        let mut stepping_down = self.channels.stepping_down.subscribe();
        let is_stepping_down = *stepping_down.borrow_and_update();
        let leader = metrics.current_leader;
        let is_leader = leader == Some(self.me) && !has_stepped_down && !is_stepping_down;
        Tenure { is_leader, vote: metrics.vote, leader, server, leadership, stepping_down }
    }
}

impl Tenure {
    /// Waits for the end of the period. A step-down ends it even if this node leads again before it is polled.
    pub(crate) async fn ended(&mut self) {
        let election =
            self.server.wait_for(|now| now.vote != self.vote || now.current_leader != self.leader);
        tokio::select! {
            Ok(()) = async { election.await.map(drop) } => {}
            Ok(()) = self.leadership.changed() => {}
            Ok(()) = self.stepping_down.changed() => {}
            // The channels close only when the node stops.
            else => std::future::pending().await,
        }
    }
}
