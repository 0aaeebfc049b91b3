//! The turn of etcd's learner: it ends when the learner's etcd does not answer for too long.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use muster_state::etcd::EtcdPlan;
use muster_types::NodeId;
use muster_types::etcd::{EtcdGeneration, EtcdMemberId};

/// Time without an answer after which another waiting node may take the learner's place. etcd
/// starts within seconds, also on a slow disk.
const TURN: Duration = Duration::from_mins(1);

/// Silence of the current learner, as this leader has observed it.
#[derive(Debug, Default)]
pub(super) struct LearnerWatch {
    silent: Option<(NodeId, EtcdGeneration, Instant)>,
}

impl LearnerWatch {
    /// Returns whether the learner's turn is over.
    pub(super) fn is_stalled(
        &mut self,
        plan: &EtcdPlan,
        healthy: &BTreeSet<EtcdMemberId>,
        now: Instant,
    ) -> bool {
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
        now.duration_since(since) >= TURN
    }
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::{TestReplica, admit, etcd_id, id};
    use muster_state::{Command, EtcdChange};
    use muster_types::Role;

    use super::*;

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
