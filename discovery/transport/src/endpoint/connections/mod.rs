//! Connections to members: the live ones, the one that carries our calls, and the next dial. Its
//! only I/O is sending and closing; the endpoint's task calls it and spawns the dials it returns.
//!
//! Either end may dial and either end may open streams, so one connection serves a pair. When both
//! dial at the same moment, both settle on the connection that the lower node id dialled.

pub(crate) mod channel;
pub(crate) mod dead_peer;
pub(crate) mod dial;
pub(crate) mod idle;
pub(crate) mod peer;
pub(crate) mod request;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use muster_types::NodeId;
use muster_types::backoff::Backoff;
use muster_types::error::chain;
use tokio::sync::watch;
use tokio::time::Instant;

use super::close::{CloseCode, DisconnectReason};
use super::tls::trust::MemberDirectory;
use dead_peer::{ConnectionCounters, DeadPeerDetector, max_silent_samples};
use idle::Usage;
use peer::{PeerConnection, PeerConnectionState};

/// Connections that one peer may have; a new one evicts the oldest.
const MAX_PER_PEER: usize = 4;

/// Two connections opened within this time count as a simultaneous dial.
const SIMULTANEOUS: Duration = Duration::from_secs(5);

/// Time that a replaced connection stays open for its running calls. The side that dialled it
/// closes first; the other only cleans up.
const RETIRE_OWN: Duration = Duration::from_secs(10);
const RETIRE_OTHER: Duration = Duration::from_secs(40);

/// A connection lost sooner counts as a failed dial: the peer rejects it.
const MIN_LIFETIME: Duration = Duration::from_secs(1);

/// Pause before the next dial after consecutive failures: doubles up to the limit.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), MAX_REDIAL_PAUSE);

/// Longest pause between two dials of a member.
pub const MAX_REDIAL_PAUSE: Duration = Duration::from_secs(1);

/// Time for which a failed dial is remembered. An entry takes almost 1 KiB, and gossip dials every
/// member that is off.
const FAILURE_TTL: Duration = Duration::from_secs(30);

/// Concurrent dials for optional datagrams. A dial counts only as long as a live, not overloaded
/// peer needs to answer it. Absent peers must not block present ones.
const MAX_OPTIONAL_DIALS: usize = 4;
const OPTIONAL_DIAL_TIME: Duration = Duration::from_secs(1);

/// Datagrams that wait for a dial.
const MAX_WAITING: usize = 16;

/// Session number, unique within this endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId(pub(crate) u64);

/// Live connection to a member.
#[derive(Debug)]
pub(crate) struct LiveConnection {
    pub(crate) id: SessionId,
    pub(crate) link: Arc<PeerConnection>,
    pub(crate) origin: ConnectionOrigin,
    detector: DeadPeerDetector,
    usage: Usage,
}

/// Dialling side, opening time and ends of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ConnectionOrigin {
    pub(crate) dialled_by_us: bool,
    pub(crate) opened: Instant,
    pub(crate) is_between_workers: bool,
}

/// Parameters of a dial.
#[derive(Debug)]
pub(crate) struct DialPlan {
    pub(crate) peer: NodeId,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) not_before: Instant,
}

/// Purpose of a running dial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DialPurpose {
    Required,
    /// For optional datagrams.
    Optional {
        since: Instant,
    },
}

#[derive(Debug)]
struct PeerEntry {
    state: watch::Sender<PeerConnectionState>,
    live: Vec<LiveConnection>,
    dial: Option<DialPurpose>,
    failures: u32,
    not_before: Option<Instant>,
    /// Source address of its latest incoming connection.
    seen_at: Option<SocketAddr>,
    waiting: VecDeque<Bytes>,
}

impl Default for PeerEntry {
    fn default() -> Self {
        let state = PeerConnectionState {
            failed_dials: 0,
            link: Err(DisconnectReason::new("not dialled yet")),
        };
        Self {
            state: watch::Sender::new(state),
            live: Vec::new(),
            dial: None,
            failures: 0,
            not_before: None,
            seen_at: None,
            waiting: VecDeque::new(),
        }
    }
}

/// Members that this node has or wants a connection to.
#[derive(Debug)]
pub(crate) struct PeerConnections {
    me: NodeId,
    entries: BTreeMap<NodeId, PeerEntry>,
}

impl PeerConnections {
    pub(crate) fn new(me: NodeId) -> Self {
        Self { me, entries: BTreeMap::new() }
    }

    pub(crate) fn subscribe(&mut self, peer: NodeId) -> watch::Receiver<PeerConnectionState> {
        self.entries.entry(peer).or_default().state.subscribe()
    }

