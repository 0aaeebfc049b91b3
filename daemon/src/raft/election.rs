//! Election timer with a pre-vote ([`super::pre_vote`]). openraft's own timer is off.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use muster_messages::node::RaftMessage;
use muster_types::NodeId;
use openraft::Instant as _;
use openraft::rt::WatchReceiver as _;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::info;

use super::codec::{VoteMessage, decode, encode};
use super::group::RaftGroup;
use super::pre_vote::ElectionState;
use super::timing::{ELECTION_MAX, ELECTION_MIN, RPC_TIMEOUT};

fn random_timeout() -> Duration {
    rand::random_range(ELECTION_MIN..ELECTION_MAX)
}

impl RaftGroup {
    /// Starts an election whenever one is due and can be won. Returns when Raft has stopped.
    pub(super) async fn run_elections(&self) {
        let mut election_timeout = random_timeout();
        while let Some(state) = self.election_state().await {
            let leads = self.raft.metrics().borrow_watched().state.is_leader();
            let mut pause =
                if leads { ELECTION_MAX } else { state.due_in(self.me, election_timeout) };
            if pause.is_zero() {
                self.campaign(&state).await;
                election_timeout = random_timeout();
                pause = election_timeout;
            }
            let due = Instant::now() + pause;
            sleep(pause).await;
            if due.elapsed() > ELECTION_MIN {
                // This process was stalled, and perhaps the leader with it.
                self.channels.latency.record(due);
                sleep(ELECTION_MIN).await;
            }
        }
    }

    async fn campaign(&self, state: &ElectionState) {
        if *self.channels.stepping_down.borrow() || !self.votes_with(&self.me) {
            return;
        }
        let start = Instant::now();
        // A leader or another candidate may call meanwhile.
        let is_silent = || async move {
            let waited = start.elapsed();
            self.election_state().await.is_some_and(|now| now.silence >= waited)
        };
        let called = async {
            while is_silent().await {
                sleep(ELECTION_MIN).await;
            }
        };
        let wins = tokio::select! {
            biased;
            wins = timeout(RPC_TIMEOUT, self.wins_pre_vote(state)) => wins == Ok(true),
            () = called => false,
        };
        if wins && is_silent().await {
            info!(silence = ?state.silence, "starting an election");
            self.raft.trigger().elect(false).await.ok(); // the caller notices that Raft has stopped
        }
    }

    async fn wins_pre_vote(&self, state: &ElectionState) -> bool {
        let request = VoteMessage {
            vote: self.raft.metrics().borrow_watched().vote,
            last_log_id: state.last_log,
        };
        let message = RaftMessage { body: encode(&request), ..RaftMessage::default() };
        let mut granted = BTreeSet::from([self.me]);
        let voters: BTreeSet<_> = state.voters.iter().flatten().copied().collect();
        let mut answers: FuturesUnordered<_> = voters
            .difference(&granted)
            .map(|peer| self.ask_pre_vote(*peer, message.clone()))
            .collect();
        while !state.is_majority(&granted) {
            let Some(answer) = answers.next().await else { return false };
            granted.insert(answer);
        }
        true
    }

    /// Returns `peer` once it grants the pre-vote. A slow or dead peer does not delay the next request to another.
    async fn ask_pre_vote(&self, peer: NodeId, message: RaftMessage) -> NodeId {
        loop {
            let reply = self.client(peer).request_pre_vote(message.clone()).await;
            if reply.is_ok_and(|reply| reply.get_ref().granted) && self.votes_with(&peer) {
                return peer;
            }
            sleep(random_timeout()).await;
        }
    }

    /// Returns whether this node would vote for the sender. Changes nothing, unless it is a [`super::handover`].
    pub(crate) async fn receive_pre_vote_request(
        &self,
        sender: &NodeId,
        message: &RaftMessage,
    ) -> Result<bool, Status> {
        if !self.votes_with(sender) {
            return Ok(false);
        }
        let request: VoteMessage = decode(&message.body, "pre-vote request")?;
        if message.timeout_now {
            return Ok(self.receive_timeout_now(request.vote).await);
        }
        let state = self.election_state().await;
        Ok(!self.is_leader() && state.is_some_and(|state| state.grants(request.last_log_id)))
    }

    /// Returns `None` if Raft has stopped.
    async fn election_state(&self) -> Option<ElectionState> {
        let (me, latency) = (self.me, self.channels.latency.current());
        let read = self.raft.with_raft_state(move |state| ElectionState {
            latency,
            follows_leader: state.vote_ref().is_committed(),
            silence: state.vote_last_modified().map_or(Duration::MAX, |at| at.elapsed()),
            last_log: None,
            is_committed_voter: state.membership_state.committed().voter_ids().any(|id| id == me),
            voters: state.membership_state.effective().membership().get_joint_config().clone(),
        });
        let state = read.await.ok()?;
        Some(ElectionState {
            last_log: self.raft.data_metrics().borrow_watched().last_log,
            ..state
        })
    }
}
