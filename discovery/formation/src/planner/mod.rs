//! Known peers and addresses of a node without a cluster, and the decisions that follow. Pure: the
//! time is an argument.
//!
//! A peer counts as a candidate only while this node reaches it. An address that has not answered is
//! *unknown*, not *absent*: it may belong to a member of a living cluster. So a [`search`] precedes
//! every birth.

mod addresses;
mod clocks;
mod consent;
mod decide;
mod duplicate_identity;
#[cfg(test)]
mod late_members;
mod pace;
pub mod search;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use muster_transport::hello::permit::BootstrapPermit;
use muster_types::{ClusterId, NodeId, NodeName, Role, UnixMillis};

pub use self::addresses::without_address_count;
use super::candidate::{CandidateCommitment, FormationCandidate};
use crate::birth::Founder;

/// Delay after the start before a node founds alone, since no other node has to agree.
pub const ALONE_DELAY: Duration = Duration::from_millis(1500);

/// Time for which the set of founders must have been stable.
pub const STABLE_TIME: Duration = Duration::from_millis(100);

/// Maximum time for which a peer bound by another birth delays a proposal without it.
pub const BOUND_PEER_GRACE: Duration = Duration::from_secs(10);

/// Delay between founders in rank order: each proposes this much later than the one before it.
pub const RANK_DELAY: Duration = Duration::from_secs(3);

/// Time for which a peer counts as present after its last message.
pub const PEER_TTL: Duration = Duration::from_secs(3);

/// Interval between greetings to a peer.
pub const GREET_INTERVAL: Duration = Duration::from_millis(500);

/// Initial delay before an address that does not answer is dialled again; at most four times
/// this.
pub const REDIAL_DELAY: Duration = Duration::from_secs(1);

/// Maximum number of addresses to dial. The discovery sources, which anyone on the link can fill, get
/// at most half of them.
pub const MAX_DIALLED_ADDRESSES: usize = 1024;

/// Maximum number of known peers.
pub const MAX_PEERS: usize = 512;

/// A peer that has proved the token.
#[derive(Debug, Clone)]
pub struct KnownCandidate {
    pub candidate: FormationCandidate,
    /// Time of its last message.
    pub last_seen: Instant,
    /// Time of its last reply to this node's greeting; `None` if it never replied.
    pub last_reached: Option<Instant>,
    /// Time since which it has reported to be bound at this epoch; `None` if it is not.
    bound_since: Option<Instant>,
}

/// Evidence that this node's cluster exists, even if it is out of reach. A birth would found a second one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinOnlyReason {
    /// This node was a member before.
    Reset,
    /// Its token comes from `musterctl token create`.
    CreatedToken,
}

/// This node's own parameters for a birth.
#[derive(Debug, Clone)]
pub struct LocalCandidate {
    pub candidate: FormationCandidate,
    /// Number of founders.
    pub expect: usize,
    /// The names of the founders if the config lists them, otherwise empty.
    pub founders: Vec<NodeName>,
    /// The time in which this node founds without a permit; `None` for never.
    pub window: Option<Range<UnixMillis>>,
    /// Set if this node takes part in no birth.
    pub join_only: Option<JoinOnlyReason>,
}

impl LocalCandidate {
    /// Returns true if the config allows a machine of this name to be a founder.
    fn may_found(&self, name: &NodeName) -> bool {
        self.founders.is_empty() || self.founders.contains(name)
    }
}

/// The next step of formation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FormationAction {
    /// Begin a search of all sources; then decide again.
    Search,
    /// Propose these founders, sorted by node id.
    Propose(Vec<Founder>),
    /// Request admission from these members.
    Join(Vec<NodeId>),
    /// Wait, for this reason; decide again at `until` at the latest.
    Wait { reason: String, until: Option<Instant> },
}