    /// Requests a connection. Returns a dial plan unless a connection exists or is being dialled.
    pub(crate) fn connect(
        &mut self,
        peer: NodeId,
        directory: &MemberDirectory,
        now: Instant,
    ) -> Option<DialPlan> {
        let entry = self.entries.entry(peer).or_default();
        if !entry.wants_dial() {
            entry.publish(self.me < peer);
            return None;
        }
        if peer == self.me {
            entry.fail(DisconnectReason::new("the peer is this node itself"));
            return None;
        }
        let Some(member) = directory.get(&peer) else {
            entry.fail(DisconnectReason::new("the peer is not a member of the cluster"));
            return None;
        };
        let mut addresses = member.addresses.clone();
        if let Some(seen_at) = entry.seen_at.filter(|at| !addresses.contains(at)) {
            addresses.push(seen_at);
        }
        entry.dial = Some(DialPurpose::Required);
        Some(DialPlan { peer, addresses, not_before: entry.not_before.unwrap_or(now) })
    }

    /// Handles a failed dial. The next demand dials again.
    pub(crate) fn on_dial_failed(&mut self, peer: NodeId, why: DisconnectReason, now: Instant) {
        let Some(entry) = self.entries.get_mut(&peer) else { return };
        entry.dial = None;
        entry.back_off(now);
        entry.waiting.clear();
        if !entry.live.iter().any(LiveConnection::is_usable) {
            entry.fail(why);
        }
    }

    /// Handles a new connection, dialled by either side.
    pub(crate) fn add(
        &mut self,
        peer: NodeId,
        id: SessionId,
        link: Arc<PeerConnection>,
        origin: ConnectionOrigin,
    ) {
        let entry = self.entries.entry(peer).or_default();
        if origin.dialled_by_us {
            entry.dial = None;
        } else {
            entry.seen_at = Some(link.connection().remote_address());
        }
        if entry.live.len() >= MAX_PER_PEER {
            CloseCode::Replaced.close(entry.live.remove(0).link.connection());
        }
        let counters = ConnectionCounters::of(link.connection());
        let detector = DeadPeerDetector::new(counters);
        let usage = Usage::new(counters, origin.is_between_workers, origin.opened);
        entry.live.push(LiveConnection { id, link, origin, detector, usage });
        entry.publish(self.me < peer);
        let preferred = entry.preferred(self.me < peer).map(|live| Arc::clone(&live.link));
        if let Some(link) = preferred {
            for datagram in entry.waiting.drain(..) {
                send(link.connection(), datagram);
            }
        }
        self.close_idle(origin.opened);
    }

    /// Closes the sessions that are not in use, above their limit.
    fn close_idle(&self, now: Instant) {
        let live = self.entries.values().flat_map(|entry| &entry.live);
        // A closed session is listed until its task has ended.
        let live = live.filter(|live| live.is_usable());
        for link in idle::surplus(live.map(|live| (&live.link, live.usage)), now) {
            // A call may have begun since the last sample.
            if ConnectionCounters::of(link.connection()).streams == 0 {
                CloseCode::Idle.close(link.connection());
            }
        }
    }

    /// Handles the end of a connection.
    pub(crate) fn on_closed(
        &mut self,
        peer: NodeId,
        id: SessionId,
        why: DisconnectReason,
        now: Instant,
    ) {
        let Some(entry) = self.entries.get_mut(&peer) else { return };
        let Some(at) = entry.live.iter().position(|live| live.id == id) else { return };
        let gone = entry.live.remove(at);
        let is_early = now < gone.origin.opened + MIN_LIFETIME;
        if gone.origin.dialled_by_us && is_early && !why.is_expected() {
            entry.back_off(now);
        } else {
            entry.failures = 0;
            entry.not_before = None;
        }
        if entry.live.iter().any(LiveConnection::is_usable) {
            entry.publish(self.me < peer);
        } else if entry.dial.is_some() {
            entry.state.send_modify(|state| state.link = Err(why));
        } else {
            // Nothing else would wake a call that waits for this connection: a peer may close it
            // before it was ever published.
            entry.fail(why);
        }
    }

    /// Sends the datagram now, or queues it for a moment and requests a connection.
    pub(crate) fn send_datagram(
        &mut self,
        peer: NodeId,
        datagram: Bytes,
        directory: &MemberDirectory,
        now: Instant,
    ) -> Option<DialPlan> {
        let entry = self.entries.entry(peer).or_default();
        let preferred = entry.preferred(self.me < peer).map(|live| live.id);
        if let Some(live) = entry.live.iter_mut().find(|live| Some(live.id) == preferred) {
            live.usage.on_send(now);
            send(live.link.connection(), datagram);
            return None;
        }
        if !directory.contains_key(&peer) {
            return None;
        }
        if entry.waiting.len() >= MAX_WAITING {
            entry.waiting.pop_front();
        }
        entry.waiting.push_back(datagram);
        self.connect(peer, directory, now)
    }

