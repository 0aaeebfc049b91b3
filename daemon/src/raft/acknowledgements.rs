//! Acknowledgements of this leader's appends: which nodes answer it, since when others do not, and the clocks
//! of those that do. Pure bookkeeping; [`super::evidence`] collects the evidence from it, and
//! [`super::agreed_time`] the time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_storage::Vote;
use muster_types::{NodeId, UnixMillis};
use tokio::sync::watch;
use tokio::time::Instant;

/// Time for which a peer's clock counts after its last acknowledgement. It may have been set since.
const CLOCK_TTL: Duration = Duration::from_secs(10);

/// The acknowledgements, written by every client of Raft's network.
pub(super) type SharedAcknowledgements = Arc<watch::Sender<Acknowledgements>>;

/// Acknowledgements in the newest term in which this node sent appends.
#[derive(Debug, Default)]
pub(super) struct Acknowledgements {
    vote: Option<Vote>,
    peers: BTreeMap<NodeId, PeerAcknowledgements>,
    /// Peers that have applied entries which this leader's log lacks.
    conflicting: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, Copy)]
struct PeerAcknowledgements {
    first_sent: Instant,
    last_sent: Instant,
    /// Time at which the last acknowledged append was sent.
    acknowledged: Option<Instant>,
    clock: Option<ClockReading>,
}

/// The clock of a peer or the voters' agreed time, as it was when this node received it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockReading {
    pub(super) clock: UnixMillis,
    pub(super) received: Instant,
}

impl ClockReading {
    /// Returns a reading that is received at this moment.
    pub(super) fn new(clock: UnixMillis) -> Self {
        Self { clock, received: Instant::now() }
    }

    /// Returns the time of that clock at `now`; `None` if the reading is too old.
    pub(super) fn at(self, now: Instant) -> Option<UnixMillis> {
        let elapsed = now.saturating_duration_since(self.received);
        (elapsed < CLOCK_TTL).then(|| self.clock.saturating_add(elapsed))
    }
}

impl Acknowledgements {
    /// Notes an append before it is sent. A new term starts from nothing: a node that led before
    /// must not count the time since then as silence.
    pub(super) fn on_send(&mut self, vote: Vote, peer: NodeId, now: Instant) {
        if self.vote.is_none_or(|known| known < vote) {
            *self = Self { vote: Some(vote), ..Self::default() };
        }
        if self.vote == Some(vote) {
            let first = PeerAcknowledgements {
                first_sent: now,
                last_sent: now,
                acknowledged: None,
                clock: None,
            };
            self.peers.entry(peer).or_insert(first).last_sent = now;
        }
    }

    /// Notes that `peer` acknowledged an append that was sent at `sent`, and its clock.
    pub(super) fn on_acknowledged(
        &mut self,
        vote: Vote,
        peer: NodeId,
        sent: Instant,
        clock: ClockReading,
    ) {
        let known = self.peers.get_mut(&peer).filter(|_| self.vote == Some(vote));
        if let Some(known) = known {
            known.acknowledged = known.acknowledged.max(Some(sent));
            known.clock = Some(clock);
        }
    }

    /// Notes that `peer` rejected an append, because its log conflicts with this leader's.
    pub(super) fn on_conflict(&mut self, vote: Vote, peer: NodeId) {
        if self.vote == Some(vote) {
            self.conflicting.insert(peer);
        }
    }

    /// Returns true if a conflict with `peer` was noted.
    pub(super) fn forget_conflict(&mut self, peer: &NodeId) -> bool {
        self.conflicting.remove(peer)
    }

    /// The peers whose logs conflict with this leader's.
    pub(super) fn conflicting(&self) -> &BTreeSet<NodeId> {
        &self.conflicting
    }

    /// The present time by the clock of each peer that acknowledged an append recently.
    pub(super) fn clocks(&self, now: Instant) -> impl Iterator<Item = (&NodeId, UnixMillis)> {
        self.peers.iter().filter_map(move |(id, peer)| Some((id, peer.clock?.at(now)?)))
    }

    pub(super) fn last_sent(&self, peer: &NodeId) -> Option<Instant> {
        self.peers.get(peer).map(|known| known.last_sent)
    }

