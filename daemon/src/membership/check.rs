//! The membership check: asks control-plane members if this node is still a member. It also obtains
//! a certificate if this node cannot issue its own. That is so on a worker, and on a founder that
//! missed the installation of the authorities. It uses `muster-hello/1`, where the identity key is
//! enough to authenticate. It trusts the control-plane members that it knows by key, and those with a
//! certificate of the machine authority: the control plane may have been replaced while it was off. It ignores those of an
//! earlier timeline.
//!
//! The nodes that a recovery has removed may be a majority among themselves. So a control-plane node that misses
//! another one asks too, although it has a leader. It is *fenced* if a later timeline has removed it.

mod sampler;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use muster_gossip::{LivenessState, LivenessView};
use muster_messages::hello::refusal::Reason;
use muster_messages::hello::{self, ClusterStanding, RenewReply, RenewRequest, renew_reply};
use muster_pki::CertificateDer;
use muster_pki::identity::node_id;
use muster_pki::leaf::LeafCertificate;
use muster_state::PowerAction;
use muster_state::merging::Standing;
use muster_transport::endpoint::{ClusterTrust, DirectoryEntry, Endpoint, MemberDirectory};
use muster_transport::hello::HelloSession;
use muster_types::error::chain as chain_of;
use muster_types::limits::MAX_ADDRESSES;
use muster_types::{NodeId, PublicKey, Role, Timeline, UnixMillis};
use rand::seq::IteratorRandom as _;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use self::sampler::{AddressQueue, AddressSampler};
use crate::machine::membership_file::{NodeCertificate, NodeMembership};
use crate::machine::state_dir::StateDir;
use crate::membership::referral::Referral;
use crate::membership::{former_cluster, key_erasure, node_reset};
use crate::pki::trust_store::TrustStore;
use crate::process::clock;
use crate::process::clock_steps::ClockStepDetector;
use crate::process::fatal::FatalError;
use crate::process::tick::next_tick;
use crate::raft::RaftGroup;
use crate::status::StatusWriter;

/// Interval at which the need for a check is evaluated.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time without contact after which this node asks if it was removed.
pub(crate) const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Pause between two rounds of requests.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The same pause after a new certificate was due at once, because of a wrong clock.
pub(crate) const WRONG_CLOCK_DELAY: Duration = Duration::from_secs(30);

/// Time limit for one peer's reply.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// Addresses of unknown nodes that one search for a later timeline asks. The survivors may have been replaced.
const MAX_UNKNOWN_ASKED: usize = 4;

/// Inputs and outputs of the membership check.
#[derive(Debug)]
pub struct MembershipCheck {
    /// This node's id.
    pub me: NodeId,
    /// This node's role.
    pub role: Role,
    /// Endpoint to dial peers with.
    pub endpoint: Endpoint,
    /// Current credentials and directory.
    pub trust: watch::Receiver<Arc<ClusterTrust>>,
    /// Connectivity of this node. Set to removed once that is known.
    pub status: StatusWriter,
    /// Handle to the trust store, for renewed credentials.
    pub trust_store: TrustStore,
    /// Addresses of possible peers, in case all members have moved at once.
    pub hints: watch::Receiver<Arc<BTreeSet<SocketAddr>>>,
    pub liveness: watch::Receiver<LivenessView>,
    /// This node was a member before this start.
    pub has_restarted: bool,
    pub state_dir: PathBuf,
}

/// Result of asking the members.
enum MembershipAnswer {
    Confirmed(Box<NodeMembership>),
    /// A member that cannot decide now answers at an unknown address; this directory has it.
    Moved(MemberDirectory),
    Removed(Removal),
    /// A later timeline does not know this node.
    Forgotten(Removal),
    /// The cluster has given way to another one.
    GaveWay(Box<Referral>),
    Unknown,
}

/// The removal of this node.
struct Removal {
    /// That of the cluster that has removed it.
    timeline: Timeline,
    /// The node must delete its state, and then do this.
    reset: Option<PowerAction>,
    /// The node must erase the cluster's keys.
    erases_keys: bool,
}

/// The end of this node's membership.
enum Ending {
    Removed(Removal),
    GaveWay(Box<Referral>),
}

