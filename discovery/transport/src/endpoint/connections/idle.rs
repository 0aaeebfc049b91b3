//! Bound on the sessions that only carry datagrams. Gossip keeps sessions with a few members, and
//! needs one with any other for a moment. Without a bound a node would in time hold sessions with
//! the whole cluster.

use std::time::Duration;

use tokio::time::Instant;

use super::dead_peer::ConnectionCounters;

/// Sessions without a call that a node keeps. Above it, the least recently used one is closed. Gossip
/// probes 12 members and is probed by about as many.
pub const MAX_DATAGRAM_SESSIONS: usize = 48;

/// Sessions with calls between workers that count towards that limit. For a release, a worker calls 8 others
/// and is called by as many.
const MAX_COUNTED_CALLED: usize = 16;

/// Time in which the first call may begin on a session with a control-plane node. Workers rarely call each
/// other, so their sessions have none.
const FIRST_CALL_TIME: Duration = Duration::from_secs(10);

/// Latest use of a session.
#[derive(Debug, Clone, Copy)]
pub(super) struct Usage {
    counters: ConnectionCounters,
    changed: Instant,
    /// Time at which `counters` were read.
    sampled: Instant,
    is_between_workers: bool,
}

impl Usage {
    pub(super) fn new(
        counters: ConnectionCounters,
        is_between_workers: bool,
        now: Instant,
    ) -> Self {
        Self { counters, changed: now, sampled: now, is_between_workers }
    }

    pub(super) fn sample(&mut self, counters: ConnectionCounters, now: Instant) {
        if counters.datagrams != self.counters.datagrams {
            // The earliest possible time. With `now`, all sessions that were used meanwhile would be equally old.
            self.changed = self.changed.max(self.sampled);
        }
        (self.counters, self.sampled) = (counters, now);
    }

    /// Notes a datagram that is queued. The counters show it later, and closing would discard it.
    pub(super) fn on_send(&mut self, now: Instant) {
        self.changed = now;
    }

    /// Returns the time of the latest datagram. `None` for a session that has or may soon have calls.
    fn idle_since(&self, now: Instant) -> Option<Instant> {
        let is_closable = self.is_between_workers || now >= self.changed + FIRST_CALL_TIME;
        (self.counters.streams == 0 && is_closable).then_some(self.changed)
    }
}

/// Returns the sessions to close: the least recently used ones above the limit.
pub(super) fn surplus<T>(sessions: impl Iterator<Item = (T, Usage)>, now: Instant) -> Vec<T> {
    let (mut idle, mut called) = (Vec::new(), 0);
    for (session, usage) in sessions {
        match usage.idle_since(now) {
            Some(since) => idle.push((since, session)),
            None => called += usize::from(usage.is_between_workers),
        }
    }
    let count = (idle.len() + called.min(MAX_COUNTED_CALLED)).saturating_sub(MAX_DATAGRAM_SESSIONS);
    if count > 0 {
        idle.sort_by_key(|(since, _)| *since);
    }
    idle.into_iter().take(count).map(|(_, session)| session).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_session_without_a_call_is_closed() {
        let start = Instant::now();
        let second = |n: usize| start + Duration::from_secs(n as u64);
        let new = |n| (n, Usage::new(ConnectionCounters::default(), true, second(n)));
        let mut sessions: Vec<_> = (0..MAX_DATAGRAM_SESSIONS).map(new).collect();
        let now = second(100);
        assert!(surplus(sessions.iter().copied(), now).is_empty());
        sessions.push(new(60));
        assert_eq!(surplus(sessions.iter().copied(), now), [0]);
        sessions[0].1.sample(ConnectionCounters::default(), second(69));
        sessions[0].1.sample(
            ConnectionCounters { datagrams: 1, ..ConnectionCounters::default() },
            second(70),
        );
        assert_eq!(surplus(sessions.iter().copied(), now), [1]);
        sessions.push(new(61));
        sessions[1]
            .1
            .sample(ConnectionCounters { streams: 1, ..ConnectionCounters::default() }, second(70));
        assert_eq!(
            surplus(sessions.iter().copied(), now),
            [2, 3],
            "session 1 had a call, and counts"
        );
    }

    /// The bug: after a check, the session that was used last could be closed as the oldest one.
    #[test]
    fn a_check_keeps_the_order_of_use() {
        let start = Instant::now();
        let at = |n: usize| start + Duration::from_millis(n as u64);
        let new = |n| (n, Usage::new(ConnectionCounters::default(), true, at(n)));
        let mut sessions: Vec<_> = (0..MAX_DATAGRAM_SESSIONS).map(new).collect();
        sessions[0].1.on_send(at(100));
        let used = ConnectionCounters { datagrams: 1, ..ConnectionCounters::default() };
        for (_, usage) in &mut sessions {
            usage.sample(used, at(101));
        }
        sessions.push(new(102));
        assert_eq!(surplus(sessions.into_iter(), at(102)), [1]);
    }

    #[test]
    fn a_worker_that_has_fetched_a_release_keeps_at_most_64_sessions() {
        let now = Instant::now();
        let sessions = |count, streams, is_between_workers| {
            let counters = ConnectionCounters { streams, ..ConnectionCounters::default() };
            vec![((), Usage::new(counters, is_between_workers, now)); count]
        };
        let all = [sessions(48, 0, true), sessions(16, 1, true), sessions(7, 1, false)].concat();
        assert_eq!(all.len() - surplus(all.iter().copied(), now).len(), 55);
    }

    #[test]
    fn a_new_session_with_a_control_plane_node_waits_for_its_first_call() {
        let now = Instant::now();
        let new = |n| (n, Usage::new(ConnectionCounters::default(), false, now));
        let sessions = || (0..=MAX_DATAGRAM_SESSIONS).map(new);
        assert!(surplus(sessions(), now).is_empty());
        assert_eq!(surplus(sessions(), now + FIRST_CALL_TIME).len(), 1);
    }
}
