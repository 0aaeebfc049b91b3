//! The birth protocol's decisions: a node's state and an event in, effects out. No clock, no
//! randomness, no I/O. The driver performs the effects in order and stops the node if one fails.
//!
//! A birth is decided in two phases.
//!
//! 1. *Signing.* A proposal names its founders, each with its epoch. A founder signs at most one
//!    proposal per epoch, durably before it replies. All signatures together are the certificate.
//!    So two certificates with a common founder name different epochs of that founder. An epoch
//!    ends only when the founder knows that its proposal can never be born.
//! 2. *Settling.* A majority of the founders decides by ballots if the certificate counts
//!    (single-decree Paxos: L. Lamport, "Paxos Made Simple", 2001, with the founders as acceptors
//!    and `Born(certificate)` or `Abandoned` as values). Round 0 belongs to the proposer and
//!    distributes the certificate. A signer that times out opens a higher round and inquires of a
//!    majority. If any of them voted, it proposes the vote of the highest ballot again, otherwise
//!    abandonment. A founder that has not signed replies that it never will; that alone ends the
//!    proposal.
//!
//! A node is born only when it knows that a majority voted for it. That is irrevocable: a
//! certificate is never handed back, and any surviving majority settles every proposal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_types::{ClusterId, NodeId};

use super::certificate::{BirthCertificate, PromiseSignature, PromiseSigner};
use super::config::{BirthConfig, BirthQuorums};
use super::message::FounderMessage;
use super::proposal::{Proposal, ProposalId};
use super::record::{
    Ballot, BirthCommitment, BirthRecord, Promise, SettlementValue, SettlementVote,
};

/// Inputs of the protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BirthEvent {
    /// The driver wants to send this proposal to its founders.
    Propose(Arc<Proposal>),
    /// A message from a peer that has proved its key and the token.
    Received { from: NodeId, message: FounderMessage },
    /// The promised proposal has not been settled for too long.
    SettleTimeout,
    /// An existing cluster has admitted this node.
    Admitted(ClusterId),
}

/// Outputs of the protocol; the driver performs them in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BirthEffect {
    /// Make the record durable before the next effect.
    Persist(BirthRecord),
    Send {
        to: NodeId,
        message: FounderMessage,
    },
}

/// Progress with the promised proposal. Volatile: lost in a crash.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Progress {
    Idle,
    Gathering(BTreeMap<NodeId, PromiseSignature>),
    Inquiring { ballot: Ballot, replies: BTreeMap<NodeId, Option<SettlementVote>> },
    Settling { ballot: Ballot, decision: SettlementValue, votes: BTreeSet<NodeId> },
}

/// Protocol state of one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct BirthState {
    record: BirthRecord,
    pub(super) progress: Progress,
    /// The highest round seen, so that the next one supersedes it.
    pub(super) highest_round: u32,
}

/// Relation of a node to a received proposal.
enum ProposalRelation {
    /// Not a founder of it, or named with an epoch that it has not reached.
    NotFounder,
    /// May still sign it.
    Open,
    Signed(Promise),
    Born(Arc<BirthCertificate>),
    /// Did not sign it and never will, or knows that it is abandoned.
    Closed,
}

impl BirthState {
    /// Returns the state of a node that has just started.
    pub fn restored(record: BirthRecord) -> Self {
        Self { record, progress: Progress::Idle, highest_round: 0 }
    }

    pub fn record(&self) -> &BirthRecord {
        &self.record
    }

    /// Handles one event. Events that are invalid or outdated have no effects.
    pub fn step(
        &mut self,
        config: &BirthConfig,
        signer: &dyn PromiseSigner,
        event: BirthEvent,
    ) -> Vec<BirthEffect> {
        let mut step = Transition { state: self, config, signer, effects: Vec::new() };
        match event {
            BirthEvent::Propose(proposal) => step.propose(&proposal),
            BirthEvent::Received { from, message } => step.on_message(from, message),
            BirthEvent::SettleTimeout => step.inquire(),
            BirthEvent::Admitted(cluster) => step.on_admitted(cluster),
        }
        step.effects
    }

    /// True if the proposal can never bind this node again.
    #[cfg(test)]
    pub(super) fn is_done_with(&self, me: &NodeId, proposal: &Proposal) -> bool {
        matches!(self.relation(me, proposal), ProposalRelation::Closed | ProposalRelation::Born(_))
    }

