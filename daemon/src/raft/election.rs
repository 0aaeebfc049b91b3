//! Election timer with a pre-vote ([`super::pre_vote`]). openraft's own timer is off.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use muster_messages::node::RaftMessage;
use muster_types::NodeId;
use openraft::raft::VoteRequest;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::info;

use super::codec::{decode, encode};
use super::group::RaftGroup;
use super::pre_vote::ElectionState;
use super::timing::{ELECTION_MAX, ELECTION_MIN};

impl RaftGroup {
    /// Starts an election whenever one is due and can be won. Returns when Raft has stopped.
    pub(super) async fn run_elections(&self) {
        let draw = || rand::random_range(ELECTION_MIN..ELECTION_MAX);
        let mut election_timeout = draw();
        while let Some(state) = self.election_state().await {
            let leads = self.raft.metrics().borrow().state.is_leader();
            let mut pause =
                if leads { ELECTION_MAX } else { state.due_in(self.me, election_timeout) };
            if pause.is_zero() {
                self.campaign(&state, election_timeout).await;
                election_timeout = draw();
                pause = election_timeout;
            }
            let due = Instant::now() + pause;
            sleep(pause).await;
            if due.elapsed() > ELECTION_MIN {
                // This process was stalled, and perhaps the leader with it.
                sleep(ELECTION_MIN).await;
            }
        }
    }

    async fn campaign(&self, state: &ElectionState, election_timeout: Duration) {
        let hands_over = *self.channels.stepping_down.borrow();
        if hands_over || timeout(ELECTION_MAX, self.wins_pre_vote(state)).await != Ok(true) {
            return;
        }
        // A leader or another candidate may have called meanwhile.
        let now = self.election_state().await;
        if now.is_some_and(|now| now.due_in(self.me, election_timeout).is_zero()) {
            info!(silence = ?state.silence, "starting an election");
            self.raft.trigger().elect().await.ok(); // the caller notices that Raft has stopped
        }
    }

    async fn wins_pre_vote(&self, state: &ElectionState) -> bool {
        let request = VoteRequest::new(self.raft.metrics().borrow().vote, state.last_log);
        let message = RaftMessage { body: encode(&request), ..RaftMessage::default() };
        let mut granted = BTreeSet::from([self.me]);
        let voters: BTreeSet<_> = state.voters.iter().flatten().copied().collect();
        let mut answers: FuturesUnordered<_> = voters
            .difference(&granted)
            .map(|peer| self.ask_pre_vote(*peer, message.clone()))
            .collect();
        while !state.is_majority(&granted) {
            let Some(answer) = answers.next().await else { return false };
            granted.extend(answer);
        }
        true
    }

    /// Returns `peer` if it grants the pre-vote.
    async fn ask_pre_vote(&self, peer: NodeId, message: RaftMessage) -> Option<NodeId> {
        let reply = self.client(peer).request_pre_vote(message).await.ok()?;
        reply.into_inner().granted.then_some(peer)
    }

    /// Returns whether this node would vote for the sender. Changes nothing, unless it is a [`super::handover`].
    pub(crate) async fn receive_pre_vote_request(
        &self,
        message: &RaftMessage,
    ) -> Result<bool, Status> {
        let request: VoteRequest<NodeId> = decode(&message.body, "pre-vote request")?;
        if message.timeout_now {
            return Ok(self.receive_timeout_now(request.vote).await);
        }
        let state = self.election_state().await;
        Ok(!self.is_leader() && state.is_some_and(|state| state.grants(request.last_log_id)))
    }

    /// Returns `None` if Raft has stopped.
    async fn election_state(&self) -> Option<ElectionState> {
        let read = self.raft.with_raft_state(|state| ElectionState {
            follows_leader: state.vote_ref().is_committed(),
            silence: state.vote_last_modified().map_or(Duration::MAX, |at| at.elapsed()),
            last_log: None,
            voters: state.membership_state.effective().membership().get_joint_config().clone(),
        });
        let state = read.await.ok()?;
        Some(ElectionState { last_log: self.raft.data_metrics().borrow().last_log, ..state })
    }
}
