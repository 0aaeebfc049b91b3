//! Addresses to dial, and the results of dialling them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use muster_types::NodeId;
use muster_types::backoff::Backoff;

use super::{FormationPlanner, GREET_INTERVAL, MAX_DIALLED_ADDRESSES, PEER_TTL, REDIAL_DELAY};

/// Time for which an address is kept that only a peer names.
const PEER_HINT_TTL: Duration = Duration::from_secs(3);

/// Time after which a dial under way counts as lost when a search begins: its packets may have been
/// sent before the link came up, and QUIC repeats them ever more rarely.
const STALE_DIAL: Duration = Duration::from_millis(500);

/// Delay after a failed dial.
const REDIAL: Backoff = Backoff::new(REDIAL_DELAY, REDIAL_DELAY.saturating_mul(4));

/// State of one address to dial.
#[derive(Debug, Clone)]
pub(super) struct AddressState {
    /// Time of the next dial.
    pub(super) next: Instant,
    /// Start of the dial under way.
    dialled: Option<Instant>,
    /// True while a hint source names it.
    is_hinted: bool,
    /// Time when an authenticated peer last named it.
    named_by_peer: Option<Instant>,
    /// The node that answers there or announces the address; `None` if unknown.
    pub(super) node: Option<NodeId>,
    failure: Option<String>,
    /// Number of failed dials in a row.
    failures: u32,
}

impl AddressState {
    /// Dials again immediately: the node there has just restarted. Packets sent before are lost,
    /// including those of a dial that is still under way.
    pub(super) fn dial_now(&mut self, now: Instant) {
        self.dialled = None;
        self.next = now;
        self.failures = 0;
    }

    fn is_busy(&self) -> bool {
        self.dialled.is_some()
    }

    /// Returns true if it was never dialled, and no peer has named it.
    pub(super) fn is_untried(&self) -> bool {
        let is_known = self.node.is_some() || self.named_by_peer.is_some();
        !is_known && !self.is_busy() && self.failure.is_none()
    }
}

impl FormationPlanner {
    /// Updates the addresses that the sources name.
    pub fn on_hints(&mut self, hints: &BTreeSet<SocketAddr>, now: Instant) {
        for (address, entry) in &mut self.addresses {
            entry.is_hinted = hints.contains(address);
        }
        // Drop addresses that no source names and that do not answer.
        let peers = &self.peers;
        self.addresses.retain(|_, entry| {
            entry.is_hinted
                || entry.is_busy()
                || entry.named_by_peer.is_some_and(|at| now < at + PEER_HINT_TTL)
                || entry.node.is_some_and(|node| peers.contains_key(&node))
        });
        self.add_hints(hints, now);
    }

    /// Adds new hints while there is room. The one that has waited longest goes first, so made-up
    /// addresses cannot keep it out.
    fn add_hints(&mut self, hints: &BTreeSet<SocketAddr>, now: Instant) {
        let waiting = std::mem::take(&mut self.waiting_hints);
        let mut queue: Vec<_> = hints
            .iter()
            .copied()
            .filter(|address| !self.addresses.contains_key(address))
            .map(|address| (waiting.get(&address).copied().unwrap_or(now), address))
            .collect();
        queue.sort_unstable();
        for (since, address) in queue {
            if self.addresses.len() >= MAX_DIALLED_ADDRESSES / 2 {
                self.waiting_hints.insert(address, since);
            } else if let Some(entry) = self.entry(address, now) {
                entry.is_hinted = true;
            }
        }
    }

    /// Adds addresses that an authenticated peer announces for other nodes.
    pub fn on_peer_hints(&mut self, addresses: &[SocketAddr], now: Instant) {
        for address in addresses {
            if let Some(entry) = self.entry(*address, now) {
                entry.named_by_peer = Some(now);
            }
        }
    }

    /// Dials all addresses that have not answered, except where a dial has just begun.
    pub(super) fn dial_unknown(&mut self, now: Instant) {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < STALE_DIAL;
        for entry in self.addresses.values_mut().filter(|entry| entry.node.is_none()) {
            if !entry.dialled.is_some_and(is_recent) {
                entry.dial_now(now);
            }
        }
    }

    /// An address that has not answered.
    pub(super) fn unknown_address(&self) -> Option<SocketAddr> {
        let mut unknown = self.addresses.iter().filter(|(_, entry)| entry.node.is_none());
        unknown.next().map(|(address, _)| *address)
    }

    pub(super) fn entry(&mut self, address: SocketAddr, now: Instant) -> Option<&mut AddressState> {
        let is_own = self.own.candidate.addresses.contains(&address)
            || self.self_addresses.contains(&address);
        let is_full =
            self.addresses.len() >= MAX_DIALLED_ADDRESSES && !self.addresses.contains_key(&address);
        if is_own || is_full || address.port() == 0 || address.ip().is_unspecified() {
            return None;
        }
        Some(self.addresses.entry(address).or_insert(AddressState {
            next: now,
            dialled: None,
            is_hinted: false,
            named_by_peer: None,
            node: None,
            failure: None,
            failures: 0,
        }))
    }

