//! The addresses that a round of the membership check asks.
//!
//! Only control-plane members can answer, but one may now have a worker's old address. While the control
//! plane is only busy, workers must not all dial each other. So a worker asks a sample of those addresses,
//! which doubles with each round until one has an answer.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use muster_transport::endpoint::ClusterTrust;
use muster_types::Role;
use rand::seq::{IteratorRandom as _, SliceRandom as _};

/// Addresses of workers that a worker asks in its first round: so many that a source names, and so many
/// others. The seventh round asks all of 200.
const FIRST_SAMPLE: usize = 4;

/// State of consecutive rounds without an answer. An answer, or contact with the cluster, replaces it.
#[derive(Debug)]
pub(super) struct AddressSampler {
    size: usize,
    /// The hints at the last round, or before the first. All others are fresh.
    old_hints: Arc<BTreeSet<SocketAddr>>,
}

impl AddressSampler {
    pub(super) fn new(old_hints: Arc<BTreeSet<SocketAddr>>) -> Self {
        Self { size: FIRST_SAMPLE, old_hints }
    }

    /// Returns the addresses of the next round, in order. Those of workers come last, fresh hints first
    /// among them. A control-plane node alternates between known and unknown addresses: all may have moved.
    pub(super) fn next_round(
        &mut self,
        trust: &ClusterTrust,
        hints: Arc<BTreeSet<SocketAddr>>,
        role: Role,
    ) -> Vec<SocketAddr> {
        let workers = trust.directory.values().filter(|peer| peer.role == Role::Worker);
        let workers: BTreeSet<_> = workers.flat_map(|peer| &peer.addresses).copied().collect();
        // The first answer counts. A node with a wrong clock must not give it every time.
        let mut control_plane: Vec<_> = trust.control_plane().collect();
        control_plane.shuffle(&mut rand::rng());
        let control_plane = control_plane.into_iter().flat_map(|(_, peer)| &peer.addresses);
        let known: Vec<_> = control_plane.copied().collect();
        let mut unknown = hints.difference(&workers).filter(|hint| !known.contains(hint)).copied();
        let mut addresses = Vec::new();
        for address in &known {
            addresses.push(*address);
            if role == Role::ControlPlane {
                addresses.extend(unknown.next());
            }
        }
        addresses.extend(unknown);
        let most = if role == Role::Worker { self.size.min(workers.len()) } else { workers.len() };
        let (old, fresh): (Vec<SocketAddr>, Vec<SocketAddr>) =
            workers.intersection(&hints).copied().partition(|hint| self.old_hints.contains(hint));
        let fresh = fresh.into_iter().sample(&mut rand::rng(), most);
        let old = old.into_iter().sample(&mut rand::rng(), most - fresh.len());
        let others = workers.difference(&hints).copied().sample(&mut rand::rng(), most);
        addresses.extend(fresh.into_iter().chain(old).chain(others));
        let mut asked = BTreeSet::new();
        addresses.retain(|address| asked.insert(*address));
        self.size = self.size.saturating_mul(2);
        self.old_hints = hints;
        addresses
    }
}

/// The rest of a round. Each silent address takes seconds, so a hint that appears meanwhile comes first.
#[derive(Debug)]
pub(super) struct AddressQueue {
    left: VecDeque<SocketAddr>,
    seen_hints: BTreeSet<SocketAddr>,
    was_hint: bool,
}

impl AddressQueue {
    pub(super) fn new(round: Vec<SocketAddr>, hints: &BTreeSet<SocketAddr>) -> Self {
        Self { left: round.into(), seen_hints: hints.clone(), was_hint: false }
    }

    pub(super) fn pop(&mut self, hints: &BTreeSet<SocketAddr>) -> Option<SocketAddr> {
        let fresh = hints.difference(&self.seen_hints).next().copied();
        // Every second turn is the round's own, so that made-up hints cannot prevent its end.
        self.was_hint = !self.was_hint && fresh.is_some();
        if !self.was_hint {
            return self.left.pop_front();
        }
        self.seen_hints.extend(fresh);
        fresh
    }
}

#[cfg(test)]
mod tests {
    use muster_transport::endpoint::DirectoryEntry;
    use muster_types::{NodeId, PublicKey};

    use super::*;

