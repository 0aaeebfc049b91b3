//! Congestion control for new sessions.
//!
//! A handshake costs as much processor as some thirty datagrams. If many members start together on busy
//! machines, their first probes go unanswered for that reason alone. Indirect probes, suspicions and searches
//! then need yet more sessions. So while its handshakes are slow, a member of a large cluster:
//! * dials members that it has not met one at a time, with a pause that grows with the round trip;
//! * does not count its first probe of such a member, and sends it no updates;
//! * probes such members on another's behalf with the same pause, counted apart from its own dials;
//! * learns of missing members from those that it has met;
//! * passes on updates less often, with more of them in each datagram;
//! * gives a suspect more time by the same factor, because a refutation may have to arrive as an update.
//!
//! Members that it has met are probed as before. A member that is off completes no handshake, and so causes
//! no congestion. Neither do one or two slow members.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use muster_transport::endpoint::MAX_DATAGRAM_SESSIONS;
use muster_types::NodeId;

use super::GossipEngine;
use crate::identity::{is_announce, is_indirect_ping, is_optional};
use crate::roster::MemberIndex;

/// Round trip of a handshake above which it is slow. One within a site takes a few milliseconds.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(25);

/// Pause between two dials, as a multiple of the round trip above [`SLOW_ROUND_TRIP`]. Two cores complete
/// some 120 handshakes a second. 200 members dial that often at a round trip of 70 ms, half of the timeout
/// of a direct probe.
const PAUSE_FACTOR: u32 = 40;

/// Maximum pause, so that a member meets those that it probes within a minute.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Time for which a slow handshake counts: long enough for some more, at the longest pause.
const CONGESTION_TIME: Duration = Duration::from_secs(15);

/// Number of peers with a slow handshake within [`CONGESTION_TIME`] that begins or prolongs congestion.
/// A single peer may be distant or busy, or delay its handshakes on purpose.
const MIN_SLOW_PEERS: usize = 3;

/// Rounds of updates in one pause, and the maximum factor on their usual interval.
const ROUNDS_PER_PAUSE: u32 = 4;
const MAX_GOSSIP_FACTOR: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Congestion {
    /// End of the congestion, unless more handshakes are slow. `None` if there is none.
    until: Option<Instant>,
    /// The last [`MIN_SLOW_PEERS`] peers with a slow handshake, each with its time; oldest first.
    slow_peers: Vec<(NodeId, Instant)>,
    pause: Duration,
    last_dial: Option<Instant>,
    /// Time of the last dial on another member's behalf. The search would leave no turn for those.
    last_indirect_dial: Option<Instant>,
    /// Members that have had the probe that does not count.
    introduced: BTreeSet<MemberIndex>,
}

impl Congestion {
    /// Raises the pause at once. Lowers it by half at most, because round trips vary widely under load.
    fn on_handshake(&mut self, peer: NodeId, round_trip: Duration, now: Instant) {
        let excess = round_trip.saturating_sub(SLOW_ROUND_TRIP);
        self.pause = excess.saturating_mul(PAUSE_FACTOR).min(MAX_PAUSE).max(self.pause / 2);
        if excess.is_zero() {
            return;
        }
        self.slow_peers.retain(|(other, at)| *other != peer && now < *at + CONGESTION_TIME);
        if self.slow_peers.len() == MIN_SLOW_PEERS {
            self.slow_peers.remove(0);
        }
        self.slow_peers.push((peer, now));
        if self.slow_peers.len() == MIN_SLOW_PEERS {
            self.until = Some(now + CONGESTION_TIME);
        }
    }

    /// Returns true if congestion has begun, or may begin with the next handshakes.
    pub(super) fn has_slow_peer(&self) -> bool {
        !self.slow_peers.is_empty()
    }

    fn is_active(&self) -> bool {
        self.until.is_some()
    }

    pub(super) fn expire(&mut self, now: Instant) {
        if self.until.is_some_and(|until| now >= until) {
            *self = Self { slow_peers: std::mem::take(&mut self.slow_peers), ..Self::default() };
        }
    }

    /// Returns true if a dial may begin now; counts it if so.
    fn try_dial(&mut self, now: Instant) -> bool {
        take_turn(&mut self.last_dial, self.pause, now)
    }

    /// Like [`Self::try_dial`], for an indirect probe. Without a limit, each late answer would cause a
    /// handshake for every helper, and those would delay more answers.
    fn try_indirect_dial(&mut self, now: Instant) -> bool {
        take_turn(&mut self.last_indirect_dial, self.pause, now)
    }
}

/// Returns true if `pause` has passed since `last`; sets `last` to `now` if so.
fn take_turn(last: &mut Option<Instant>, pause: Duration, now: Instant) -> bool {
    let is_due = last.is_none_or(|at| now >= at + pause);
    if is_due {
        *last = Some(now);
    }
    is_due
}

/// Treatment of a member whose turn it is to be probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeKind {
    Regular,
    /// Opens the session. A missing answer raises no suspicion.
    Introduction,
    Skipped,
}

impl GossipEngine {
    /// Notes the round trip time of a handshake with a member that this node has dialled.
    pub fn on_handshake(&mut self, now: Instant, peer: NodeId, round_trip: Duration) {
        self.congestion.on_handshake(peer, round_trip, now);
    }

