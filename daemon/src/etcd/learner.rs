//! The turn of etcd's learner: it ends when the learner's etcd does not answer for too long.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use muster_state::etcd::EtcdPlan;
use muster_types::NodeId;
use muster_types::backoff::Backoff;
use muster_types::etcd::{EtcdGeneration, EtcdMemberId};

/// Time without an answer after which another waiting node may take the learner's place. etcd
/// starts within seconds, also on a slow disk.
const TURN: Duration = Duration::from_mins(1);

/// A learner answers only once it has copied the database. So each turn of a node is twice as long as its last one, up
/// to this time: 8 GiB, etcd's largest recommended size, at 5 MB/s.
const MAX_TURN: Duration = Duration::from_mins(32);

/// Silence of the current learner, as this leader has observed it.
#[derive(Debug, Default)]
pub(super) struct LearnerWatch {
    silent: Option<(NodeId, EtcdGeneration, Instant)>,
    /// The generations in which a node's turn has ended, since its etcd last answered.
    expired: BTreeSet<(NodeId, EtcdGeneration)>,
}

impl LearnerWatch {
    /// Returns whether the learner's turn is over.
    pub(super) fn is_stalled(
        &mut self,
        plan: &EtcdPlan,
        healthy: &BTreeSet<EtcdMemberId>,
        now: Instant,
    ) -> bool {
        self.expired.retain(|(node, _)| {
            plan.node(node)
                .is_some_and(|node| node.phase.member_id().is_none_or(|id| !healthy.contains(&id)))
        });
        let learner = plan.learner().and_then(|node| Some((*node, plan.node(node)?)));
        let silent = learner.filter(|(_, node_plan)| {
            node_plan.phase.member_id().is_none_or(|id| !healthy.contains(&id))
        });
        let Some((node, generation)) = silent.map(|(node, plan)| (node, plan.generation)) else {
            self.silent = None;
            return false;
        };
        let known = self.silent.filter(|known| (known.0, known.1) == (node, generation));
        let (_, _, since) = *self.silent.insert(known.unwrap_or((node, generation, now)));
        self.has_expired((node, generation), now.duration_since(since))
    }

    /// Lets the present turn begin again, after a time in which nothing was observed.
    pub(super) fn restart_turn(&mut self) {
        self.silent = None;
    }

    fn has_expired(&mut self, turn: (NodeId, EtcdGeneration), silence: Duration) -> bool {
        let earlier = self.expired.range((turn.0, EtcdGeneration::FIRST)..turn).count();
        let limit = Backoff::new(TURN, MAX_TURN).delay(u32::try_from(earlier).unwrap_or(u32::MAX));
        if silence >= limit && limit < MAX_TURN {
            self.expired.insert(turn);
        }
        silence >= limit
    }
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::{TestReplica, admit, etcd_id, id};
    use muster_state::{Command, EtcdChange};
    use muster_types::Role;

    use super::*;

    /// The bug: two nodes that needed more than a minute for a large database displaced each other indefinitely.
    #[test]
    fn the_turns_of_a_node_grow_until_one_is_long_enough() {
        let (mut watch, mut generation) = (LearnerWatch::default(), EtcdGeneration::FIRST);
        for minutes in [1, 2, 4, 8, 16, 32, 32] {
            let turn = Duration::from_mins(minutes);
            for node in [id(2), id(3)] {
                let expired = [turn * 3 / 4, turn, turn]
                    .map(|silence| watch.has_expired((node, generation), silence));
                assert_eq!(expired, [false, true, true], "{minutes} minutes");
            }
            generation = generation.next().unwrap();
        }
    }

    #[test]
    fn a_learner_may_be_silent_for_one_turn_and_an_answer_begins_another() {
        let mut replica = TestReplica::founded(1);
        replica.done(Command::Admit(admit(2, Role::ControlPlane)));
        let mut watch = LearnerWatch::default();
        let start = Instant::now();
        assert!(
            !watch.is_stalled(replica.state.etcd(), &BTreeSet::new(), start + TURN),
            "there is none"
        );
        replica.done(Command::Etcd(EtcdChange::Added {
            node: id(2),
            generation: EtcdGeneration::FIRST,
            member_id: etcd_id(2),
        }));
        let mut is_stalled = |answers: bool, turns| {
            let healthy: BTreeSet<_> = answers.then_some(etcd_id(2)).into_iter().collect();
            watch.is_stalled(replica.state.etcd(), &healthy, start + TURN * turns)
        };
        assert!(!is_stalled(false, 0));
        assert!(!is_stalled(true, 1), "it answers in time");
        assert!(!is_stalled(false, 2));
        assert!(is_stalled(false, 3));
    }
}
