use muster_types::LogIndex;

use super::*;
use crate::{ClusterState, StateCheckpoint, StateConfirmation};

/// The replicas of the founders, which apply the same commands.
struct Replicas(Vec<TestReplica>);

impl Replicas {
    fn new(founders: u8) -> Self {
        let mut replicas = Self((0..founders).map(|_| TestReplica::founded(founders)).collect());
        for number in 1..=founders {
            replicas.run(&Command::Report(report(number)));
        }
        replicas
    }

    fn run(&mut self, command: &Command) {
        for replica in &mut self.0 {
            replica.run(command.clone());
        }
    }

    /// Every replica computes a digest, and each node reports that of its own.
    fn compare(&mut self) -> &ClusterState {
        self.run(&Command::Checkpoint);
        for (at, number) in (1..=u8::try_from(self.0.len()).unwrap()).enumerate() {
            let mut report = report(number);
            report.checkpoint = self.0[at].state.checkpoint();
            assert!(self.0[0].state.would_change(&report));
            self.run(&Command::Report(report.clone()));
            assert!(!self.0[0].state.would_change(&report));
        }
        &self.0[0].state
    }
}

/// Changes one replica only, as a defect would.
fn diverge(replica: &mut TestReplica) {
    replica.state.operators.clear();
}

#[test]
fn a_replica_that_a_majority_contradicts_has_diverged_until_it_agrees_again() {
    let mut replicas = Replicas::new(3);
    assert!(replicas.0[0].state.needs_checkpoint());
    let start = LogIndex(0);
    assert_eq!(replicas.0[0].state.agreed_after(start), None);
    let state = replicas.compare();
    assert_eq!(state.diverged().count(), 0);
    let last = state.checkpoint().unwrap().index;
    assert_eq!((state.agreed_after(start), state.agreed_after(last)), (Some(last), None));
    assert!(!state.needs_checkpoint(), "nothing has changed");

    diverge(&mut replicas.0[2]);
    let index = replicas.0[0].index;
    let state = replicas.compare();
    assert_eq!(state.agreed_after(last), None);
    let diverged: Vec<_> = state.diverged().map(|(node, at)| (*node, at)).collect();
    assert!(matches!(diverged[..], [(node, at)] if node == id(3) && at > index), "{diverged:?}");
    assert!(replicas.0[0].state.needs_checkpoint(), "it may have been repaired");

    replicas.0[2].state = replicas.0[0].state.clone();
    replicas.0[2].index = replicas.0[0].index;
    assert_eq!(replicas.compare().diverged().count(), 0);
}

#[test]
fn only_the_replica_that_is_still_wrong_must_be_given_up() {
    let mut replicas = Replicas::new(3);
    diverge(&mut replicas.0[2]);
    replicas.compare();
    let [sound, _, wrong] = &replicas.0[..] else { unreachable!() };
    assert!(wrong.state.own_divergence(&id(3)).is_some());
    assert_eq!(sound.state.own_divergence(&id(1)), None);
    assert_eq!(sound.state.own_divergence(&id(3)), None, "it has taken the state of another");
}

#[test]
fn a_snapshot_needs_a_later_checkpoint_that_another_member_confirms() {
    let mut replicas = Replicas::new(3);
    let confirmation = |state: &ClusterState, index| {
        state.confirmation(index, &state.snapshot_witnesses(&id(1), &id(3)))
    };
    let state = replicas.compare();
    let index = state.checkpoint().unwrap().index;
    assert_eq!(confirmation(state, index), StateConfirmation::Confirmed);
    assert_eq!(confirmation(state, LogIndex(index.0 + 1)), StateConfirmation::Open);
    diverge(&mut replicas.0[0]);
    assert_eq!(confirmation(replicas.compare(), index), StateConfirmation::Contradicted);
}

/// Neither of two can tell which one is right, so none stops.
#[test]
fn replicas_without_a_majority_disagree_and_none_has_diverged() {
    let mut replicas = Replicas::new(2);
    assert!(replicas.compare().disagreeing().is_empty());
    diverge(&mut replicas.0[1]);
    let state = replicas.compare();
    assert_eq!(state.diverged().count(), 0);
    assert_eq!(state.disagreeing(), [id(1), id(2)].into());
}

#[test]
fn a_removed_node_leaves_the_comparison() {
    let mut replicas = Replicas::new(3);
    diverge(&mut replicas.0[2]);
    assert_eq!(replicas.compare().diverged().count(), 1);
    replicas.run(&remove(3));
    assert_eq!(replicas.0[0].state.diverged().count(), 0);
}

/// Two versions may phrase a refusal differently, and only the audit log keeps it.
#[test]
fn sentences_and_the_time_are_not_compared() {
    let mut one = TestReplica::founded(3);
    let mut other = one.clone();
    one.refused(remove(9));
    other.index.0 += 7;
    other.advance(1_000_000);
    other.done(Command::Barrier);
    assert_ne!(one.state.audit().len(), other.state.audit().len());
    assert_eq!(one.state.digest(), other.state.digest());
    diverge(&mut other);
    assert_ne!(one.state.digest(), other.state.digest());
}

/// A node that applies old entries after a restart reports an old checkpoint.
#[test]
fn an_older_checkpoint_changes_nothing() {
    let mut replica = TestReplica::founded(3);
    let at = |index, digest| {
        let mut report = report(1);
        report.checkpoint = Some(StateCheckpoint { index: LogIndex(index), digest });
        Command::Report(report)
    };
    assert_eq!(replica.run(at(5, 1)), CommandOutcome::Done);
    assert_eq!(replica.run(at(4, 1)), CommandOutcome::Unchanged);
    assert_eq!(replica.run(at(5, 2)), CommandOutcome::Done, "computed again by another version");
}