    /// Returns true while new sessions are limited. They never are in a cluster so small that a member keeps
    /// a session with every other.
    pub fn is_congested(&self) -> bool {
        self.congestion.is_active() && self.roster.len() > MAX_DATAGRAM_SESSIONS
    }

    /// Returns true if a datagram to this member needs a session while those are limited.
    pub(super) fn is_dial_limited(&self, index: MemberIndex) -> bool {
        self.is_congested() && self.contacts.last_heard(index).is_none()
    }

    /// Returns true if a packet may be sent to this member; counts the dial of an indirect probe.
    pub(super) fn try_send(&mut self, now: Instant, index: MemberIndex, packet: &[u8]) -> bool {
        // The search has its own limit.
        if !self.is_dial_limited(index) || !is_optional(packet) || is_announce(packet) {
            return true;
        }
        is_indirect_ping(packet) && self.congestion.try_indirect_dial(now)
    }

    /// Returns true if the search may ask a missing member now; counts the dial if so.
    pub(super) fn try_search(&mut self, now: Instant) -> bool {
        !self.is_congested() || self.congestion.try_dial(now)
    }

    /// Decides on the probe of a member, and counts the dial of an introduction.
    pub(super) fn plan_probe(&mut self, now: Instant, index: MemberIndex) -> ProbeKind {
        if !self.is_dial_limited(index) || self.congestion.introduced.contains(&index) {
            ProbeKind::Regular
        } else if self.congestion.try_dial(now) {
            self.congestion.introduced.insert(index);
            ProbeKind::Introduction
        } else {
            ProbeKind::Skipped
        }
    }

    /// Returns the interval at which updates are passed on.
    pub(super) fn gossip_period(&self) -> Duration {
        let usual = self.settings.gossip_period;
        if !self.is_congested() {
            return usual;
        }
        (self.congestion.pause / ROUNDS_PER_PAUSE).clamp(usual, usual * MAX_GOSSIP_FACTOR)
    }

    /// Returns the time that a suspect needs to refute: as many rounds of updates as without congestion.
    pub(super) fn min_suspicion_timeout(&self) -> Duration {
        let (period, usual) = (self.gossip_period(), self.settings.gossip_period);
        let factor = if period > usual { period.div_duration_f64(usual) } else { 1.0 };
        self.settings.suspicion.mul_f64(factor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: u8) -> NodeId {
        NodeId::from_bytes([number; 32])
    }

    /// The bug: every member that dialled one slow peer was congested, for as long as that went on.
    #[test]
    fn only_three_recent_slow_peers_begin_or_prolong_congestion() {
        let (mut congestion, start) = (Congestion::default(), Instant::now());
        let mut is_active_after = |(second, number): (u64, u8)| {
            let now = start + Duration::from_secs(second);
            congestion.on_handshake(peer(number), Duration::from_secs(1), now);
            congestion.expire(now);
            congestion.is_active()
        };
        let two_at_a_time = [(0, 1), (1, 1), (2, 2), (3, 1), (17, 3)];
        assert_eq!(two_at_a_time.map(&mut is_active_after), [false; 5]);
        let more = [(20, 4), (21, 5), (22, 6)];
        assert_eq!(more.map(&mut is_active_after), [false, true, true]);
        let one = [(36, 1), (37, 1), (38, 1)];
        assert_eq!(one.map(&mut is_active_after), [true, false, false]);
    }

    #[test]
    fn the_pause_rises_at_once_falls_by_halves_and_ends_after_the_last_slow_handshake() {
        let (mut congestion, now) = (Congestion::default(), Instant::now());
        congestion.on_handshake(peer(0), SLOW_ROUND_TRIP, now);
        assert_eq!(congestion.until, None);
        let pauses = [(1, 50), (2, 3000), (3, 2), (4, 2), (5, 75)].map(|(number, round_trip)| {
            congestion.on_handshake(peer(number), Duration::from_millis(round_trip), now);
            congestion.pause.as_millis()
        });
        assert_eq!(pauses, [1000, 5000, 2500, 1250, 2000]);
        let dials =
            [0, 1, 2, 3].map(|second| congestion.try_dial(now + Duration::from_secs(second)));
        assert_eq!(dials, [true, false, true, false]);
        congestion.on_handshake(peer(6), Duration::ZERO, now + CONGESTION_TIME / 2);
        congestion.expire(now + CONGESTION_TIME / 2);
        assert!(congestion.until.is_some());
        congestion.expire(now + CONGESTION_TIME);
        assert_eq!((congestion.until, congestion.pause), (None, Duration::ZERO));
    }

    #[test]
    fn indirect_probes_have_their_own_turn_and_the_same_pause() {
        let (pause, now) = (Duration::from_secs(2), Instant::now());
        let mut congestion = Congestion { pause, ..Congestion::default() };
        assert!(congestion.try_dial(now));
        let dials = [0, 1, 2, 3]
            .map(|second| congestion.try_indirect_dial(now + Duration::from_secs(second)));
        assert_eq!(dials, [true, false, true, false]);
    }
}
