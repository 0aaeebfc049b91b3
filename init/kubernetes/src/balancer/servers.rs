//! Decisions of the balancer: the server for a new connection, the connections to close, the next probe. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

/// Time for which a server keeps its connections after it was last ready. One that stops as planned has ended
/// them itself by then.
const GRACE: Duration = Duration::from_secs(6);

/// Members up to which each probes every server once a second: the most steady probes per second of one server.
const SMALL_CLUSTER: usize = 200;

/// Time that each further member adds to the interval, which keeps that rate.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(5);

/// Health of an API server, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ServerHealth {
    Ready,
    /// It passed its last probe, over a second ago. It counts as ready, but a new connection waits for another probe.
    Stale,
    /// It has failed a probe recently, cannot be probed yet, or gossip has just lost its node. It gets new
    /// connections only if no server is ready.
    Suspect,
    Down,
}

impl ServerHealth {
    pub(super) fn is_ready(self) -> bool {
        self <= Self::Stale
    }

    /// Returns the health after a failed probe.
    pub(super) fn after_failure(last_ready: Option<Instant>, now: Instant) -> Self {
        if last_ready.is_some_and(|at| now - at < GRACE) { Self::Suspect } else { Self::Down }
    }
}

/// The API servers of the cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct Servers(pub(super) BTreeMap<SocketAddr, ServerHealth>);

impl Servers {
    pub(super) fn has_ready(&self) -> bool {
        self.0.values().any(|health| health.is_ready())
    }

    /// Lowers the health of a server to at most this. Returns true if it has changed.
    pub(super) fn demote(&mut self, server: &SocketAddr, to: ServerHealth) -> bool {
        let Some(known) = self.0.get_mut(server).filter(|known| **known < to) else { return false };
        *known = to;
        true
    }

    /// Returns the mean time by which the next probe of a server is put off in a cluster of this size.
    pub(super) fn pause(&self, server: &SocketAddr, own: IpAddr, members: usize) -> Duration {
        let is_suspect = self.0.get(server) == Some(&ServerHealth::Suspect);
        if is_suspect || server.ip() == own || !self.has_ready() {
            return Duration::ZERO;
        }
        PAUSE_PER_MEMBER * u32::try_from(members.saturating_sub(SMALL_CLUSTER)).unwrap_or(u32::MAX)
    }

    /// Returns the servers to try for a connection, in order. `turn` spreads the connections. This node's own
    /// server is preferred: during an upgrade it is never older than this node's controllers.
    pub(super) fn candidates(&self, own: IpAddr, turn: usize) -> Vec<SocketAddr> {
        let mut all: Vec<_> =
            self.0.iter().filter(|(_, health)| **health != ServerHealth::Down).collect();
        let first = turn.checked_rem(all.len()).unwrap_or_default();
        all.rotate_left(first);
        all.sort_by_key(|(server, health)| (**health, server.ip() != own));
        all.into_iter().map(|(server, _)| *server).collect()
    }

    /// Returns true if the connections to a server must be closed: it was removed, or another one is better.
    pub(super) fn must_close(&self, server: &SocketAddr) -> bool {
        self.0.get(server).is_none_or(|health| *health == ServerHealth::Down && self.has_ready())
    }
}

/// Inputs that move the next probes.
#[derive(Debug, Default)]
pub(super) struct ProbeSchedule {
    pub(super) members: usize,
    /// Servers whose node is down in gossip.
    down: BTreeSet<SocketAddr>,
    /// Servers to probe at once.
    pub(super) requested: BTreeSet<SocketAddr>,
}

impl ProbeSchedule {
    /// Requests a probe of each server whose node went or came. Returns those that went. Only a change counts, so
    /// that a later probe overrules gossip.
    pub(super) fn on_gossip(
        &mut self,
        members: usize,
        down: BTreeSet<SocketAddr>,
    ) -> Vec<SocketAddr> {
        let lost = down.difference(&self.down).copied().collect();
        self.requested.extend(down.symmetric_difference(&self.down).copied());
        self.members = members;
        self.down = down;
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::ServerHealth::{Down, Ready, Stale, Suspect};
    use super::*;

    fn at(number: u8) -> SocketAddr {
        ([10, 0, 0, number], 6443).into()
    }

    fn servers(health: &[ServerHealth]) -> Servers {
        Servers((1..=9).map(at).zip(health.iter().copied()).collect())
    }

    #[test]
    fn ready_servers_come_first_and_take_turns_unless_one_is_the_nodes_own() {
        let all = servers(&[Ready, Ready, Suspect, Down]);
        assert_eq!(all.candidates(at(3).ip(), 0), [1, 2, 3].map(at));
        assert_eq!(all.candidates(at(3).ip(), 1), [2, 1, 3].map(at));
        assert_eq!(all.candidates(at(2).ip(), 0), [2, 1, 3].map(at));
        assert_eq!(servers(&[Down]).candidates(at(1).ip(), 7), []);
    }

    #[test]
    fn a_stale_server_counts_as_ready_and_no_demotion_improves_a_server() {
        let mut all = servers(&[Suspect, Ready, Down]);
        assert_eq!([1, 2, 3].map(|n| all.demote(&at(n), Stale)), [false, true, false]);
        assert_eq!(all.candidates(at(1).ip(), 0), [2, 1].map(at));
        assert!(all.must_close(&at(3)));
    }

    #[test]
    fn steady_probes_of_a_server_are_at_most_200_a_second_while_one_is_ready() {
        let (all, own) = (servers(&[Ready, Ready, Suspect, Down]), at(1).ip());
        let pauses = |members| [1, 2, 3, 4].map(|n| all.pause(&at(n), own, members).as_millis());
        assert_eq!(pauses(200), [0; 4]);
        assert_eq!(pauses(10_000), [0, 49_000, 0, 49_000]);
        assert_eq!(servers(&[Down, Down]).pause(&at(2), own, 10_000), Duration::ZERO);
    }

    #[test]
    fn only_a_change_in_gossip_requests_a_probe() {
        let mut schedule = ProbeSchedule::default();
        assert_eq!(schedule.on_gossip(3, [at(1), at(2)].into()), [1, 2].map(at));
        schedule.requested.clear();
        assert_eq!(schedule.on_gossip(3, [at(2), at(3)].into()), [at(3)]);
        assert_eq!(schedule.requested, BTreeSet::from([at(1), at(3)]));
    }

    #[test]
    fn connections_are_closed_only_if_that_helps() {
        let all = servers(&[Ready, Suspect, Down]);
        assert_eq!([1, 2, 3, 4].map(|n| all.must_close(&at(n))), [false, false, true, true]);
        // Without etcd no server is ready, and all still serve their watches.
        assert!(!servers(&[Down, Down]).must_close(&at(1)));
        let start = Instant::now();
        assert_eq!(ServerHealth::after_failure(Some(start), start + GRACE / 2), Suspect);
        assert_eq!(ServerHealth::after_failure(Some(start), start + GRACE), Down);
        assert_eq!(ServerHealth::after_failure(None, start), Down);
    }
}
