//! Leadership transfer (Ongaro, "Consensus: Bridging Theory and Practice", section 3.10). The leader stops, and asks
//! followers with its whole log to start an election. If that fails, their election timers do it.
//!
//! openraft's own transfer needs messages that Muster does not send. A follower refuses every candidate during the leader's lease. A candidate has no
//! lease, and votes for one with a higher id in its term. So the leader asks as many followers as make a majority with
//! itself, the highest id last. No read depends on the lease.

use muster_messages::node::RaftMessage;
use muster_storage::Vote;
use muster_types::NodeId;
use openraft::rt::WatchReceiver as _;
use tokio::time::timeout;
use tracing::info;

use super::codec::{VoteMessage, encode};
use super::group::RaftGroup;
use super::retry::ATTEMPT_TIMEOUT;
use super::timing::ELECTION_MAX;
use super::types::LocalRaftMetrics;

impl RaftGroup {
    /// Hands the leadership over to another node, if one is elected in time.
    pub async fn hand_over(&self) {
        info!("handing over leadership before this node is stopped or removed");
        let _handover = LeadershipHandover::begin(self);
        timeout(self.stretch(ELECTION_MAX), self.send_timeout_now()).await.ok(); // then the lease is over
        let mut metrics = self.raft.metrics();
        let other =
            metrics.wait_until(|m| m.current_leader.is_some_and(|leader| leader != self.me));
        timeout(self.stretch(ATTEMPT_TIMEOUT), other).await.ok(); // the caller looks for the leader either way
    }

    /// Hands the leadership over if this node has it, so that its stop pauses no write. Waits for one lease at most.
    pub async fn hand_over_before_stop(&self) {
        let voters =
            self.raft.metrics().borrow_watched().membership_config.membership().voter_ids().count();
        if self.is_leader() && voters > 1 {
            timeout(self.stretch(ELECTION_MAX), self.hand_over()).await.ok(); // the others elect a leader anyway
        }
    }

    async fn send_timeout_now(&self) -> Option<()> {
        // One more entry would make this node's log longer than the candidate's, and it would refuse its vote.
        drop(self.appends.write().await);
        let (applied, mut metrics) = (self.state().index().0, self.raft.metrics());
        let is_current = |metrics: &LocalRaftMetrics| metrics.last_log_index >= Some(applied);
        let metrics =
            metrics.wait_until(|metrics| is_current(metrics) && candidates(metrics).is_some());
        let metrics = metrics.await.ok()?;
        let body = encode(&VoteMessage { vote: metrics.vote, last_log_id: metrics.last_applied });
        let message = RaftMessage { body, timeout_now: true, ..RaftMessage::default() };
        for peer in candidates(&metrics)? {
            self.client(peer).request_pre_vote(message.clone()).await.ok()?;
        }
        Some(())
    }

    /// Starts an election if this node follows the leader with this vote.
    pub(super) async fn receive_timeout_now(&self, vote: Vote) -> bool {
        let follows = vote.is_committed() && self.raft.metrics().borrow_watched().vote == vote;
        follows && self.is_voter() && self.raft.trigger().elect(false).await.is_ok()
    }
}

/// Returns the followers to ask, by their ids. `None` while a command is under way, or too few have the whole log.
fn candidates(metrics: &LocalRaftMetrics) -> Option<Vec<NodeId>> {
    let last = metrics.last_applied.filter(|last| Some(last.index) == metrics.last_log_index)?;
    let voters: Vec<_> = metrics.membership_config.membership().voter_ids().collect();
    let is_ready =
        |id: &NodeId, matched| *id != metrics.id && voters.contains(id) && matched == Some(last);
    let ready =
        metrics.replication.as_ref()?.iter().filter(|(id, matched)| is_ready(id, **matched));
    let ready: Vec<_> = ready.map(|(id, _)| *id).collect();
    ready.get(..voters.len() / 2).map(<[_]>::to_vec)
}

/// Guard of a handover. Until it is dropped, this leader sends no heartbeats (see
/// [`super::quorum_watch`]) and accepts no commands, so that the others elect a leader.
struct LeadershipHandover<'a>(&'a RaftGroup);

impl<'a> LeadershipHandover<'a> {
    fn begin(group: &'a RaftGroup) -> Self {
        group.channels.stepping_down.send_replace(true);
        Self(group)
    }
}

impl Drop for LeadershipHandover<'_> {
    fn drop(&mut self) {
        self.0.channels.stepping_down.send_replace(false);
    }
}