/// Decides the next step of formation from the known peers and addresses.
#[derive(Debug)]
pub struct FormationPlanner {
    own: LocalCandidate,
    /// This machine's wall clock.
    clock: Option<UnixMillis>,
    /// As a member, this machine sets its clock by the control plane before it uses a certificate.
    pub(crate) follows_cluster_time: bool,
    started: Instant,
    addresses: BTreeMap<SocketAddr, addresses::AddressState>,
    /// Current hints without room in `addresses`, each with the time since which it waits.
    waiting_hints: BTreeMap<SocketAddr, Instant>,
    pace: pace::Pace,
    peers: BTreeMap<NodeId, KnownCandidate>,
    /// Addresses at which this node reached itself.
    self_addresses: BTreeSet<SocketAddr>,
    /// The founders to propose, with the time since which they have not changed.
    selection: (Vec<(NodeId, u64)>, Instant),
    /// No proposal before this time; set after an abandoned birth.
    not_before: Instant,
    /// The latest search for a living cluster.
    search: search::Search,
    /// The last news of a living cluster for this token.
    living_cluster: Option<search::LivingCluster>,
    /// The last unproven news of such a cluster, with its time.
    claim: Option<(String, Instant)>,
    /// The newest permit. News of a living cluster ends it.
    permit: Option<BootstrapPermit>,
    /// Two machines seen with the same identity.
    duplicate_identity: Option<duplicate_identity::DuplicateIdentity>,
    /// Time at which to decide again.
    next_decision_at: Option<Instant>,
    /// True while a request for admission is under way.
    is_join_pending: bool,
}

impl FormationPlanner {
    pub fn new(own: LocalCandidate, now: Instant) -> Self {
        Self {
            own,
            clock: None,
            follows_cluster_time: false,
            started: now,
            addresses: BTreeMap::new(),
            waiting_hints: BTreeMap::new(),
            pace: pace::Pace::new(now),
            peers: BTreeMap::new(),
            self_addresses: BTreeSet::new(),
            selection: (Vec::new(), now),
            not_before: now,
            search: search::Search::first(now),
            living_cluster: None,
            claim: None,
            permit: None,
            duplicate_identity: None,
            next_decision_at: None,
            is_join_pending: false,
        }
    }

    pub fn own(&self) -> &LocalCandidate {
        &self.own
    }

    pub fn peer(&self, id: &NodeId) -> Option<&KnownCandidate> {
        self.peers.get(id)
    }

    /// Peers whose last message is younger than [`PEER_TTL`].
    pub fn present(&self, now: Instant) -> impl Iterator<Item = (&NodeId, &KnownCandidate)> {
        self.peers
            .iter()
            .filter(move |(_, peer)| now.saturating_duration_since(peer.last_seen) < PEER_TTL)
    }

    /// Present peers that have recently replied to this node's greeting.
    fn reached(&self, now: Instant) -> impl Iterator<Item = &FormationCandidate> {
        let is_reached =
            move |peer: &&KnownCandidate| peer.last_reached.is_some_and(|at| now < at + PEER_TTL);
        self.present(now).map(|(_, peer)| peer).filter(is_reached).map(|peer| &peer.candidate)
    }

    /// Returns true if this founder is present, may found, and has reported its epoch or a later one.
    pub(crate) fn has_met(&self, founder: &Founder, now: Instant) -> bool {
        let wanted = founder.id();
        self.present(now).any(|(id, peer)| {
            *id == wanted
                && founder.epoch <= peer.candidate.epoch
                && self.may_found(&peer.candidate)
        })
    }

    /// Records an authenticated peer's description of itself. `via` is the address at which it
    /// answered this node's greeting, if it did.
    pub fn on_peer(
        &mut self,
        candidate: FormationCandidate,
        via: Option<SocketAddr>,
        now: Instant,
    ) {
        let id = candidate.id();
        if self.check_duplicate(&candidate, now) {
            if let Some(address) = via {
                let why = format!("{} at {address} has this node's identity", candidate.name);
                self.on_dial_failed(address, why, now);
            }
            return;
        }
        if id == self.own.candidate.id() {
            if let Some(address) = via {
                self.self_addresses.insert(address);
                self.addresses.remove(&address);
            }
            return;
        }
        if self.peers.len() >= MAX_PEERS {
            self.peers.retain(|other, peer| {
                *other == id || now.saturating_duration_since(peer.last_seen) < PEER_TTL
            });
        }
        if self.peers.len() >= MAX_PEERS && !self.peers.contains_key(&id) {
            if let Some(address) = via {
                self.on_dial_failed(address, "too many peers".to_owned(), now);
            }
            return;
        }
        // Workers need not be dialled.
        let addresses = match candidate.role {
            Role::ControlPlane => candidate.addresses.clone(),
            Role::Worker => Vec::new(),
        };
        let known = self.peers.get(&id);
        let is_new =
            known.is_none_or(|known| now.saturating_duration_since(known.last_seen) >= PEER_TTL);
        self.search_after_news(&candidate, is_new, now);
        for address in addresses.into_iter().chain(via) {
            let Some(entry) = self.entry(address, now) else { continue };
            if *entry.node.get_or_insert(id) == id && is_new {
                entry.dial_now(now);
            }
        }
        if let Some(address) = via {
            self.on_dial_succeeded(address, id, now);
        }
        let before = self.peers.get(&id);
        let is_bound = candidate.state == CandidateCommitment::Bound;
        let bound_since = is_bound.then(|| {
            let same = before.filter(|before| before.candidate.epoch == candidate.epoch);
            same.and_then(|before| before.bound_since).unwrap_or(now)
        });
        let reached = via.map(|_| now).or(before.and_then(|before| before.last_reached));
        self.peers.insert(
            id,
            KnownCandidate { candidate, last_seen: now, last_reached: reached, bound_since },
        );
    }