impl MembershipCheck {
    /// Runs checks when needed, until `stop` or until this node is known to be removed.
    pub async fn run(self, fatal_sender: mpsc::Sender<FatalError>, stop: CancellationToken) {
        let removal = async {
            tokio::select! {
                biased;
                removal = self.wait_for_fence() => Ending::Removed(removal),
                ending = self.check_until_removed() => ending,
            }
        };
        let Removal { timeline, reset, erases_keys } =
            match stop.run_until_cancelled(Box::pin(removal)).await {
                None => return,
                Some(Ending::Removed(removal)) => removal,
                Some(Ending::GaveWay(referral)) => {
                    let left =
                        former_cluster::leave(&self.state_dir, &referral, &self.status).await;
                    if let Err(fatal) = left {
                        fatal_sender.send(fatal).await.ok();
                    }
                    return;
                }
            };
        let (state_dir, is_fenced) =
            (self.state_dir.clone(), timeline > self.trust_store.timeline());
        let record = move || {
            if let Some(then) = reset {
                node_reset::order(&state_dir, then)?;
            }
            // A recovery may have lost data that this node has.
            if erases_keys && !is_fenced {
                key_erasure::order(&state_dir)?;
            }
            if is_fenced
                && reset.is_none()
                && let Err(error) = StateDir::fence(&state_dir, timeline)
            {
                warn!(error = chain_of(&error), "cannot record the removal");
            }
            Ok(())
        };
        if let Ok(Err(fatal)) = tokio::task::spawn_blocking(record).await {
            fatal_sender.send(fatal).await.ok();
        }
        error!("this node was removed from the cluster; it has stopped serving");
        self.status.set_removed();
    }