    fn relation(&self, me: &NodeId, proposal: &Proposal) -> ProposalRelation {
        let Some(founder) = proposal.founder(me) else { return ProposalRelation::NotFounder };
        match &self.record.commitment {
            BirthCommitment::Promised(promise) if promise.proposal.id() == proposal.id() => {
                ProposalRelation::Signed(promise.clone())
            }
            BirthCommitment::Born(certificate) if certificate.proposal().id() == proposal.id() => {
                ProposalRelation::Born(Arc::clone(certificate))
            }
            BirthCommitment::Born(_) | BirthCommitment::Joined(_) => ProposalRelation::Closed,
            BirthCommitment::None if founder.epoch == self.record.epoch => ProposalRelation::Open,
            BirthCommitment::None | BirthCommitment::Promised(_)
                if founder.epoch <= self.record.epoch =>
            {
                ProposalRelation::Closed
            }
            BirthCommitment::None | BirthCommitment::Promised(_) => ProposalRelation::NotFounder,
        }
    }
}

/// Handling of one event: the state being changed and the effects so far.
struct Transition<'a> {
    state: &'a mut BirthState,
    config: &'a BirthConfig,
    signer: &'a dyn PromiseSigner,
    effects: Vec<BirthEffect>,
}

impl Transition<'_> {
    fn me(&self) -> NodeId {
        self.config.me
    }

    fn persist(&mut self, commitment: BirthCommitment) {
        self.state.record.commitment = commitment;
        self.effects.push(BirthEffect::Persist(self.state.record.clone()));
    }

    fn send(&mut self, to: NodeId, message: FounderMessage) {
        self.effects.push(BirthEffect::Send { to, message });
    }

    fn send_others(&mut self, proposal: &Proposal, message: &FounderMessage) {
        let me = self.me();
        for to in proposal.ids().iter().filter(|id| **id != me) {
            self.send(*to, message.clone());
        }
    }

    /// Sends this node's own proposal to its founders.
    fn propose(&mut self, proposal: &Arc<Proposal>) {
        let fits = matches!(self.state.relation(&self.me(), proposal), ProposalRelation::Open)
            && proposal.proposer() == self.me()
            && self.config.rejection_reason(proposal).is_none();
        if !fits {
            return;
        }
        let signature = self.sign(proposal);
        self.send_others(proposal, &FounderMessage::Propose(Arc::clone(proposal)));
        self.on_signatures(BTreeMap::from([(self.me(), signature)]));
    }

    /// Promises a proposal. The record is durable before the signature leaves this node.
    fn sign(&mut self, proposal: &Arc<Proposal>) -> PromiseSignature {
        let ballot = Ballot { round: 0, by: proposal.proposer() };
        let promise = Promise { proposal: Arc::clone(proposal), ballot, vote: None };
        self.state.progress = Progress::Idle;
        self.state.highest_round = 0;
        self.persist(BirthCommitment::Promised(promise));
        self.signer.sign_promise(&proposal.id())
    }

    fn on_message(&mut self, from: NodeId, message: FounderMessage) {
        match message {
            FounderMessage::Propose(proposal) => self.on_propose(from, &proposal),
            FounderMessage::Inquire { proposal, ballot } => {
                self.on_inquire(from, &proposal, ballot);
            }
            FounderMessage::Settle { proposal, ballot, decision } => {
                self.on_settle(from, &proposal, ballot, decision);
            }
            FounderMessage::Promise { proposal, signature } => {
                let gathering = match &self.state.progress {
                    Progress::Gathering(signatures) => Some(signatures.clone()),
                    Progress::Idle | Progress::Inquiring { .. } | Progress::Settling { .. } => None,
                };
                if let (Some(mut signatures), true) =
                    (gathering, self.concerns_promise(from, &proposal))
                {
                    signatures.insert(from, signature);
                    self.on_signatures(signatures);
                }
            }
            FounderMessage::InquiryReply { proposal, ballot, vote } => {
                if self.concerns_promise(from, &proposal) {
                    self.on_inquiry_reply(from, ballot, vote);
                }
            }
            FounderMessage::Vote { proposal, ballot } => {
                if self.concerns_promise(from, &proposal) {
                    self.on_vote(from, ballot);
                }
            }
            FounderMessage::Refuse { proposal, .. } => {
                let gathering = matches!(self.state.progress, Progress::Gathering(_));
                if gathering && self.concerns_promise(from, &proposal) {
                    self.inquire();
                }
            }
            FounderMessage::Born(certificate) => {
                let relation = self.state.relation(&self.me(), certificate.proposal());
                let known = certificate.proposal().founder(&from).is_some();
                if let (ProposalRelation::Signed(_), true) = (relation, known) {
                    self.become_born(certificate);
                }
            }
            FounderMessage::Abandoned(proposal) => {
                if self.concerns_promise(from, &proposal) {
                    self.release();
                }
            }
        }
    }

    /// True if `from` is a founder of `proposal` and this node has promised that proposal.
    fn concerns_promise(&self, from: NodeId, proposal: &ProposalId) -> bool {
        self.state.record.promise().is_some_and(|promise| {
            promise.proposal.id() == *proposal && promise.proposal.founder(&from).is_some()
        })
    }

    fn on_propose(&mut self, from: NodeId, proposal: &Arc<Proposal>) {
        let id = proposal.id();
        if from != proposal.proposer() {
            return;
        }
        match self.state.relation(&self.me(), proposal) {
            ProposalRelation::Open => {
                if let Some(reason) = self.config.rejection_reason(proposal) {
                    self.send(from, FounderMessage::Refuse { proposal: id, reason });
                } else {
                    let signature = self.sign(proposal);
                    self.send(from, FounderMessage::Promise { proposal: id, signature });
                }
            }
            ProposalRelation::Signed(_) => {
                let signature = self.signer.sign_promise(&id);
                self.send(from, FounderMessage::Promise { proposal: id, signature });
            }
            ProposalRelation::Born(born) => self.send(from, FounderMessage::Born(born)),
            ProposalRelation::Closed => self.send(from, FounderMessage::Abandoned(id)),
            ProposalRelation::NotFounder => {
                let reason = "the proposal does not name this node at its current epoch".to_owned();
                self.send(from, FounderMessage::Refuse { proposal: id, reason });
            }
        }
    }

    /// Handles one more signature at the proposer.
    fn on_signatures(&mut self, signatures: BTreeMap<NodeId, PromiseSignature>) {
        let Some(promise) = self.state.record.promise() else { return };
        let (proposal, ballot) = (Arc::clone(&promise.proposal), promise.ballot);
        let enough = signatures.len() >= self.quorums(&proposal).signatures;
        if !enough || ballot.round > 0 {
            self.state.progress = Progress::Gathering(signatures);
            return;
        }
        let certificate = Arc::new(BirthCertificate::new(proposal, signatures));
        self.put_to_vote(ballot, SettlementValue::Born(certificate));
    }

    /// Opens a round higher than any seen.
    fn inquire(&mut self) {
        let Some(mut promise) = self.state.record.promise().cloned() else { return };
        let round = self.state.highest_round.max(promise.ballot.round).saturating_add(1);
        let ballot = Ballot { round, by: self.me() };
        let proposal = Arc::clone(&promise.proposal);
        let replies = BTreeMap::from([(self.me(), promise.vote.clone())]);
        promise.ballot = ballot;
        self.persist(BirthCommitment::Promised(promise));
        self.send_others(
            &proposal,
            &FounderMessage::Inquire { proposal: Arc::clone(&proposal), ballot },
        );
        self.on_inquiry_replies(ballot, replies);
    }

    fn on_inquire(&mut self, from: NodeId, proposal: &Arc<Proposal>, ballot: Ballot) {
        let id = proposal.id();
        if proposal.founder(&from).is_none() || ballot.by != from {
            return;
        }
        match self.state.relation(&self.me(), proposal) {
            ProposalRelation::Signed(mut promise) => {
                if ballot > promise.ballot {
                    promise.ballot = ballot;
                    self.persist(BirthCommitment::Promised(promise.clone()));
                }
                let Promise { ballot, vote, .. } = promise;
                self.send(from, FounderMessage::InquiryReply { proposal: id, ballot, vote });
            }
            ProposalRelation::Open => {
                // A founder waits for a proposal that this node has not signed. Ending the epoch
                // means that it never will, which releases all founders.
                self.state.record.epoch += 1;
                self.persist(BirthCommitment::None);
                self.send(from, FounderMessage::Abandoned(id));
            }
            ProposalRelation::Born(born) => self.send(from, FounderMessage::Born(born)),
            ProposalRelation::Closed => self.send(from, FounderMessage::Abandoned(id)),
            ProposalRelation::NotFounder => {}
        }
    }

    fn on_inquiry_reply(&mut self, from: NodeId, ballot: Ballot, vote: Option<SettlementVote>) {
        self.state.highest_round = self.state.highest_round.max(ballot.round);
        let Progress::Inquiring { ballot: current, replies } = &self.state.progress else { return };
        if *current == ballot {
            let mut replies = replies.clone();
            replies.insert(from, vote);
            self.on_inquiry_replies(ballot, replies);
        }
    }

    /// Handles one more reply at the inquirer.
    fn on_inquiry_replies(
        &mut self,
        ballot: Ballot,
        replies: BTreeMap<NodeId, Option<SettlementVote>>,
    ) {
        let Some(promise) = self.state.record.promise() else { return };
        if replies.len() < self.quorums(&promise.proposal).replies {
            self.state.progress = Progress::Inquiring { ballot, replies };
            return;
        }
        let highest = replies.into_values().flatten().max_by_key(|vote| vote.ballot);
        self.put_to_vote(ballot, highest.map_or(SettlementValue::Abandoned, |vote| vote.decision));
    }

    /// Votes first, then asks the other founders to vote.
    fn put_to_vote(&mut self, ballot: Ballot, decision: SettlementValue) {
        let Some(promise) = self.state.record.promise() else { return };
        if promise.ballot != ballot {
            self.state.progress = Progress::Idle; // superseded by a higher ballot
            return;
        }
        let proposal = Arc::clone(&promise.proposal);
        self.vote(&proposal, ballot, &decision);
        let settle = FounderMessage::Settle {
            proposal: Arc::clone(&proposal),
            ballot,
            decision: decision.clone(),
        };
        self.send_others(&proposal, &settle);
        self.on_votes(ballot, decision, BTreeSet::from([self.me()]));
    }

    fn vote(&mut self, proposal: &Arc<Proposal>, ballot: Ballot, decision: &SettlementValue) {
        let vote = Some(SettlementVote { ballot, decision: decision.clone() });
        self.persist(BirthCommitment::Promised(Promise {
            proposal: Arc::clone(proposal),
            ballot,
            vote,
        }));
    }

    fn on_settle(
        &mut self,
        from: NodeId,
        proposal: &Arc<Proposal>,
        ballot: Ballot,
        decision: SettlementValue,
    ) {
        let id = proposal.id();
        if proposal.founder(&from).is_none() || ballot.by != from {
            return;
        }
        match self.state.relation(&self.me(), proposal) {
            ProposalRelation::Signed(promise) if ballot < promise.ballot => {}
            ProposalRelation::Signed(_) => {
                // The sender has voted already: with three founders these two votes settle it.
                let votes = BTreeSet::from([from, self.me()]);
                if self.is_settled(proposal, &decision, &votes) {
                    self.apply_decision(decision);
                } else {
                    self.vote(proposal, ballot, &decision);
                }
                self.send(from, FounderMessage::Vote { proposal: id, ballot });
            }
            ProposalRelation::Born(born) => self.send(from, FounderMessage::Born(born)),
            ProposalRelation::Closed => self.send(from, FounderMessage::Abandoned(id)),
            ProposalRelation::Open | ProposalRelation::NotFounder => {}
        }
    }

    fn on_vote(&mut self, from: NodeId, ballot: Ballot) {
        let Progress::Settling { ballot: current, decision, votes } = &self.state.progress else {
            return;
        };
        if *current == ballot {
            let (decision, mut votes) = (decision.clone(), votes.clone());
            votes.insert(from);
            self.on_votes(ballot, decision, votes);
        }
    }

    /// Handles one more vote at the node that opened the ballot.
    fn on_votes(&mut self, ballot: Ballot, decision: SettlementValue, votes: BTreeSet<NodeId>) {
        let Some(promise) = self.state.record.promise() else { return };
        let proposal = Arc::clone(&promise.proposal);
        if !self.is_settled(&proposal, &decision, &votes) {
            self.state.progress = Progress::Settling { ballot, decision, votes };
            return;
        }
        let outcome = match &decision {
            SettlementValue::Born(certificate) => FounderMessage::Born(Arc::clone(certificate)),
            SettlementValue::Abandoned => FounderMessage::Abandoned(proposal.id()),
        };
        self.apply_decision(decision);
        self.send_others(&proposal, &outcome);
    }

    fn quorums(&self, proposal: &Proposal) -> BirthQuorums {
        (self.config.quorums)(proposal.founders().len())
    }

    fn is_settled(
        &self,
        proposal: &Proposal,
        decision: &SettlementValue,
        votes: &BTreeSet<NodeId>,
    ) -> bool {
        let quorums = self.quorums(proposal);
        let needed = match decision {
            SettlementValue::Born(_) => quorums.born,
            SettlementValue::Abandoned => quorums.abandoned,
        };
        votes.len() >= needed
    }

    fn apply_decision(&mut self, decision: SettlementValue) {
        match decision {
            SettlementValue::Born(certificate) => self.become_born(certificate),
            SettlementValue::Abandoned => self.release(),
        }
    }

    fn become_born(&mut self, certificate: Arc<BirthCertificate>) {
        self.state.progress = Progress::Idle;
        self.persist(BirthCommitment::Born(certificate));
    }

    fn release(&mut self) {
        self.state.progress = Progress::Idle;
        self.state.record.epoch += 1;
        self.persist(BirthCommitment::None);
    }

    /// A cluster for this token exists, so the cluster of this node's promise never will.
    fn on_admitted(&mut self, cluster: ClusterId) {
        let elsewhere = match &self.state.record.commitment {
            BirthCommitment::None => true,
            // Its own proposal was born: it takes part as a founder, once it has inquired.
            BirthCommitment::Promised(promise) => promise.proposal.cluster_id() != cluster,
            BirthCommitment::Born(_) | BirthCommitment::Joined(_) => false,
        };
        if elsewhere {
            self.state.progress = Progress::Idle;
            self.state.record.epoch += 1;
            self.persist(BirthCommitment::Joined(cluster));
        }
    }
}

#[cfg(test)]
mod tests;