    /// Like [`Self::send_datagram`], but drops it beyond the limit of dials for optional datagrams.
    pub(crate) fn send_optional(
        &mut self,
        peer: NodeId,
        datagram: Bytes,
        directory: &MemberDirectory,
        now: Instant,
    ) -> Option<DialPlan> {
        let entry = self.entries.entry(peer).or_default();
        let is_new = entry.wants_dial();
        let optional = |entry: &&PeerEntry| match entry.dial {
            Some(DialPurpose::Optional { since }) => now < since + OPTIONAL_DIAL_TIME,
            Some(DialPurpose::Required) | None => false,
        };
        if is_new && self.entries.values().filter(optional).count() >= MAX_OPTIONAL_DIALS {
            return None;
        }
        let plan = self.send_datagram(peer, datagram, directory, now)?;
        self.entries.entry(peer).or_default().dial = Some(DialPurpose::Optional { since: now });
        Some(plan)
    }

    /// Returns true if a datagram waits for a dial.
    pub(crate) fn has_waiting_datagrams(&self) -> bool {
        self.entries.values().any(|entry| !entry.waiting.is_empty())
    }

    /// Closes silent, replaced and idle connections. Forgets peers that left, and those about which
    /// nothing is known, unless a caller uses them.
    pub(crate) fn check(&mut self, directory: &MemberDirectory, now: Instant) {
        let me = self.me;
        for (peer, entry) in &mut self.entries {
            let preferred = entry.preferred(me < *peer).map(|live| live.id);
            for live in &mut entry.live {
                let connection = live.link.connection();
                let counters = ConnectionCounters::of(connection);
                live.usage.sample(counters, now);
                if live.detector.sample(counters) >= max_silent_samples(connection.rtt()) {
                    CloseCode::Silent.close(connection);
                } else if preferred.is_some_and(|id| id != live.id) && live.has_retired(now) {
                    CloseCode::Replaced.close(connection);
                }
            }
        }
        self.close_idle(now);
        self.entries.retain(|peer, entry| {
            directory.get(peer).is_some_and(|member| entry.has_news(&member.addresses, now))
                || !entry.live.is_empty()
                || entry.dial.is_some()
                || entry.state.receiver_count() > 0
        });
    }
}

impl PeerEntry {
    /// Returns true if no connection to the peer is usable or being dialled.
    fn wants_dial(&self) -> bool {
        self.dial.is_none() && !self.live.iter().any(LiveConnection::is_usable)
    }

    /// Returns true if this entry matters to the next dial.
    fn has_news(&self, addresses: &[SocketAddr], now: Instant) -> bool {
        self.not_before.is_some_and(|at| now < at + FAILURE_TTL)
            || self.seen_at.is_some_and(|at| !addresses.contains(&at))
    }

    fn preferred(&self, we_are_lower: bool) -> Option<&LiveConnection> {
        let usable = || self.live.iter().filter(|live| live.is_usable());
        let origins: Vec<_> = usable().map(|live| live.origin).collect();
        usable().nth(prefer(&origins, we_are_lower)?)
    }

    fn publish(&mut self, we_are_lower: bool) {
        let Some(preferred) = self.preferred(we_are_lower).map(|live| Arc::clone(&live.link))
        else {
            return;
        };
        self.state.send_if_modified(|state| {
            let changed = !matches!(&state.link, Ok(link) if Arc::ptr_eq(link, &preferred));
            state.link = Ok(preferred);
            changed
        });
    }

    fn fail(&mut self, why: DisconnectReason) {
        self.state.send_modify(|state| {
            state.failed_dials += 1;
            state.link = Err(why);
        });
    }

    fn back_off(&mut self, now: Instant) {
        let pause = BACKOFF.delay(self.failures);
        self.failures += 1;
        self.not_before = Some(now + pause);
    }
}

impl LiveConnection {
    fn is_usable(&self) -> bool {
        self.link.connection().close_reason().is_none()
    }

    fn has_retired(&self, now: Instant) -> bool {
        let rest = if self.origin.dialled_by_us { RETIRE_OWN } else { RETIRE_OTHER };
        now >= self.origin.opened + rest
    }
}

/// Picks the connection of a pair that carries our calls: the newest, because its dialler had
/// reason to open it. Of a simultaneous dial, the one that the lower id dialled, so that both ends
/// choose alike.
fn prefer(origins: &[ConnectionOrigin], we_are_lower: bool) -> Option<usize> {
    let newest = origins.iter().map(|origin| origin.opened).max()?;
    let is_rival = |origin: &ConnectionOrigin| newest.duration_since(origin.opened) < SIMULTANEOUS;
    origins
        .iter()
        .enumerate()
        .filter(|(_, origin)| is_rival(origin))
        .max_by_key(|(_, origin)| (origin.dialled_by_us == we_are_lower, origin.opened))
        .map(|(at, _)| at)
}

/// Never blocks. A datagram that does not fit, or meets a connection that just closed, is lost, as
/// datagrams may be.
fn send(connection: &quinn::Connection, datagram: Bytes) {
    if let Err(error) = connection.send_datagram(datagram) {
        tracing::trace!(error = chain(&error), "datagram dropped");
    }
}

#[cfg(test)]
mod tests;