    /// Returns once a later timeline has removed this control-plane node.
    async fn wait_for_fence(&self) -> Removal {
        if self.role == Role::Worker {
            return std::future::pending().await;
        }
        if !self.has_restarted {
            sleep(RETRY_DELAY).await;
        }
        loop {
            let trust = Arc::clone(&self.trust.borrow());
            let ask = |address| timeout(REPLY_TIMEOUT, self.query(&trust, address));
            let mut answers: FuturesUnordered<_> =
                self.missing_addresses(&trust).into_iter().map(ask).collect();
            while let Some(answer) = answers.next().await {
                let removal = match answer {
                    Ok(Some(MembershipAnswer::Removed(removal))) => removal,
                    Ok(Some(MembershipAnswer::Forgotten(it))) if !self.has_forked().await => it,
                    _ => continue,
                };
                if removal.timeline > self.trust_store.timeline() {
                    return removal;
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the addresses of the present and former control-plane members that gossip does not find alive. If there are
    /// any, also some at which no member is.
    fn missing_addresses(&self, trust: &ClusterTrust) -> BTreeSet<SocketAddr> {
        let seen = Arc::clone(&self.liveness.borrow());
        let is_alive = |id| seen.get(id).is_some_and(|peer| peer.state == LivenessState::Alive);
        // The lost nodes may have healed their control plane, and so have demoted the survivors.
        let state = self.group().map(|group| group.state());
        let was_demoted = |id| state.as_ref().is_some_and(|state| state.demoted_index(id).0 > 0);
        let voters = trust
            .directory
            .iter()
            .filter(|(id, peer)| peer.role == Role::ControlPlane || was_demoted(*id));
        let missing = voters.filter(|(id, _)| **id != self.me && !is_alive(*id));
        let mut addresses: BTreeSet<_> =
            missing.flat_map(|(_, peer)| peer.addresses.iter().copied()).collect();
        if !addresses.is_empty() {
            let known: BTreeSet<_> =
                trust.directory.values().flat_map(|peer| peer.addresses.iter().copied()).collect();
            let hints = Arc::clone(&self.hints.borrow());
            addresses.extend(hints.difference(&known).sample(&mut rand::rng(), MAX_UNKNOWN_ASKED));
        }
        addresses
    }

    /// Asks whenever this node is out of touch or needs a certificate.
    async fn check_until_removed(&self) -> Ending {
        let mut silent = Duration::ZERO;
        let mut sampler = AddressSampler::new(Arc::default());
        let steps = ClockStepDetector::watch();
        loop {
            next_tick(CHECK_INTERVAL).await;
            silent = if self.is_connected() {
                self.status.set_clock_problem(None);
                Duration::ZERO
            } else {
                silent + CHECK_INTERVAL
            };
            let was_rejected = self.status.reader().fencing().take_rejection();
            if silent < DISCONNECT_TIMEOUT && !self.needs_certificate() && !was_rejected {
                if silent.is_zero() {
                    sampler = AddressSampler::new(Arc::clone(&self.hints.borrow()));
                }
                continue;
            }
            let before = Arc::clone(&self.trust_store.trust().borrow());
            let mut pause = RETRY_DELAY;
            let answer = self.query_members(&mut sampler).await;
            if !matches!(answer, MembershipAnswer::Unknown) {
                sampler = AddressSampler::new(Arc::clone(&self.hints.borrow()));
            }
            match answer {
                MembershipAnswer::Removed(removal) => return Ending::Removed(removal),
                MembershipAnswer::Forgotten(removal) if !self.has_forked().await => {
                    return Ending::Removed(removal);
                }
                MembershipAnswer::GaveWay(referral) => return Ending::GaveWay(referral),
                MembershipAnswer::Confirmed(membership) => {
                    let is_foreign = self.is_of_other_history(&membership).await;
                    info!("a member confirmed this node and renewed its certificate");
                    if let Some(certificate) = membership.certificate().filter(|_| !is_foreign) {
                        let problem = self.store_certificate(certificate).await;
                        if let Some(problem) = &problem {
                            warn!(waiting_for = problem, "a new certificate is due at once");
                            pause = WRONG_CLOCK_DELAY;
                        }
                        self.status.set_clock_problem(problem);
                    }
                    // A directory that has arrived meanwhile is newer than the one that the answer builds on.
                    if silent >= DISCONNECT_TIMEOUT && !is_foreign && !self.has_new_members(&before)
                    {
                        // A control-plane node takes the timeline from its state.
                        if self.role == Role::Worker {
                            self.trust_store.raise_timeline(membership.timeline).await;
                        }
                        let (directory, roles) = (membership.directory(), membership.roles_version);
                        self.trust_store.set_directory(directory, roles).await;
                    }
                }
                MembershipAnswer::Moved(directory) if !self.has_new_members(&before) => {
                    info!("a member answers at another address");
                    self.trust_store
                        .set_directory(directory, muster_state::RolesVersion::default())
                        .await;
                }
                MembershipAnswer::Forgotten(_)
                | MembershipAnswer::Moved(_)
                | MembershipAnswer::Unknown => {}
            }
            steps.pause(pause).await;
        }
    }

    /// Returns true if the answer may be of a history that lacks this node's data. Its demotion there must not erase them.
    async fn is_of_other_history(&self, answer: &NodeMembership) -> bool {
        if self.role == Role::Worker {
            return false;
        }
        let Some(group) = self.group() else { return true };
        if answer.role_of(&self.me) == Some(self.role) {
            return !group.standing().borrow().apart.is_empty();
        }
        let directory = answer.directory();
        let peers = directory.iter().filter(|(_, peer)| peer.role == Role::ControlPlane);
        let peers = peers.filter_map(|(node, peer)| Some((*node, *peer.addresses.first()?)));
        let standing = group.compare_with(&peers.collect()).await;
        !standing.was_answered || !standing.apart.is_empty()
    }

    /// Returns true if this node has data that restored nodes lack. Only an operator gives those up.
    async fn has_forked(&self) -> bool {
        if self.role == Role::Worker {
            return false;
        }
        let Some(group) = self.status.reader().wait_for_group().await else { return false };
        !group.compare_with(&BTreeMap::new()).await.apart.is_empty()
    }

    fn has_new_members(&self, before: &ClusterTrust) -> bool {
        self.trust_store.trust().borrow().directory.keys().ne(before.directory.keys())
    }

    fn is_connected(&self) -> bool {
        match self.role {
            Role::Worker => self.status.reader().get(|node| {
                let standing = node.cluster_view.as_ref().map(|view| view.standing());
                node.connected && standing != Some(ClusterStanding::GaveWay)
            }),
            Role::ControlPlane => self.group().is_some_and(|group| group.has_live_leader()),
        }
    }

    fn group(&self) -> Option<RaftGroup> {
        self.status.reader().group()
    }

    /// Returns true if the certificate is missing or must be replaced, and this node cannot issue
    /// one.
    fn needs_certificate(&self) -> bool {
        let group = self.group();
        let state = group.as_ref().map(RaftGroup::state);
        if state.is_some_and(|state| state.authorities().is_some()) {
            return false;
        }
        match &self.trust.borrow().credentials {
            None => self.role == Role::Worker || group.is_some(),
            Some(present) if present.is_superseded(clock::now()) => true,
            Some(present) => LeafCertificate::from_chain(present.chain().to_vec())
                .map_or(true, |leaf| leaf.is_due(clock::now())),
        }
    }

    /// Stores a new certificate, unless this machine's clock makes it useless: the present one is as good
    /// once the clock is right. Returns what is wrong with the clock if the new one is due already.
    async fn store_certificate(&self, certificate: NodeCertificate) -> Option<String> {
        let now = clock::now();
        let leaf = LeafCertificate::from_chain(certificate.chain.clone()).ok()?;
        let is_first = self.trust.borrow().credentials.is_none();
        if is_first || (leaf.not_before..leaf.not_after).contains(&now) {
            self.trust_store.set_certificate(certificate).await;
        }
        leaf.is_due(now).then(|| clock_problem(now.into(), leaf.issued_at().into()))
    }

    async fn query_members(&self, sampler: &mut AddressSampler) -> MembershipAnswer {
        let trust = Arc::clone(&self.trust.borrow());
        let hints = Arc::clone(&self.hints.borrow());
        let mut queue =
            AddressQueue::new(sampler.next_round(&trust, Arc::clone(&hints), self.role), &hints);
        let current_hints = || Arc::clone(&self.hints.borrow());
        while let Some(address) = queue.pop(&current_hints()) {
            if self.is_connected() && !self.needs_certificate() {
                break;
            }
            match timeout(REPLY_TIMEOUT, self.query(&trust, address)).await {
                Ok(Some(answer)) => return answer,
                Ok(None) => {}
                Err(_) => debug!(%address, "membership check timed out"),
            }
        }
        MembershipAnswer::Unknown
    }

    /// Asks the control-plane member at an address. `None` if no known member answers there, or if
    /// it cannot decide.
    async fn query(&self, trust: &ClusterTrust, address: SocketAddr) -> Option<MembershipAnswer> {
        let session = match self.endpoint.dial_hello(address).await {
            Ok(session) => session,
            Err(error) => {
                debug!(
                    %address, error = chain_of(&error),
                    "cannot dial a peer for the membership check"
                );
                return None;
            }
        };
        let peer = session.node_id();
        // The certificate of a removed node is valid for up to a day.
        if peer == self.me || self.group().is_some_and(|group| group.state().is_removed(&peer)) {
            return None;
        }
        let reply = match session.client().renew(RenewRequest::default()).await {
            Ok(reply) => reply.into_inner(),
            Err(status) => {
                debug!(%address, %status, "a peer did not answer the membership check");
                return None;
            }
        };
        if let Some(referral) = reply.referral.as_ref().and_then(|it| self.accept(it, trust)) {
            return Some(MembershipAnswer::GaveWay(Box::new(referral)));
        }
        self.interpret(trust, &session, reply)
    }

    /// A node that knows its cluster to be claimed accepts no referral, whoever has signed it.
    fn accept(&self, referral: &hello::Referral, trust: &ClusterTrust) -> Option<Referral> {
        let is_claimed = self.status.reader().get(|node| match &node.group {
            Some(group) => group.state().standing() == Standing::Claimed,
            None => (node.cluster_view.as_ref())
                .is_some_and(|view| view.standing() == ClusterStanding::Claimed),
        });
        let own = self.status.reader().get(|node| node.cluster).filter(|_| !is_claimed)?;
        Referral::check(referral, own, trust)
    }

    fn interpret(
        &self,
        trust: &ClusterTrust,
        session: &HelloSession,
        reply: RenewReply,
    ) -> Option<MembershipAnswer> {
        let (peer, address) = (session.node_id(), session.remote());
        let erases_keys = reply.erases_keys;
        let reset = match reply.reset() {
            renew_reply::Reset::Unspecified => None,
            renew_reply::Reset::Reboot => Some(PowerAction::Reboot),
            renew_reply::Reset::PowerOff => Some(PowerAction::PowerOff),
        };
        // A node without a leader answers a founder without a chain. Its members and authorities may be outdated.
        let is_usable = self.role == Role::Worker
            || !reply.certificate_chain.is_empty()
            || self.needs_certificate();
        let is_known = trust.control_plane().any(|(id, _)| *id == peer);
        if !is_known && !has_certificate(trust, &session.peer(), reply.certificate_chain) {
            return None;
        }
        let timeline = Timeline(reply.timeline);
        let is_left_behind = timeline < self.trust_store.timeline();
        match reply.outcome? {
            renew_reply::Outcome::Renewed(_) if is_left_behind => None,
            renew_reply::Outcome::Renewed(admitted) if is_usable => {
                let mut membership = NodeMembership::from_admission(&admitted, self.role).ok()?;
                let mut directory = with_control_plane(&trust.directory, &membership.directory());
                if let Some(peer) = directory.get_mut(&peer) {
                    prefer(Arc::make_mut(peer), address);
                }
                membership.set_peers(&directory);
                Some(MembershipAnswer::Confirmed(Box::new(membership)))
            }
            renew_reply::Outcome::Refused(refusal) if refusal.reason() == Reason::Removed => {
                (!is_left_behind).then_some(MembershipAnswer::Removed(Removal {
                    timeline,
                    reset,
                    erases_keys,
                }))
            }
            // This node has joined in a part of the log that a recovery has lost.
            renew_reply::Outcome::Refused(refusal)
                if refusal.reason() == Reason::NotAMember
                    && timeline > self.trust_store.timeline() =>
            {
                Some(MembershipAnswer::Forgotten(Removal {
                    timeline,
                    reset: None,
                    erases_keys: false,
                }))
            }
            // After a move of all members none has a leader, so they must find each other by this.
            renew_reply::Outcome::Refused(_) | renew_reply::Outcome::Renewed(_) => {
                let mut directory = trust.directory.clone();
                let known = directory.get_mut(&peer)?;
                let is_news = !known.addresses.contains(&address);
                prefer(Arc::make_mut(known), address);
                is_news.then_some(MembershipAnswer::Moved(directory))
            }
        }
    }
}

/// Returns true if a peer that this node does not know is a control-plane node by its certificate.
pub(crate) fn has_certificate(trust: &ClusterTrust, peer: &PublicKey, chain: Vec<Vec<u8>>) -> bool {
    let Some(own) = trust.credentials.as_ref().filter(|_| !chain.is_empty()) else { return false };
    let chain: Vec<_> = chain.into_iter().map(CertificateDer::from).collect();
    match own.check_control_plane(&chain, peer, clock::now()) {
        Ok(()) => true,
        Err(error) => {
            debug!(
                peer = %node_id(peer).short(), error = chain_of(&error),
                "an unknown node answers as a member"
            );
            false
        }
    }
}

/// Replaces the control-plane members. The workers' entries stay until the next cluster view.
fn with_control_plane(known: &MemberDirectory, control_plane: &MemberDirectory) -> MemberDirectory {
    let workers = known.iter().filter(|(_, peer)| peer.role == Role::Worker);
    workers.chain(control_plane).map(|(id, peer)| (*id, Arc::clone(peer))).collect()
}

/// Describes a clock that differs by hours. Reads well after "waits for …".
fn clock_problem(own: UnixMillis, of_member: UnixMillis) -> String {
    let hours = (own.abs_diff(of_member).as_secs() + 1_800) / 3_600;
    let side = if own < of_member { "behind" } else { "ahead of" };
    format!(
        "the right time: this machine's clock is {hours} h {side} that of a control-plane node; set it \
         with `date` or NTP (Muster OS corrects it by itself)"
    )
}

/// Makes an address the first one at which a peer is dialled.
fn prefer(peer: &mut DirectoryEntry, address: SocketAddr) {
    peer.addresses.retain(|known| *known != address);
    peer.addresses.insert(0, address);
    peer.addresses.truncate(MAX_ADDRESSES);
}