    /// The latest time such that a majority of each set of voters has acknowledged an append sent since. This leader
    /// counts with `now`.
    pub(super) fn of_majority(&self, voters: &[BTreeSet<NodeId>], now: Instant) -> Option<Instant> {
        let me = self.vote?.leader_id().node_id;
        let time =
            |id: &NodeId| if *id == me { Some(now) } else { self.peers.get(id)?.acknowledged };
        let of_set = |voters: &BTreeSet<NodeId>| {
            let mut times: Vec<_> = voters.iter().map(time).collect();
            times.sort_unstable();
            times.into_iter().nth_back(voters.len() / 2)?
        };
        voters.iter().map(of_set).min()?
    }

    /// The peers that acknowledged an append sent at `time` or later.
    pub(super) fn since(&self, time: Instant) -> BTreeSet<NodeId> {
        let recent = self.peers.iter().filter(|(_, peer)| peer.acknowledged >= Some(time));
        recent.map(|(id, _)| *id).collect()
    }

    /// Time since a peer last acknowledged an append, or since the first one that it did not. Zero
    /// if none was sent.
    pub(super) fn silence(&self, peer: &NodeId, now: Instant) -> Duration {
        let known = self.peers.get(peer);
        known.map_or(Duration::ZERO, |known| {
            now.saturating_duration_since(known.acknowledged.unwrap_or(known.first_sent))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: UnixMillis = UnixMillis::from_millis(1_900_000_000_000);

    fn reading(received: Instant) -> ClockReading {
        ClockReading { clock: NOON, received }
    }

    #[test]
    fn a_peer_answers_if_it_acknowledged_what_was_sent_since() {
        let [me, peer, dead] = [1, 2, 3].map(|n| NodeId::from_bytes([n; 32]));
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let vote = Vote::new_committed(5, me);
        let mut known = Acknowledgements::default();
        assert_eq!(known.silence(&peer, start), Duration::ZERO);
        for node in [peer, dead] {
            known.on_send(vote, node, start);
        }
        known.on_acknowledged(vote, peer, start, reading(start));
        assert_eq!(known.since(start), [peer].into());
        let (three, two) = (BTreeSet::from([me, peer, dead]), BTreeSet::from([me, dead]));
        assert_eq!(known.of_majority(std::slice::from_ref(&three), start + second), Some(start));
        assert_eq!(known.of_majority(&[three, two], start + second), None);
        // A reply that arrives later says nothing about the time after its request.
        assert_eq!(known.since(start + second), [].into());
        assert_eq!(known.silence(&peer, start + second), second);
        known.on_send(vote, dead, start + second);
        assert_eq!(known.silence(&dead, start + second * 40), second * 40);
    }

    /// A former leader had heard nothing since its last term, and would have taken all for dead.
    #[test]
    fn another_term_starts_from_nothing_and_ignores_replies_of_earlier_ones() {
        let [me, peer] = [1, 2].map(|n| NodeId::from_bytes([n; 32]));
        let (start, hour) = (Instant::now(), Duration::from_hours(1));
        let (old, new) = (Vote::new_committed(5, me), Vote::new_committed(7, me));
        let mut known = Acknowledgements::default();
        known.on_send(old, peer, start);
        known.on_acknowledged(old, peer, start, reading(start));
        known.on_send(new, peer, start + hour);
        assert_eq!(known.silence(&peer, start + hour), Duration::ZERO);
        known.on_acknowledged(old, peer, start + hour, reading(start + hour));
        known.on_send(old, peer, start + hour);
        assert_eq!(known.since(start), [].into());
        known.on_acknowledged(new, peer, start + hour, reading(start + hour));
        assert_eq!(known.since(start + hour), [peer].into());
    }

    #[test]
    fn a_peers_clock_continues_until_the_reading_is_old() {
        let [me, peer] = [1, 2].map(|n| NodeId::from_bytes([n; 32]));
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let vote = Vote::new_committed(5, me);
        let mut known = Acknowledgements::default();
        known.on_send(vote, peer, start);
        assert_eq!(known.clocks(start).count(), 0);
        known.on_acknowledged(vote, peer, start, reading(start));
        let clocks: Vec<_> = known.clocks(start + second).collect();
        assert_eq!(clocks, [(&peer, NOON.saturating_add(second))]);
        assert_eq!(known.clocks(start + CLOCK_TTL).count(), 0);
    }
}
