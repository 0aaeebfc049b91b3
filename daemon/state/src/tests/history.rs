use muster_types::{FeatureLevel, Role};

use super::*;
use crate::command::MemberReport;
use crate::limits::MAX_AUDIT_OPERATORS;

fn at_level(level: FeatureLevel) -> TestReplica {
    let mut replica = TestReplica::founded(3);
    for number in 1..=3 {
        replica.run(Command::Report(MemberReport { feature_level: Some(level), ..report(number) }));
    }
    replica
}

fn audited() -> Command {
    create("aaaaaaaaaa", grant(&[Role::Worker]))
}

#[test]
fn a_state_lacks_an_audited_command_of_another_history_unless_it_may_have_evicted_it() {
    let [mut newer, mut restored] = [FeatureLevel(2); 2].map(at_level);
    newer.done(audited());
    let mark = newer.state.history_mark(&id(3));
    let missing = |replica: &TestReplica| replica.state.find_missing(&id(3), &mark);
    assert_eq!(missing(&restored), None, "it is only behind");
    restored.advance(5);
    restored.done(audited());
    assert_eq!(missing(&restored), newer.state.applied_index);
    assert_eq!(missing(&newer), None);
    for _ in 0..MAX_AUDIT_OPERATORS {
        newer.refused(create("bbbbbbbbbb", grant(&[])));
    }
    assert!(newer.state.audit().all(|entry| entry.index.0 != mark.audit_index));
    assert_eq!(missing(&newer), None);
}

#[test]
fn the_audit_log_is_no_evidence_while_a_node_may_evict_without_a_record() {
    let mut replica = at_level(FeatureLevel::FIRST);
    replica.done(audited());
    assert_eq!(replica.state.history_mark(&id(3)).audit_index, 0);
}

#[test]
fn a_state_lacks_the_checkpoint_that_a_member_has_reported_in_another_history() {
    let [mut newer, mut restored] = [FeatureLevel::FIRST; 2].map(at_level);
    newer.run(Command::Checkpoint);
    let checkpoint = newer.state.checkpoint();
    newer.run(Command::Report(MemberReport { checkpoint, ..report(3) }));
    let mark = newer.state.history_mark(&id(3));
    for _ in 0..3 {
        newer.run(Command::Checkpoint);
        restored.run(Command::Checkpoint);
    }
    assert_eq!(newer.state.find_missing(&id(3), &mark), None);
    assert_eq!(restored.state.find_missing(&id(3), &mark), Some(checkpoint.unwrap().index));
    assert_eq!(restored.state.find_missing(&id(4), &mark), None, "a removal deletes the report");
}
