//! The task of formation: receives events, lets the peer table and the birth protocol decide, and
//! spawns network jobs.

mod birth;
mod join;
mod join_retry;
mod rejection;
mod requests;
mod signing;
mod timing;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_messages::hello::{self, GreetReply, GreetRequest, Hint};
use muster_pki::identity;
use muster_transport::hello::permit::{BootstrapPermit, PermitError};
use muster_types::limits::MAX_HINTS;
use muster_types::limits::MAX_WAITING_FOR;
use muster_types::text::sanitize_within;
use muster_types::{FeatureLevel, NodeId, OperatorKey, UnixMillis};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep_until;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::candidate::{self, CandidateCommitment, FormationCandidate};
use super::network::{PeerDialer, PeerSession as _, PeerUnreachable};
use super::planner::{FormationAction, FormationPlanner};
use super::{DiscoveryInputs, FormationError, FormationOutcome, Request, jobs};
use crate::birth::BirthCommitment;
use crate::birth::driver::BirthDriver;
use crate::birth::step::BirthEvent;
use jobs::{JobOutcome, JobResult};
use join_retry::JoinRetry;
pub use join_retry::REFUSED_RETRY_MAX;
use requests::{BirthRequest, PeerRequests};
use timing::{clock, restart_settle_timeout};

/// Wake-up interval when nothing else is pending.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Inputs of the task.
pub(super) struct Inputs {
    pub(super) inbox: mpsc::Receiver<Request>,
    pub(super) discovery: DiscoveryInputs,
    /// This node's own addresses.
    pub(super) addresses: watch::Receiver<Vec<SocketAddr>>,
    /// The operators whose permit counts.
    pub(super) admins: Vec<OperatorKey>,
    pub(super) feature_level: FeatureLevel,
    pub(super) takes_any_role: bool,
    pub(super) wall_clock: fn() -> UnixMillis,
}

/// Task of formation; see [`FormationTask::run`].
pub struct FormationTask<N: PeerDialer> {
    planner: FormationPlanner,
    birth: BirthDriver,
    network: Arc<N>,
    inputs: Inputs,
    sessions: BTreeMap<NodeId, Arc<N::Session>>,
    jobs: JoinSet<JobResult<N::Session>>,
    /// Deadline for settling the promised proposal.
    settle_deadline: Option<Instant>,
    /// Number of abandoned births. Each increases the timeout, so that births on slow disks and
    /// networks are not abandoned repeatedly.
    abandoned_births: u32,
    joining: JoinRetry,
    rejections: rejection::Rejections,
    pub(super) is_rejected: watch::Sender<bool>,
    peer_requests: PeerRequests,
    /// The signed form of the last permit that the planner took, for its peers.
    permit: Option<hello::Permit>,
    waiting_for: String,
    pub(super) candidate: watch::Sender<hello::Candidate>,
    pub(super) formed: watch::Sender<Option<FormationOutcome>>,
}

impl<N: PeerDialer> std::fmt::Debug for FormationTask<N> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FormationTask").field("planner", &self.planner).finish_non_exhaustive()
    }
}

impl<N: PeerDialer> FormationTask<N> {
    pub(super) fn new(
        planner: FormationPlanner,
        driver: BirthDriver,
        network: N,
        inputs: Inputs,
    ) -> Self {
        let now = clock();
        let waiting_for = "the first round of discovery".to_owned();
        let candidate = planner.own().candidate.to_wire(waiting_for.clone());
        let settle_deadline = driver.record().promise().map(|_| now + restart_settle_timeout());
        let mut task = Self {
            planner,
            birth: driver,
            network: Arc::new(network),
            inputs,
            sessions: BTreeMap::new(),
            jobs: JoinSet::new(),
            settle_deadline,
            abandoned_births: 0,
            joining: JoinRetry::new(now),
            rejections: rejection::Rejections::default(),
            is_rejected: watch::Sender::new(false),
            peer_requests: PeerRequests::new(),
            permit: None,
            waiting_for,
            candidate: watch::Sender::new(candidate),
            formed: watch::Sender::new(None),
        };
        let epoch = task.birth.record().epoch;
        task.planner.start_epoch(epoch, Duration::ZERO, now);
        task.publish();
        task
    }

