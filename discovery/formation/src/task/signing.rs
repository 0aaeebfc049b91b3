//! Peers' birth messages that would commit this node: to a proposal, or to the end of an epoch.
//!
//! A founder signs only when it would take part in a birth by itself. So two clusters for one token need
//! *every* founder of the second one to have missed the first. A proposal that arrives during this node's
//! search is held until the search is over.

use std::time::{Duration, Instant};

use super::FormationTask;
use super::requests::{BirthRequest, PeerRequests};
use super::timing::clock;
use crate::FormationError;
use crate::birth::step::BirthEvent;
use crate::birth::{FounderMessage, Proposal};
use crate::network::PeerDialer;

/// Time for which a proposal is held; then it is refused. The proposer waits as long for the reply.
const HOLD_TIME: Duration = Duration::from_secs(3);

/// Decision on a request.
enum Verdict {
    /// The protocol answers.
    Handle,
    Hold,
    Answer(Vec<FounderMessage>),
}

impl<N: PeerDialer> FormationTask<N> {
    /// Answers a birth message of a peer, now or later.
    pub(super) async fn on_birth_request(
        &mut self,
        request: BirthRequest,
    ) -> Result<(), FormationError> {
        let now = clock();
        let replies = match self.judge(&request, now) {
            Verdict::Answer(replies) => replies,
            Verdict::Hold => {
                self.peer_requests.hold(request);
                return Ok(());
            }
            Verdict::Handle => {
                let BirthRequest { from, message, .. } = request;
                let before = self.birth.record().clone();
                let replies = self.handle(BirthEvent::Received { from, message }).await?;
                if before.is_uncommitted() {
                    self.peer_requests.count(from, &before, self.birth.record(), now);
                }
                replies
            }
        };
        // The peer may have disconnected.
        request.reply.send(replies).ok();
        Ok(())
    }

    /// Decides again on the proposals held, except those whose proposer has given up.
    pub(super) async fn retry_held(&mut self) -> Result<(), FormationError> {
        for request in std::mem::take(&mut self.peer_requests.held) {
            if !request.reply.is_closed() {
                self.on_birth_request(request).await?;
            }
        }
        Ok(())
    }

    /// Time at which a proposal held is decided on without further events.
    pub(super) fn next_retry(&self, now: Instant) -> Option<Instant> {
        let refused = self.peer_requests.held.iter().map(|held| held.since + HOLD_TIME).min()?;
        let search = self.planner.pending_search(now).map(|(_, until)| until);
        Some(search.map_or(refused, |until| until.min(refused)))
    }

    fn judge(&self, request: &BirthRequest, now: Instant) -> Verdict {
        let BirthRequest { from, message, since, .. } = request;
        let record = self.birth.record();
        let PeerRequests { promises, ended_epochs, .. } = &self.peer_requests;
        let proposal = match message {
            _ if !record.is_uncommitted() => return Verdict::Handle,
            FounderMessage::Inquire { .. } if ended_epochs.is_limited(from, now) => {
                return Verdict::Answer(Vec::new());
            }
            FounderMessage::Propose(proposal) => proposal,
            _ => return Verdict::Handle,
        };
        let own = proposal.founder(&self.birth.config().me);
        if own.is_none_or(|own| own.epoch != record.epoch) {
            return Verdict::Handle;
        }
        let refuse = |reason: String| {
            Verdict::Answer(vec![FounderMessage::Refuse { proposal: proposal.id(), reason }])
        };
        if promises.is_limited(from, now) {
            return refuse("too many births of this proposer have failed".to_owned());
        }
        if let Some(obstacle) = self.planner.birth_obstacle(now) {
            return refuse(format!("this node waits for {obstacle}"));
        }
        let search = self.planner.pending_search(now).map(|(reason, _)| reason);
        match search.or_else(|| self.unknown_founder(proposal, now)) {
            None => Verdict::Handle,
            Some(_) if now < *since + HOLD_TIME => Verdict::Hold,
            Some(reason) => refuse(format!("this node waits for {reason}")),
        }
    }

    /// Describes a founder that this node has not met as the proposal names it. A machine that does not
    /// exist, or has not reached that epoch, answers no inquiry: this node would stay committed.
    fn unknown_founder(&self, proposal: &Proposal, now: Instant) -> Option<String> {
        let me = self.birth.config().me;
        let mut others = proposal.founders().iter().filter(|founder| founder.id() != me);
        let unknown = others.find(|founder| !self.planner.has_met(founder, now))?;
        Some(format!("{} to greet it", unknown.name))
    }
}
