//! The search for a living cluster, which precedes every birth.
//!
//! One event may bring both the candidates and the members of a living cluster into sight: machines
//! start, a link comes up, a partition heals. The members may be heard later than the candidates. So a
//! node searches again each time a candidate appears, and neither proposes nor signs before that search
//! is over. It is over once every source has answered and every address has been reached, and after
//! [`SEARCH_TIMEOUT`] at the latest. That time counts from the end of the first lookup of the configured names.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use muster_types::{ClusterId, NodeName, Role};

use super::FormationPlanner;
use crate::candidate::{CandidateCommitment, FormationCandidate};

/// Time limit of a search, for all sources and addresses together. Sources that do not answer and
/// addresses that a neighbour makes up delay a birth by this much, however many they are.
pub const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Time after the start for which a birth waits for the first lookup of the configured names. A resolver
/// repeats a lost query after 5 s, and static names are looked up one by one.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Time for which a search counts. A birth that something else has prevented for longer needs
/// another one.
pub(super) const SEARCH_TTL: Duration = Duration::from_secs(30);

/// Time for which a living cluster prevents a birth after its last sign of life: longer than a machine
/// takes to restart.
pub const CLUSTER_TTL: Duration = Duration::from_mins(5);

/// One search of all sources.
#[derive(Debug, Clone, Copy)]
pub(super) struct Search {
    began: Instant,
    /// Its number with the sources.
    number: u64,
    /// Number of the last search that all sources have answered.
    answered: u64,
    /// Time when it was over.
    ended: Option<Instant>,
    /// True if another one must begin.
    is_due: bool,
    /// True while the first lookup of the configured names runs.
    is_looking_up: bool,
}

impl Search {
    /// The search that the sources begin by themselves at the start.
    pub(super) fn first(now: Instant) -> Self {
        Self {
            began: now,
            number: 1,
            answered: 0,
            ended: None,
            is_due: false,
            is_looking_up: false,
        }
    }
}

/// A cluster for this node's token, with its last sign of life.
#[derive(Debug)]
pub(super) struct LivingCluster {
    sign: Sign,
    last_seen: Instant,
}

#[derive(Debug)]
enum Sign {
    /// A member described itself.
    Member(ClusterId, NodeName),
    /// A member refused this node's token, for this reason.
    TokenRefused(String),
    /// A member could not check this node's token, for this reason.
    TokenUndecided(String),
    /// A worker named the control plane of its cluster, in these words.
    Redirected(String),
}

impl FormationPlanner {
    /// Reacts to a peer's description: a new candidate needs a new search, and a member is remembered.
    pub(super) fn search_after_news(
        &mut self,
        peer: &FormationCandidate,
        is_new: bool,
        now: Instant,
    ) {
        if let CandidateCommitment::Member(cluster) = peer.state {
            self.on_living_cluster(Sign::Member(cluster, peer.name.clone()), now);
        } else if is_new && peer.role == Role::ControlPlane {
            self.search_again();
        }
    }

    pub(super) fn search_again(&mut self) {
        self.search.is_due = true;
    }

    /// A permit that outlived the memory of the cluster would found a second one.
    fn on_living_cluster(&mut self, sign: Sign, now: Instant) {
        self.living_cluster = Some(LivingCluster { sign, last_seen: now });
        self.permit = None;
    }

    /// Records that a member of a cluster of this node's token has refused the token.
    pub fn on_token_refused(&mut self, why: String, now: Instant) {
        self.on_living_cluster(Sign::TokenRefused(why), now);
    }

    /// Records that a worker has named control-plane nodes of a cluster of this node's token.
    pub fn on_redirected(&mut self, why: String, to: &[SocketAddr], now: Instant) {
        self.on_peer_hints(to, now);
        self.on_living_cluster(Sign::Redirected(why), now);
    }

    /// Records that a member of a cluster of this node's token could not check the token.
    pub fn on_token_undecided(&mut self, why: String, now: Instant) {
        self.on_living_cluster(Sign::TokenUndecided(why), now);
    }

    /// Records a search that has begun. All addresses that have not answered are dialled again.
    pub fn on_search_started(&mut self, number: u64, now: Instant) {
        self.search = Search { began: now, number, ended: None, is_due: false, ..self.search };
        self.dial_unknown(now);
    }

    /// Records the number of the last search that all sources have answered.
    pub fn on_search_answered(&mut self, number: u64) {
        self.search.answered = number;
    }

    /// Records whether the first lookup of the configured names runs. The addresses that it returns get
    /// the whole time of a search.
    pub fn on_first_lookup(&mut self, is_running: bool, now: Instant) {
        if self.search.is_looking_up && !is_running {
            self.search.began = now;
        }
        self.search.is_looking_up = is_running;
    }

    /// Returns true if a search must begin before the next birth.
    pub(super) fn is_search_due(&self, now: Instant) -> bool {
        self.search.is_due || now >= self.search.began + SEARCH_TTL
    }

    /// Returns what the search still waits for, and the time at which it ends.
    pub fn pending_search(&self, now: Instant) -> Option<(String, Instant)> {
        let until = self.search.began + SEARCH_TIMEOUT;
        let reason = if self.is_search_due(now) {
            "the search for an existing cluster to begin".to_owned()
        } else if self.search.is_looking_up && now < self.started + FIRST_LOOKUP_TIMEOUT {
            let lookup = "the first lookup of the names in machine.discovery".to_owned();
            return Some((lookup, until.max(self.started + FIRST_LOOKUP_TIMEOUT)));
        } else if now >= until {
            return None;
        } else if self.search.answered < self.search.number {
            "the search for an existing cluster to end".to_owned()
        } else {
            let address = self.unknown_address()?;
            format!("{address} to answer: it may belong to a cluster already")
        };
        Some((reason, until.max(now)))
    }

    /// Returns the time since which the search has been over; `None` while it is not.
    pub(super) fn search_ended(&mut self, now: Instant) -> Option<Instant> {
        let is_over = self.pending_search(now).is_none();
        is_over.then(|| *self.search.ended.get_or_insert(now))
    }

    /// Describes a living cluster that was seen recently.
    pub(super) fn living_cluster(&self, now: Instant) -> Option<String> {
        let seen = self.living_cluster.as_ref()?;
        if now.saturating_duration_since(seen.last_seen) >= CLUSTER_TTL {
            return None;
        }
        Some(match &seen.sign {
            Sign::Member(cluster, member) => format!(
                "cluster {} to answer again, which {member} belongs to; if it no longer exists, \
                 restart musterd on this machine \
                 (Muster OS: `musterctl os reboot`)",
                cluster.short()
            ),
            Sign::TokenRefused(why) => format!("a valid token: {why}"),
            Sign::TokenUndecided(why) => format!("the control plane to have a leader: {why}"),
            Sign::Redirected(why) => format!("a control-plane node to answer: {why}"),
        })
    }
}
