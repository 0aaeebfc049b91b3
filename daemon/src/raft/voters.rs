//! Reconciles Raft's voters with the registry, one change at a time. Decides only;
//! [`super::membership`] performs the changes.

use std::collections::BTreeSet;

use muster_state::QuorumEvidence;
use muster_types::NodeId;

/// Raft's current membership, as the leader sees it.
#[derive(Debug, Clone, Default)]
pub(crate) struct RaftMembership {
    /// The voters of the newest configuration.
    pub(crate) voters: BTreeSet<NodeId>,
    /// Members that only receive the log.
    pub(crate) learners: BTreeSet<NodeId>,
    /// Learners whose log has reached the leader's, except for the last few entries.
    pub(crate) caught_up: BTreeSet<NodeId>,
    /// True if a change is half done (joint consensus), as after a crash of the leader.
    pub(crate) joint: bool,
}

/// One membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    /// Finish the change that is half done.
    Finish(BTreeSet<NodeId>),
    AddLearner(NodeId),
    Promote(NodeId),
    RemoveVoter(NodeId),
    RemoveLearner(NodeId),
}

/// Returns the next change from `have` towards `want`; `None` once they agree, or while a learner
/// has yet to catch up. No change leaves voters of which no majority answers: they could neither
/// commit it nor elect a leader.
pub(crate) fn next_change(
    want: &BTreeSet<NodeId>,
    have: &RaftMembership,
    evidence: &QuorumEvidence,
) -> Option<MembershipChange> {
    if have.joint {
        return Some(MembershipChange::Finish(have.voters.clone()));
    }
    let can_lose = |gone: &&NodeId| {
        let left = have.voters.iter().filter(|voter| voter != gone);
        evidence.has_majority_of(&left.copied().collect())
    };
    if let Some(gone) = have.voters.difference(want).find(can_lose) {
        return Some(MembershipChange::RemoveVoter(*gone));
    }
    if let Some(gone) = have.learners.difference(want).next() {
        return Some(MembershipChange::RemoveLearner(*gone));
    }
    let can_vote = |new: &&NodeId| {
        let all = have.voters.iter().chain([*new]);
        have.caught_up.contains(new)
            && evidence.answers(new)
            && evidence.has_majority_of(&all.copied().collect())
    };
    if let Some(ready) = have.learners.iter().find(can_vote) {
        return Some(MembershipChange::Promote(*ready));
    }
    let known: BTreeSet<_> = have.voters.union(&have.learners).copied().collect();
    want.difference(&known).next().map(|new| MembershipChange::AddLearner(*new))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    fn ids(numbers: &[u8]) -> BTreeSet<NodeId> {
        numbers.iter().map(|n| id(*n)).collect()
    }

    /// Node 1 leads; it and these nodes answer.
    fn answering(numbers: &[u8]) -> QuorumEvidence {
        QuorumEvidence {
            leader: id(1),
            voters: BTreeSet::new(),
            acknowledged: ids(numbers),
            etcd_silent: BTreeSet::new(),
        }
    }

    #[test]
    fn a_half_done_change_is_finished_before_anything_else() {
        let have =
            RaftMembership { voters: ids(&[1, 2, 3]), joint: true, ..RaftMembership::default() };
        let next = next_change(&ids(&[1]), &have, &answering(&[2]));
        assert_eq!(next, Some(MembershipChange::Finish(ids(&[1, 2, 3]))));
    }

    #[test]
    fn a_learner_votes_only_once_it_has_caught_up() {
        let mut have = RaftMembership {
            voters: ids(&[1, 2, 3]),
            learners: ids(&[4]),
            ..RaftMembership::default()
        };
        let next = |have: &_, up: &_| next_change(&ids(&[1, 2, 3, 4]), have, &answering(up));
        assert_eq!(next(&have, &[2, 3, 4]), None);
        have.caught_up = ids(&[4]);
        assert_eq!(next(&have, &[2, 3]), None, "it does not answer");
        assert_eq!(next(&have, &[4]), None, "two of four");
        assert_eq!(next(&have, &[2, 4]), Some(MembershipChange::Promote(id(4))));
    }

    /// Its removal was committed by a leader that died before it took the vote.
    #[test]
    fn a_removed_node_keeps_its_vote_until_a_majority_of_the_others_answers() {
        let have = RaftMembership { voters: ids(&[1, 2, 3]), ..RaftMembership::default() };
        assert_eq!(next_change(&ids(&[1, 3]), &have, &answering(&[2])), None);
        let next = next_change(&ids(&[1, 3]), &have, &answering(&[3]));
        assert_eq!(next, Some(MembershipChange::RemoveVoter(id(2))));
    }

    /// Performs a change as Raft would.
    fn perform(have: &mut RaftMembership, change: &MembershipChange) {
        match *change {
            MembershipChange::Finish(_) => have.joint = false,
            MembershipChange::AddLearner(id) => {
                have.learners.insert(id);
                have.caught_up.insert(id);
            }
            MembershipChange::Promote(id) => {
                have.learners.remove(&id);
                have.voters.insert(id);
            }
            MembershipChange::RemoveVoter(id) => assert!(have.voters.remove(&id), "it votes"),
            MembershipChange::RemoveLearner(id) => assert!(have.learners.remove(&id), "it learns"),
        }
    }

    proptest! {
        #[test]
        fn any_membership_converges_and_then_rests(
            want in prop::collection::btree_set(1u8..9, 1..7),
            voters in prop::collection::btree_set(1u8..9, 1..7),
            learners in prop::collection::btree_set(1u8..9, 0..4),
            joint: bool,
        ) {
            let want: BTreeSet<_> = want.into_iter().map(id).collect();
            let voters: BTreeSet<_> = voters.into_iter().map(id).collect();
            let learners: BTreeSet<_> =
                learners.into_iter().map(id).filter(|l| !voters.contains(l)).collect();
            let mut have = RaftMembership { caught_up: learners.clone(), voters, learners, joint };
            let (mut steps, evidence) = (0, answering(&[2, 3, 4, 5, 6, 7, 8]));
            while let Some(change) = next_change(&want, &have, &evidence) {
                perform(&mut have, &change);
                prop_assert!(!have.voters.is_empty());
                steps += 1;
                prop_assert!(steps < 40);
            }
            prop_assert_eq!(&have.voters, &want);
            prop_assert!(have.learners.is_empty());
        }
    }
}