    /// Lets no wrong clock delay a join, and no difference of clocks a birth. The caller sets the clock afterwards.
    pub fn follow_cluster_time(&mut self) {
        self.planner.follows_cluster_time = true;
    }

    /// Runs until `stop`. Once this node belongs to a cluster, only answers late messages about its
    /// birth.
    ///
    /// # Errors
    /// When a promise could not be written to disk, or when the cluster has refused this version. The
    /// node must stop.
    pub async fn run(mut self, stop: CancellationToken) -> Result<(), FormationError> {
        loop {
            self.run_due().await?;
            let wake = self.next_wake().into();
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(done) = self.jobs.join_next() => match done {
                    Ok(done) => self.on_job_done(done).await?,
                    Err(error) if error.is_panic() => {
                        std::panic::resume_unwind(error.into_panic());
                    }
                    Err(_) => {}
                },
                Some(request) = self.inputs.inbox.recv() => self.on_request(request).await?,
                Ok(()) = self.inputs.discovery.hints.changed() => {}
                Ok(()) = self.inputs.discovery.answered.changed() => {}
                Ok(()) = self.inputs.discovery.first_lookup.changed() => {}
                Ok(()) = self.inputs.addresses.changed() => self.on_address_change(),
                () = sleep_until(wake) => {}
            }
        }
        self.jobs.shutdown().await;
        Ok(())
    }

    fn is_formed(&self) -> bool {
        self.formed.borrow().is_some()
    }

    fn next_wake(&self) -> Instant {
        let now = clock();
        let idle = now + IDLE_INTERVAL;
        if self.is_formed() {
            return idle;
        }
        let waits = [
            self.settle_deadline,
            self.planner.next_due().filter(|_| self.birth.record().born().is_none()),
            self.planner.next_decision(now),
            self.next_retry(now),
        ];
        let joining = (!self.joining.is_busy).then_some(self.joining.next).filter(|at| *at > now);
        waits.into_iter().flatten().chain(joining).min().unwrap_or(idle).min(idle)
    }

    /// Performs everything that is due now.
    async fn run_due(&mut self) -> Result<(), FormationError> {
        if self.is_formed() {
            return Ok(());
        }
        let now = clock();
        self.planner.on_clock((self.inputs.wall_clock)());
        // Read in this order: the hints are published before the number of their search.
        let answered = *self.inputs.discovery.answered.borrow_and_update();
        let is_looking_up = *self.inputs.discovery.first_lookup.borrow_and_update();
        let hints = Arc::clone(&self.inputs.discovery.hints.borrow_and_update());
        self.planner.on_hints(&hints, now);
        self.planner.on_search_answered(answered);
        self.planner.on_first_lookup(is_looking_up, now);
        // A founder that restarts greets no node. Its token may be revoked by now, and a member
        // that is still starting accepts none. Either would log this node as a rejected peer.
        let is_born = self.birth.record().born().is_some();
        let due = if is_born { Vec::new() } else { self.planner.take_due(now) };
        for address in due {
            let session = self.planner.node_at(&address).and_then(|node| self.session(&node));
            let request = self.greeting(now);
            let network = Arc::clone(&self.network);
            self.jobs.spawn(jobs::greet(network, address, session, request));
        }
        self.retry_held().await?;
        if self.birth.record().promise().is_some() {
            self.await_settlement(now).await?;
        } else if !self.planner.awaits_admission() {
            self.decide(now).await?;
        }
        self.publish();
        Ok(())
    }

    /// Decides on the next step while nothing is promised.
    async fn decide(&mut self, now: Instant) -> Result<(), FormationError> {
        if self.planner.has_met_twin() && self.birth.record().is_uncommitted() {
            return Err(FormationError::Copied);
        }
        // A founder may have lost its time since it voted. The authorities would be dated by it.
        if self.planner.unset_clock().is_none() && self.announce_birth() {
            return Ok(());
        }
        let mut action = self.planner.decide(self.birth.record(), now);
        if action == FormationAction::Search {
            self.planner.on_search_started(self.inputs.discovery.search(), now);
            action = self.planner.decide(self.birth.record(), now);
        }
        match action {
            FormationAction::Search => {}
            FormationAction::Wait { reason, .. } => self.waiting_for = reason,
            FormationAction::Join(members) => self.request_admission(&members, now),
            FormationAction::Propose(founders) => {
                self.waiting_for = String::from("the founders to sign the birth certificate");
                if let Some(proposal) = self.draft(founders) {
                    self.handle(BirthEvent::Propose(Arc::new(proposal))).await?;
                    // The only founder gets no message that would wake it.
                    self.announce_birth();
                }
            }
        }
        Ok(())
    }

    /// Publishes the cluster if it is born. Returns true then.
    fn announce_birth(&self) -> bool {
        let BirthCommitment::Born(certificate) = &self.birth.record().commitment else {
            return false;
        };
        info!(cluster = %certificate.cluster_id(), "born");
        self.formed.send_replace(Some(FormationOutcome::Born(Arc::clone(certificate))));
        true
    }

    /// Announces and proposes this node's current addresses, not those from its start.
    fn on_address_change(&mut self) {
        let addresses = self.inputs.addresses.borrow_and_update().clone();
        self.planner.on_address_change(addresses);
        self.publish();
    }

    fn session(&self, id: &NodeId) -> Option<Arc<N::Session>> {
        self.sessions.get(id).filter(|session| !session.is_closed()).map(Arc::clone)
    }

    /// Handles the result of a job.
    async fn on_job_done(&mut self, done: JobResult<N::Session>) -> Result<(), FormationError> {
        let now = clock();
        if let Some(session) = &done.session {
            let id = identity::node_id(&session.peer());
            self.sessions.insert(id, Arc::clone(session));
        } else if let Some(id) = done.failed_peer {
            self.sessions.remove(&id);
        }
        match done.answer {
            JobOutcome::Greeted { address, reply: Err(why) } => {
                self.planner.on_dial_failed(address, why.to_string(), now);
                self.rejections.on_dial_failed(&why, now);
                match why {
                    PeerUnreachable::Failed(_) | PeerUnreachable::TokenUnknown(_) => {}
                    PeerUnreachable::ClusterClaimed(why) => {
                        self.planner.on_cluster_claimed(why, now);
                    }
                    PeerUnreachable::TokenRefused(why) => self.planner.on_token_refused(why, now),
                    PeerUnreachable::TokenUndecided(why) => {
                        self.planner.on_token_undecided(why, now);
                    }
                    PeerUnreachable::Redirected { why, to } => {
                        self.planner.on_redirected(why, &to, now);
                    }
                }
            }
            JobOutcome::Greeted { address, reply: Ok((key, reply)) } => {
                let permit = reply.candidate.as_ref().and_then(|peer| peer.permit.clone());
                match FormationCandidate::from_wire(key, reply.candidate) {
                    Ok(candidate) => self.planner.on_peer(candidate, Some(address), now),
                    Err(error) => {
                        self.planner.on_dial_failed(address, format!("{address}: {error}"), now);
                    }
                }
                self.planner.on_peer_hints(&candidate::hint_addresses(&reply.peers), now);
                // The peer's file may name other admins, which the comparison of birth fields reports.
                self.take_permit(permit, now).ok();
            }
            JobOutcome::Replied { from, message, replies } => {
                self.birth.hit_fail_point(&message, "after");
                for reply in replies {
                    self.on_reply(&from, reply).await?;
                }
            }
            JobOutcome::Undelivered => {}
            JobOutcome::Join(reply) => self.on_join_reply(reply, now).await?,
        }
        Ok(())
    }

    /// Answers a peer's request.
    async fn on_request(&mut self, request: Request) -> Result<(), FormationError> {
        let now = clock();
        match request {
            Request::Greet { candidate, hints, permit, reply } => {
                if !self.is_formed() {
                    self.planner.on_peer(candidate, None, now);
                    self.planner.on_peer_hints(&hints, now);
                    self.take_permit(permit, now).ok();
                }
                let GreetRequest { candidate: me, peers, .. } = self.greeting(now);
                // The peer may have disconnected.
                reply.send(GreetReply { candidate: me, peers }).ok();
            }
            Request::Offer { permit, reply } => {
                let taken = self.take_permit(permit, now);
                let offer = self.planner.offer(self.birth.record(), now);
                let peer =
                    |hint: Hint| hello::Peer { addresses: hint.addresses, ..Default::default() };
                let peers = self.greeting(now).peers.into_iter().map(peer).collect();
                reply
                    .send(taken.map(|()| hello::AnchorReply { peers, offer, ..Default::default() }))
                    .ok();
            }
            Request::Birth { from, message, reply } => {
                let from = identity::node_id(&from);
                self.on_birth_request(BirthRequest { from, message, reply, since: now }).await?;
            }
        }
        Ok(())
    }

    /// Verifies a permit of an operator or a peer, and gives it to the planner.
    fn take_permit(
        &mut self,
        wire: Option<hello::Permit>,
        now: Instant,
    ) -> Result<(), PermitError> {
        let Some(wire) = wire.filter(|wire| self.shared_permit() != Some(wire)) else {
            return Ok(());
        };
        let permit =
            BootstrapPermit::verify(&wire, &self.birth.config().token_id, &self.inputs.admins)?;
        let founders: Vec<_> = permit.founders.iter().map(NodeId::short).collect();
        if self.planner.on_permit(permit, now) {
            info!(founders = founders.join(","), "an admin has permitted the bootstrap");
            self.permit = Some(wire);
        }
        Ok(())
    }

    fn shared_permit(&self) -> Option<&hello::Permit> {
        self.permit.as_ref().filter(|_| self.planner.has_permit() && !self.is_formed())
    }

    fn greeting(&self, now: Instant) -> GreetRequest {
        let hint = |(id, candidate, reachable): (&NodeId, &FormationCandidate, bool)| Hint {
            node_id: id.to_vec(),
            addresses: candidate.addresses.iter().map(ToString::to_string).collect(),
            reachable,
        };
        let peers = self.planner.announced_peers(now).take(MAX_HINTS).map(hint).collect();
        let clock_ms = (self.inputs.wall_clock)().as_millis();
        let permit = self.shared_permit().cloned();
        let candidate = hello::Candidate { clock_ms, permit, ..self.candidate.borrow().clone() };
        GreetRequest { candidate: Some(candidate), peers, former_members: None }
    }

    /// Publishes this node's current description.
    fn publish(&mut self) {
        let now = clock();
        let has_peer = self
            .planner
            .present(now)
            .any(|(_, peer)| peer.candidate.role == muster_types::Role::ControlPlane);
        let is_rejected = self.rejections.is_rejected(has_peer, now);
        self.is_rejected.send_if_modified(|old| std::mem::replace(old, is_rejected) != is_rejected);
        let record = self.birth.record();
        let state = match &record.commitment {
            BirthCommitment::None => CandidateCommitment::Fresh,
            BirthCommitment::Promised(_) => CandidateCommitment::Bound,
            BirthCommitment::Born(certificate) => {
                CandidateCommitment::Member(certificate.cluster_id())
            }
            // Its cluster has yet to admit it again.
            BirthCommitment::Joined(_) if !self.is_formed() => CandidateCommitment::Bound,
            BirthCommitment::Joined(cluster) => CandidateCommitment::Member(*cluster),
        };
        let own = FormationCandidate {
            state,
            epoch: record.epoch,
            ..self.planner.own().candidate.clone()
        };
        let waiting_for = if self.is_formed() {
            String::new()
        } else {
            sanitize_within(&self.waiting_for, MAX_WAITING_FOR)
        };
        let wire = own.to_wire(waiting_for);
        self.candidate.send_if_modified(|old| {
            let differs = *old != wire;
            *old = wire;
            differs
        });
    }
}
