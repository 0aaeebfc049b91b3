//! Decisions on a missing machine. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::NodeId;

/// Most nodes that are probed at a time, however large the cluster is.
const MAX_MISSING: usize = 64;

/// Returns true if so many of the ready Nodes have vanished that the network or the control plane is the likelier cause.
fn is_mass_failure(missing: usize, ready: usize) -> bool {
    missing > (ready / 3).clamp(1, MAX_MISSING)
}

/// Returns the members of a mass failure; none if there is none. `missing` says for each whether its Node is ready, and
/// `ready` counts all such Nodes. A member of the failure `before` stays in it when Kubernetes notices its loss.
pub(super) fn mass_failure(
    before: &BTreeSet<NodeId>,
    missing: &BTreeMap<NodeId, bool>,
    ready: usize,
) -> BTreeSet<NodeId> {
    let vanished = missing.iter().filter(|(node, is_ready)| **is_ready || before.contains(node));
    let noticed = vanished.clone().filter(|(_, is_ready)| !**is_ready).count();
    let vanished: BTreeSet<_> = vanished.map(|(node, _)| *node).collect();
    if is_mass_failure(vanished.len(), ready + noticed) { vanished } else { BTreeSet::new() }
}

/// The probes of one machine by the voters. One that does not reply abstains.
#[derive(Debug)]
pub(super) struct Tally {
    leader: NodeId,
    voters: BTreeSet<NodeId>,
    silent: BTreeSet<NodeId>,
}

impl Tally {
    pub(super) fn new(leader: NodeId, voters: BTreeSet<NodeId>) -> Self {
        Self { leader, voters, silent: BTreeSet::new() }
    }

    /// Returns true once the machine counts as gone, and false after one answer of it.
    ///
    /// The majority must include the leader: only that is known to have reached the machine before.
    pub(super) fn add(&mut self, voter: NodeId, is_silent: bool) -> Option<bool> {
        if !is_silent {
            return Some(false);
        }
        self.silent.insert(voter);
        let is_majority = self.silent.intersection(&self.voters).count() > self.voters.len() / 2;
        (is_majority && self.silent.contains(&self.leader)).then_some(true)
    }
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::id;

    use super::*;

    #[test]
    fn a_machine_is_gone_if_a_majority_with_the_leader_hears_nothing_and_no_voter_hears_it() {
        for (voters, votes, expected) in [
            (1, &[(1, true)][..], Some(true)),
            (2, &[(1, true)], None),
            (3, &[(1, true)], None),
            (3, &[(1, true), (1, true), (9, true)], None),
            (3, &[(2, true), (3, true)], None),
            (3, &[(2, true), (1, true)], Some(true)),
            (3, &[(3, false), (2, true), (1, true)], Some(false)),
            (5, &[(1, true), (2, true)], None),
        ] {
            let mut tally = Tally::new(id(1), (1..=voters).map(id).collect());
            let verdict = votes.iter().find_map(|(voter, vote)| tally.add(id(*voter), *vote));
            assert_eq!(verdict, expected, "{voters}: {votes:?}");
        }
    }

    #[test]
    fn a_mass_failure_lasts_until_its_machines_return_and_a_machine_that_has_long_been_off_is_in_none()
     {
        let mut members = BTreeSet::new();
        for (missing, ready, expected) in [
            (&[(1, false), (2, true)][..], 4, 0),
            (&[(1, false), (2, true), (3, true)], 4, 2),
            (&[(1, false), (2, false), (3, false)], 2, 2),
            (&[(1, false), (2, false)], 3, 0),
        ] {
            let missing =
                missing.iter().map(|(number, is_ready)| (id(*number), *is_ready)).collect();
            members = mass_failure(&members, &missing, ready);
            assert_eq!(members.len(), expected, "{missing:?}");
        }
    }

    #[test]
    fn one_node_or_a_third_of_them_may_vanish_at_once() {
        for (ready, most) in [(2, 1), (5, 1), (6, 2), (100, 33), (10_000, 64)] {
            assert!(!is_mass_failure(most, ready) && is_mass_failure(most + 1, ready), "{ready}");
        }
    }
}
