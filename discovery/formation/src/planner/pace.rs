//! The pace at which a worker dials addresses that it knows nothing about.
//!
//! With mDNS most of them are other workers, and each greeting costs both sides a handshake. A worker
//! needs only one peer that names the control plane. It dials every address in the end, and founds
//! nothing. The search of a control-plane candidate has no such limit.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use muster_types::Role;

use super::FormationPlanner;
use crate::candidate::CandidateCommitment;

/// Number of addresses that a worker dials without a pause: a list of the control plane fits.
const BURST: usize = 8;

/// Pause between further addresses. The 64 of one source take less than 3 s.
const SEARCH_PAUSE: Duration = Duration::from_millis(50);

/// The same pause once a control-plane member is known. These greetings only serve other candidates.
const JOIN_PAUSE: Duration = Duration::from_millis(500);

/// A worker's first dials so far.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    dialled: usize,
    last: Instant,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Self { dialled: 0, last: now }
    }
}

impl FormationPlanner {
    /// Returns the earliest time of the next first dial. `None` if there is no limit now.
    pub(super) fn next_first_dial(&self) -> Option<Instant> {
        if self.own.candidate.role != Role::Worker || self.pace.dialled < BURST {
            return None;
        }
        let knows_member = self.peers.values().any(|peer| {
            peer.candidate.role == Role::ControlPlane
                && matches!(peer.candidate.state, CandidateCommitment::Member(_))
        });
        Some(self.pace.last + if knows_member { JOIN_PAUSE } else { SEARCH_PAUSE })
    }

    /// Takes the turns that are due, and returns the untried addresses that must wait. The oldest goes
    /// first, so made-up addresses cannot keep it waiting. Otherwise each node has its own order.
    pub(super) fn defer_first_dials(&mut self, now: Instant) -> BTreeSet<SocketAddr> {
        let (order, me) =
            (BuildHasherDefault::<DefaultHasher>::default(), self.own.candidate.public_key);
        let untried = self.addresses.iter().filter(|(_, entry)| entry.is_untried());
        let mut queue: Vec<_> = untried
            .map(|(address, entry)| (entry.next, order.hash_one((me, *address)), *address))
            .collect();
        queue.sort_unstable();
        let mut deferred = BTreeSet::new();
        for (_, _, address) in queue {
            if deferred.is_empty() && self.next_first_dial().is_none_or(|at| at <= now) {
                self.pace = Pace { dialled: self.pace.dialled.saturating_add(1), last: now };
            } else {
                deferred.insert(address);
            }
        }
        deferred
    }
}

#[cfg(test)]
mod tests {
    use muster_types::ClusterId;

    use super::*;
    use crate::candidate::FormationCandidate;
    use crate::planner::LocalCandidate;
    use crate::planner::tests::{address, candidates};

    /// Machine `me` of three, with 64 hints.
    fn planner(me: usize, role: Role, now: Instant) -> FormationPlanner {
        let candidate = FormationCandidate { role, ..candidates(3).remove(me) };
        let own = LocalCandidate {
            candidate,
            expect: 3,
            founders: Vec::new(),
            window: None,
            join_only: None,
        };
        let mut planner = FormationPlanner::new(own, now);
        planner.on_hints(&(100..164).map(address).collect(), now);
        planner
    }

    /// The bug: each of 200 workers that found each other by mDNS began 64 handshakes before it joined.
    #[test]
    fn a_worker_dials_few_unknown_addresses_at_once_and_all_in_the_end() {
        let start = Instant::now();
        assert_eq!(planner(0, Role::ControlPlane, start).take_due(start).len(), 64);
        let mut worker = planner(0, Role::Worker, start);
        let first = worker.take_due(start);
        assert_eq!(first.len(), BURST);
        assert_ne!(planner(1, Role::Worker, start).take_due(start), first);
        let (mut dialled, mut last) = (first.into_iter().collect::<BTreeSet<_>>(), start);
        while let Some(now) = worker.next_due() {
            assert_eq!(now, last + SEARCH_PAUSE);
            let due = worker.take_due(now);
            assert_eq!(due.len(), 1);
            dialled.extend(due);
            last = now;
        }
        assert_eq!(dialled.len(), 64);
    }

    #[test]
    fn a_worker_dials_a_named_member_at_once_and_then_the_others_more_slowly() {
        let now = Instant::now();
        let mut worker = planner(0, Role::Worker, now);
        worker.take_due(now);
        worker.on_peer_hints(&[address(2)], now);
        assert_eq!(worker.take_due(now), [address(2)]);
        let state = CandidateCommitment::Member(ClusterId::from_bytes([7; 32]));
        worker.on_peer(
            FormationCandidate { state, ..candidates(3).remove(2) },
            Some(address(2)),
            now,
        );
        worker.set_join_pending(true);
        assert_eq!(worker.next_due(), Some(now + JOIN_PAUSE));
        assert_eq!(worker.take_due(now + JOIN_PAUSE).len(), 1);
    }
}