    fn address(number: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, number], 50_000))
    }

    fn hints(numbers: impl IntoIterator<Item = u8>) -> Arc<BTreeSet<SocketAddr>> {
        Arc::new(numbers.into_iter().map(address).collect())
    }

    /// Members 1 to 200. Number 100 is the control plane.
    fn cluster() -> ClusterTrust {
        let entry = |number: u8| {
            let peer = DirectoryEntry {
                public_key: PublicKey::from_bytes([number; 32]),
                name: "a".parse().unwrap(),
                role: if number == 100 { Role::ControlPlane } else { Role::Worker },
                addresses: vec![address(number)],
            };
            (NodeId::from_bytes([number; 32]), Arc::new(peer))
        };
        ClusterTrust { credentials: None, directory: (1..=200).map(entry).collect() }
    }

    /// The bug: each worker that got no answer from the control plane dialled every other worker.
    #[test]
    fn a_worker_asks_the_control_plane_then_unknown_addresses_then_few_workers() {
        let first_round = |role| {
            AddressSampler::new(Arc::default()).next_round(&cluster(), hints([7, 100, 250]), role)
        };
        let asked = first_round(Role::Worker);
        assert_eq!(asked[..3], [100, 250, 7].map(address));
        assert_eq!(asked.len(), 3 + FIRST_SAMPLE);
        assert_eq!(first_round(Role::ControlPlane).len(), 201);
    }

    /// The bug: with four random addresses a round, a worker needed minutes to an hour to find a control
    /// plane at a worker's old address.
    #[test]
    fn a_worker_without_an_answer_asks_all_addresses_from_the_seventh_round_on() {
        let (trust, mut sampler) = (cluster(), AddressSampler::new(Arc::default()));
        let workers_asked: Vec<_> = (0..70)
            .map(|_| sampler.next_round(&trust, Arc::default(), Role::Worker).len() - 1)
            .collect();
        assert_eq!(workers_asked[..6], [4, 8, 16, 32, 64, 128]);
        assert!(workers_asked[6..].iter().all(|count| *count == 199));
    }

    #[test]
    fn a_fresh_hint_is_asked_before_the_other_addresses_of_workers() {
        let (trust, mut sampler) = (cluster(), AddressSampler::new(hints(1..=190)));
        for fresh in [191, 192] {
            let asked = sampler.next_round(&trust, hints(1..=fresh), Role::Worker);
            assert_eq!(asked[..2], [100, fresh].map(address));
        }
    }

    /// Members 1 to 3, all of the control plane.
    fn control_plane() -> ClusterTrust {
        let promote = |(id, peer): (&NodeId, &Arc<DirectoryEntry>)| {
            (
                *id,
                Arc::new(DirectoryEntry {
                    role: Role::ControlPlane,
                    ..DirectoryEntry::clone(peer)
                }),
            )
        };
        ClusterTrust {
            credentials: None,
            directory: cluster().directory.iter().take(3).map(promote).collect(),
        }
    }

    /// The bug: after a move of all members, each waited 3 s for every former address before it tried a new one.
    #[test]
    fn a_control_plane_node_alternates_between_known_and_unknown_addresses() {
        let are_known = |role| {
            let mut sampler = AddressSampler::new(Arc::default());
            let round = sampler.next_round(&control_plane(), hints([1, 11, 12]), role);
            round.iter().map(|asked| *asked <= address(3)).collect::<Vec<_>>()
        };
        assert_eq!(are_known(Role::ControlPlane), [true, false, true, false, true]);
        assert_eq!(are_known(Role::Worker), [true, true, true, false, false]);
    }

    /// The bug: one control-plane node with a wrong clock gave all workers useless certificates, until theirs expired.
    #[test]
    fn each_control_plane_node_is_sometimes_asked_first() {
        let trust = control_plane();
        let first =
            |_| AddressSampler::new(Arc::default()).next_round(&trust, hints([]), Role::Worker)[0];
        assert_eq!((0..200).map(first).collect::<BTreeSet<_>>().len(), 3);
    }

    /// The bug: after a move of all machines, a control-plane node first dialled every worker's former address.
    #[test]
    fn new_hints_alternate_with_the_rest_of_a_round() {
        let mut queue = AddressQueue::new([1, 2, 3].map(address).into(), &hints([3]));
        assert_eq!(queue.pop(&hints([3])), Some(address(1)));
        let rest: Vec<_> = std::iter::from_fn(|| queue.pop(&hints(3..100))).collect();
        assert_eq!(rest, [4, 2, 5, 3, 6].map(address));
    }
}