    pub(super) fn on_dial_succeeded(&mut self, address: SocketAddr, id: NodeId, now: Instant) {
        if let Some(entry) = self.addresses.get_mut(&address) {
            entry.node = Some(id);
            entry.failure = None;
            entry.failures = 0;
            entry.dialled = None;
            entry.next = now + GREET_INTERVAL;
        }
    }

    /// Records a failed dial: no answer, or a peer that does not hold the token.
    pub fn on_dial_failed(&mut self, address: SocketAddr, why: String, now: Instant) {
        if let Some(entry) = self.addresses.get_mut(&address) {
            entry.dialled = None;
            entry.failure = Some(why);
            entry.next = now + REDIAL.delay(entry.failures);
            entry.failures = entry.failures.saturating_add(1);
            if let Some(node) = entry.node
                && self.peers.get(&node).is_none_or(|peer| now - peer.last_seen >= PEER_TTL)
            {
                entry.node = None;
            }
        }
    }

    /// Returns the addresses to greet now and marks them as busy. One per known peer, so that a
    /// peer with many addresses is not greeted many times.
    pub fn take_due(&mut self, now: Instant) -> Vec<SocketAddr> {
        let mut due = Vec::new();
        let deferred = self.defer_first_dials(now);
        let mut busy_nodes: BTreeSet<NodeId> =
            self.addresses.values().filter(|p| p.is_busy()).filter_map(|p| p.node).collect();
        let not_due: BTreeSet<NodeId> = self
            .peers
            .iter()
            .filter(|(_, peer)| {
                self.is_greeting_suspended(peer)
                    || peer.last_reached.is_some_and(|at| now < at + GREET_INTERVAL)
            })
            .map(|(id, _)| *id)
            .collect();
        for (address, entry) in &mut self.addresses {
            let is_spared = entry
                .node
                .is_some_and(|node| not_due.contains(&node) || busy_nodes.contains(&node));
            if entry.is_busy() || now < entry.next || is_spared || deferred.contains(address) {
                continue;
            }
            entry.dialled = Some(now);
            busy_nodes.extend(entry.node);
            due.push(*address);
        }
        due
    }

    /// Time at which [`FormationPlanner::take_due`] returns an address again.
    pub fn next_due(&self) -> Option<Instant> {
        let first_dial = self.next_first_dial();
        let earliest = |entry: &AddressState| {
            if entry.is_untried() {
                return first_dial;
            }
            let peer = entry.node.and_then(|node| self.peers.get(&node));
            peer.and_then(|peer| peer.last_reached).map(|at| at + GREET_INTERVAL)
        };
        let is_busy = |node| self.addresses.values().any(|p| p.is_busy() && p.node == Some(node));
        let is_suspended = |node: NodeId| {
            self.peers.get(&node).is_some_and(|peer| self.is_greeting_suspended(peer))
        };
        self.addresses
            .values()
            .filter(|entry| !entry.is_busy() && !entry.node.is_some_and(is_busy))
            .filter(|entry| !entry.node.is_some_and(is_suspended))
            .map(|entry| earliest(entry).map_or(entry.next, |at| at.max(entry.next)))
            .min()
    }

    /// The node that answers at an address or announces it.
    pub fn node_at(&self, address: &SocketAddr) -> Option<NodeId> {
        self.addresses.get(address).and_then(|entry| entry.node)
    }

    /// Failures of the addresses that do not answer, for `musterctl status`.
    pub fn unreachable_addresses(&self) -> String {
        // mDNS names the link-local IPv6 address of a neighbour too, which an IPv4 node cannot dial.
        let is_ipv4 = self.own.candidate.addresses.iter().all(SocketAddr::is_ipv4);
        let is_unused = |address: &SocketAddr| {
            is_ipv4 && matches!(address, SocketAddr::V6(v6) if v6.ip().is_unicast_link_local())
        };
        let silent: Vec<_> = self
            .addresses
            .iter()
            .filter(|(address, entry)| entry.node.is_none() && !is_unused(address))
            .filter_map(|(_, entry)| entry.failure.as_deref())
            .collect();
        describe_failures(&silent)
    }
}

/// Names the first failure and counts the others.
fn describe_failures(failures: &[&str]) -> String {
    match failures {
        [] => String::new(),
        [only] => format!("; {only}"),
        [first, _] => format!("; {first} (and one more address)"),
        [first, rest @ ..] => format!("; {first} (and {} more addresses)", rest.len()),
    }
}

/// Removes the count of further silent addresses from the end of a reason to wait. It changes with each
/// dial that fails, which is no news for a log.
pub fn without_address_count(reason: &str) -> &str {
    match reason.rsplit_once(" (and ") {
        Some((rest, count)) if count.contains(" more address") => rest,
        _ => reason,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Six silent addresses gave six nearly equal lines in the log.
    #[test]
    fn further_silent_addresses_are_no_new_reason_to_wait() {
        let failures = ["10.0.0.1 is silent (and has been)"; 6];
        for count in 1..=failures.len() {
            let reason = format!("a cluster to join{}", describe_failures(&failures[..count]));
            assert_eq!(
                without_address_count(&reason),
                "a cluster to join; 10.0.0.1 is silent (and has been)"
            );
        }
    }
}
