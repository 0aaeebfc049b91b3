//! Formation's side of the birth protocol: feeds events in and sends the messages out.

use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_messages::hello;
use muster_pki::identity;
use muster_types::backoff::Backoff;
use muster_types::error::chain;
use muster_types::{NodeId, PublicKey};
use tracing::{info, warn};

use super::FormationTask;
use super::timing::{RESTART_SETTLE_TIMEOUT, clock, random_up_to, settle_timeout};
use crate::birth::driver::OutgoingMessage;
use crate::birth::step::BirthEvent;
use crate::birth::wire::from_wire;
use crate::birth::{
    BirthCommitment, BirthRecord, Founder, FounderMessage, Proposal, ProposalDraft,
};
use crate::network::PeerDialer;
use crate::{FormationError, jobs};

/// Maximum random pause after an abandoned birth. It doubles with each of the first five, so that
/// another founder proposes if this one's births fail.
const MAX_PAUSE: Backoff = Backoff::new(Duration::from_millis(400), Duration::from_millis(12_800));

impl<N: PeerDialer> FormationTask<N> {
    /// Waits for the promised proposal to be settled, and inquires after a timeout.
    pub(super) async fn await_settlement(&mut self, now: Instant) -> Result<(), FormationError> {
        let record = self.birth.record();
        let Some(promise) = record.promise() else { return Ok(()) };
        let names: Vec<_> =
            promise.proposal.founders().iter().map(|founder| founder.name.to_string()).collect();
        self.waiting_for = format!(
            "{} to settle the birth of cluster {}{}",
            names.join(", "),
            promise.proposal.cluster_id().short(),
            self.planner.unreachable_addresses()
        );
        let own = promise.proposal.cluster_id();
        let (born, others) = self.planner.cluster_members(own, now);
        if born {
            // A founder that knows the outcome is reachable.
            let soon = now + RESTART_SETTLE_TIMEOUT;
            self.settle_deadline =
                Some(self.settle_deadline.map_or(soon, |deadline| deadline.min(soon)));
        } else if !others.is_empty() {
            self.request_admission(&others, now);
        }
        let deadline =
            *self.settle_deadline.get_or_insert(now + settle_timeout(self.abandoned_births));
        if now >= deadline {
            self.settle_deadline = Some(now + settle_timeout(self.abandoned_births));
            self.handle(BirthEvent::SettleTimeout).await?;
        }
        Ok(())
    }

    pub(super) fn draft(&mut self, founders: Vec<Founder>) -> Option<Proposal> {
        let config = self.birth.config();
        let draft = ProposalDraft {
            token_id: config.token_id.clone(),
            founders,
            nonce: rand::random(),
            config_digest: config.config_digest,
            proposer: config.me,
        };
        let proposal = Proposal::new(draft);
        if let Err(error) = &proposal {
            self.waiting_for = error.to_string();
        }
        proposal.ok()
    }

    /// Handles one protocol event and sends the messages. Replies to the sender of `Received` are
    /// returned instead of sent.
    pub(super) async fn handle(
        &mut self,
        event: BirthEvent,
    ) -> Result<Vec<FounderMessage>, FormationError> {
        let asker = match &event {
            BirthEvent::Received { from, .. } => Some(*from),
            BirthEvent::Propose(_) | BirthEvent::SettleTimeout | BirthEvent::Admitted(_) => None,
        };
        let before = self.birth.record().clone();
        let outgoing = self.birth.handle(event).await?;
        self.on_record_changed(&before);
        let mut replies = Vec::new();
        for OutgoingMessage { to, message } in outgoing {
            self.birth.hit_fail_point(&message, "before");
            if Some(to) == asker {
                replies.push(message);
            } else {
                self.send(to, message);
            }
        }
        Ok(replies)
    }

    /// Reacts to a changed record.
    pub(super) fn on_record_changed(&mut self, before: &BirthRecord) {
        let record = self.birth.record();
        if record == before {
            return;
        }
        let now = clock();
        match &record.commitment {
            BirthCommitment::Promised(_) => {
                self.settle_deadline = Some(now + settle_timeout(self.abandoned_births));
            }
            BirthCommitment::None => {
                info!(epoch = record.epoch, "birth abandoned");
                self.settle_deadline = None;
                let pause = random_up_to(MAX_PAUSE.delay(self.abandoned_births));
                // Not if a peer's inquiry has ended an epoch in which this node promised nothing.
                if before.promise().is_some() {
                    self.abandoned_births = self.abandoned_births.saturating_add(1);
                }
                self.planner.start_epoch(record.epoch, pause, now);
            }
            BirthCommitment::Born(_) | BirthCommitment::Joined(_) => self.settle_deadline = None,
        }
        self.publish();
    }

    pub(super) fn send(&mut self, to: NodeId, message: FounderMessage) {
        let mut addresses =
            self.planner.peer(&to).map_or_else(Vec::new, |peer| peer.candidate.addresses.clone());
        let proposal = match (&self.birth.record().commitment, &message) {
            (BirthCommitment::Promised(promise), _) => Some(&promise.proposal),
            (BirthCommitment::Born(certificate), _) | (_, FounderMessage::Born(certificate)) => {
                Some(certificate.proposal())
            }
            (BirthCommitment::None | BirthCommitment::Joined(_), _) => None,
        };
        if let Some(founder) = proposal.and_then(|proposal| proposal.founder(&to)) {
            addresses.extend(&founder.addresses);
        }
        let route = jobs::Route { to, session: self.session(&to), addresses };
        self.jobs.spawn(jobs::deliver(Arc::clone(&self.network), route, message));
    }

    /// Handles a reply to this node's own message.
    pub(super) async fn on_reply(
        &mut self,
        key: &PublicKey,
        message: hello::BirthMessage,
    ) -> Result<(), FormationError> {
        let from = identity::node_id(key);
        match from_wire(key, message) {
            Ok(FounderMessage::Refuse { proposal, reason }) => {
                info!(founder = from.short(), %reason, "founder refused the proposal");
                let message = FounderMessage::Refuse { proposal, reason };
                self.on_message(from, message).await
            }
            Ok(message) => self.on_message(from, message).await,
            Err(error) => {
                warn!(
                    peer = from.short(),
                    error = chain(&error),
                    "invalid birth message from a peer"
                );
                Ok(())
            }
        }
    }

    pub(super) async fn on_message(
        &mut self,
        from: NodeId,
        message: FounderMessage,
    ) -> Result<(), FormationError> {
        let answers = self.handle(BirthEvent::Received { from, message }).await?;
        for message in answers {
            self.send(from, message);
        }
        Ok(())
    }
}