    /// Updates this machine's wall clock. Called before each decision.
    pub fn on_clock(&mut self, clock: UnixMillis) {
        self.clock = Some(clock);
    }

    /// Records the start or the end of a request for admission.
    pub fn set_join_pending(&mut self, is_pending: bool) {
        self.is_join_pending = is_pending;
    }

    /// Returns true if this node is a worker that waits for the reply to its request for admission.
    pub fn awaits_admission(&self) -> bool {
        self.is_join_pending && self.own.candidate.role == Role::Worker
    }

    /// Returns true if this peer is not greeted now. The greetings of waiting workers would only delay
    /// the members. Other candidates need them, to learn of the cluster before they found another.
    fn is_greeting_suspended(&self, peer: &KnownCandidate) -> bool {
        self.awaits_admission() && matches!(peer.candidate.state, CandidateCommitment::Member(_))
    }

    /// Updates this node's own addresses.
    pub fn on_address_change(&mut self, addresses: Vec<SocketAddr>) {
        self.own.candidate.addresses = addresses;
    }

    /// Starts an epoch, at the start or after an abandoned birth: greets all peers again and proposes
    /// nothing for `pause`.
    pub fn start_epoch(&mut self, epoch: u64, pause: Duration, now: Instant) {
        self.own.candidate.epoch = epoch;
        self.not_before = now + pause;
        self.greet_again(now);
    }

    /// Counts no peer as a founder until it has replied to another greeting.
    fn greet_again(&mut self, now: Instant) {
        self.selection = (Vec::new(), now);
        for peer in self.peers.values_mut() {
            peer.last_reached = None;
        }
        for entry in self.addresses.values_mut().filter(|entry| entry.node.is_some()) {
            entry.next = now;
        }
    }

    /// Returns true if a present peer belongs to that cluster, and the members of other clusters.
    pub fn cluster_members(&self, cluster: ClusterId, now: Instant) -> (bool, Vec<NodeId>) {
        let mut is_alive = false;
        let mut others = Vec::new();
        for (id, peer) in self.present(now) {
            match peer.candidate.state {
                CandidateCommitment::Member(its) if its == cluster => is_alive = true,
                CandidateCommitment::Member(_) => others.push(*id),
                CandidateCommitment::Fresh | CandidateCommitment::Bound => {}
            }
        }
        (is_alive, others)
    }

    /// Control-plane nodes to announce to other nodes, each with true if this node reaches it.
    /// A member that is silent because it is not greeted stays among them.
    pub fn announced_peers(
        &self,
        now: Instant,
    ) -> impl Iterator<Item = (&NodeId, &FormationCandidate, bool)> {
        let is_announced = move |(_, peer): &(&NodeId, &KnownCandidate)| {
            let is_present = now.saturating_duration_since(peer.last_seen) < PEER_TTL;
            peer.candidate.role == Role::ControlPlane
                && (is_present || self.is_greeting_suspended(peer))
        };
        self.peers.iter().filter(is_announced).map(move |(id, peer)| {
            let reached = peer.last_reached.is_some_and(|at| now < at + PEER_TTL);
            (id, &peer.candidate, reached)
        })
    }
}
