use muster_types::etcd::{EtcdDataState, EtcdGeneration, EtcdPeer, InitialClusterState};
use muster_types::{NodeId, Role};

use super::*;
use crate::EtcdChange;
use crate::etcd::{EtcdAssignment, EtcdMemberPhase, EtcdReport};

const FIRST: EtcdGeneration = EtcdGeneration::FIRST;
const SECOND: EtcdGeneration = EtcdGeneration(1);

fn peer(number: u8) -> EtcdPeer {
    etcd_peer(number, FIRST)
}

fn started(number: u8) -> Command {
    let member_id = etcd_id(number.into());
    Command::Etcd(EtcdChange::Started { node: id(number), generation: FIRST, member_id })
}

fn added(number: u8, generation: EtcdGeneration, member_id: u64) -> Command {
    let member_id = etcd_id(member_id);
    Command::Etcd(EtcdChange::Added { node: id(number), generation, member_id })
}

fn promoted(number: u8, generation: EtcdGeneration, member_id: u64) -> Command {
    let member_id = etcd_id(member_id);
    Command::Etcd(EtcdChange::Promoted { node: id(number), generation, member_id })
}

fn lost(number: u8, generation: EtcdGeneration) -> Command {
    let mut report = report(number);
    let (data, version) = (EtcdDataState::Lost, "".into());
    report.etcd = Some(EtcdReport { generation, data, version });
    Command::Report(report)
}

fn removed(number: u8, generation: EtcdGeneration) -> Command {
    Command::Etcd(EtcdChange::Removed { node: id(number), generation })
}

fn record(replica: &TestReplica, node: NodeId) -> (EtcdMemberPhase, EtcdGeneration) {
    let record = replica.state.etcd().node(&node).unwrap();
    (record.phase, record.generation)
}

fn three_voters_and_a_fourth() -> TestReplica {
    let mut replica = TestReplica::founded(3);
    for number in 1..=3 {
        replica.done(started(number));
    }
    replica.done(Command::Admit(admit(4, Role::ControlPlane)));
    replica
}

#[test]
fn founders_start_together_from_one_list() {
    let replica = TestReplica::founded(3);
    for number in 1..=3 {
        assert_eq!(
            replica.state.etcd().assignment(&id(number)),
            EtcdAssignment::Run {
                generation: FIRST,
                initial_state: InitialClusterState::New,
                initial_cluster: vec![peer(1), peer(2), peer(3)],
            }
        );
    }
}

#[test]
fn a_founder_starts_with_the_first_list_also_after_it_was_seen_as_a_voter() {
    let mut replica = three_voters_and_a_fourth();
    let before = replica.state.etcd().assignment(&id(3));
    replica.done(added(4, FIRST, 40));
    assert_eq!(replica.state.etcd().assignment(&id(3)), before);
    assert_eq!(replica.state.etcd().founders(), [peer(1), peer(2), peer(3)]);
}

#[test]
fn a_later_node_waits_then_learns_then_votes() {
    let mut replica = three_voters_and_a_fourth();
    assert_eq!(
        replica.state.etcd().assignment(&id(4)),
        EtcdAssignment::Wait {
            generation: FIRST,
            reason: "the leader to add it to etcd".to_owned()
        }
    );
    replica.done(added(4, FIRST, 40));
    let run = EtcdAssignment::Run {
        generation: FIRST,
        initial_state: InitialClusterState::Existing,
        initial_cluster: vec![peer(1), peer(2), peer(3), peer(4)],
    };
    assert_eq!(replica.state.etcd().assignment(&id(4)), run);
    assert_eq!(replica.state.etcd().learner(), Some(&id(4)));
    replica.done(promoted(4, FIRST, 40));
    assert_eq!(record(&replica, id(4)), (EtcdMemberPhase::Voter { member_id: etcd_id(40) }, FIRST));
    assert_eq!(replica.state.etcd().assignment(&id(4)), run);
}

/// It said only that it waits for the leader, while a node before it was the reason.
#[test]
fn a_waiting_node_says_what_it_is_queued_behind() {
    let mut replica = three_voters_and_a_fourth();
    for number in 5..=7 {
        replica.done(Command::Admit(admit(number, Role::ControlPlane)));
    }
    let reason = |replica: &TestReplica, number| match replica.state.etcd().assignment(&id(number))
    {
        EtcdAssignment::Wait { reason, .. } => reason,
        other => panic!("{other:?}"),
    };
    assert_eq!(reason(&replica, 4), "the leader to add it to etcd");
    let passed_over = "; a node that does not answer is passed over";
    let behind = |names| format!("its turn to join etcd, after {names}{passed_over}");
    assert_eq!(reason(&replica, 5), behind("node-4"));
    assert_eq!(reason(&replica, 7), behind("node-4 and 2 more"));
    replica.done(added(5, FIRST, 50));
    assert_eq!(reason(&replica, 4), "its turn to join etcd, after node-5, which is joining");
}

#[test]
fn a_worker_has_no_etcd() {
    let mut replica = TestReplica::founded(3);
    replica.done(Command::Admit(admit(4, Role::Worker)));
    assert_eq!(replica.state.etcd().assignment(&id(4)), EtcdAssignment::Nothing);
    assert_eq!(
        replica.refused(added(4, FIRST, 40)),
        refusal(
            RefusalKind::Stale,
            &format!(
                "etcd of node {} (generation 0) cannot be recorded as added: no control-plane \
                 member has this id; reread the plan",
                id(4).short()
            )
        )
    );
}

#[test]
fn a_lost_member_begins_again_with_the_next_generation() {
    let mut replica = three_voters_and_a_fourth();
    replica.done(lost(2, FIRST));
    assert_eq!(
        record(&replica, id(2)),
        (EtcdMemberPhase::Lost { member_id: Some(etcd_id(2)) }, FIRST)
    );
    assert_eq!(
        replica.state.etcd().assignment(&id(2)),
        EtcdAssignment::Wait {
            generation: FIRST,
            reason: "the leader to remove its lost etcd member".to_owned()
        }
    );
    replica.done(removed(2, FIRST));
    assert_eq!(record(&replica, id(2)), (EtcdMemberPhase::Waiting, SECOND));
    replica.done(added(2, SECOND, 22));
    let EtcdAssignment::Run { generation, initial_state, initial_cluster } =
        replica.state.etcd().assignment(&id(2))
    else {
        panic!("a learner runs");
    };
    assert_eq!((generation, initial_state), (SECOND, InitialClusterState::Existing));
    assert_eq!(initial_cluster, [peer(1), etcd_peer(2, SECOND), peer(3)]);
    replica.done(promoted(2, SECOND, 22));
    assert_eq!(
        record(&replica, id(2)),
        (EtcdMemberPhase::Voter { member_id: etcd_id(22) }, SECOND)
    );
}

#[test]
fn every_transition_twice_is_harmless() {
    let mut replica = TestReplica::founded(3);
    let mut twice = |command: Command| {
        assert_eq!(replica.run(command.clone()), CommandOutcome::Done, "{command:?}");
        let etcd = replica.state.etcd().clone();
        assert_eq!(replica.run(command.clone()), CommandOutcome::Unchanged, "{command:?}");
        assert_eq!(*replica.state.etcd(), etcd);
    };
    twice(started(1));
    twice(lost(1, FIRST));
    twice(removed(1, FIRST));
    twice(added(1, SECOND, 11));
    twice(promoted(1, SECOND, 11));
}

#[test]
fn a_late_transition_is_refused_and_changes_nothing() {
    let mut replica = three_voters_and_a_fourth();
    let stale = |replica: &mut TestReplica, command, number, what: &str, why: &str| {
        let etcd = replica.state.etcd().clone();
        let expected =
            format!("etcd of node {} {what}: {why}; reread the plan", id(number).short());
        assert_eq!(replica.refused(command), refusal(RefusalKind::Stale, &expected));
        assert_eq!(*replica.state.etcd(), etcd);
    };
    stale(
        &mut replica,
        promoted(4, FIRST, 40),
        4,
        "(generation 0) cannot be recorded as promoted",
        "its phase is waiting",
    );
    stale(
        &mut replica,
        added(4, FIRST, 3),
        4,
        "(generation 0) cannot be recorded as added",
        "another node has this etcd member",
    );
    stale(
        &mut replica,
        removed(1, EtcdGeneration(7)),
        1,
        "(generation 7) cannot be recorded as removed",
        "its etcd has another generation",
    );
    replica.done(added(4, FIRST, 40));
    replica.done(Command::Admit(admit(5, Role::ControlPlane)));
    stale(
        &mut replica,
        added(5, FIRST, 50),
        5,
        "(generation 0) cannot be recorded as added",
        "another node is the learner",
    );
    stale(
        &mut replica,
        promoted(4, FIRST, 41),
        4,
        "(generation 0) cannot be recorded as promoted",
        "its phase is learner",
    );
}

#[test]
fn a_removed_node_leaves_its_etcd_member_to_be_removed() {
    let mut replica = three_voters_and_a_fourth();
    replica.done(remove(3));
    let removals: Vec<_> = replica.state.etcd().leftover_members().collect();
    assert_eq!(
        (removals.len(), removals[0].0, removals[0].1.member_id),
        (1, &id(3), Some(etcd_id(3)))
    );
    assert_eq!(replica.state.etcd().assignment(&id(3)), EtcdAssignment::Nothing);
    assert_eq!(replica.refused(started(3)).kind, RefusalKind::Stale);
    replica.done(removed(3, FIRST));
    assert_eq!(replica.state.etcd().leftover_members().len(), 0);
    assert_eq!(replica.refused(removed(3, FIRST)).kind, RefusalKind::Stale);
}

/// The node may have been recorded as removed while its etcd member still existed.
#[test]
fn a_node_removed_while_it_waits_again_leaves_its_name() {
    let mut replica = three_voters_and_a_fourth();
    replica.done(removed(3, FIRST));
    replica.done(remove(3));
    let removals: Vec<_> = replica.state.etcd().leftover_members().collect();
    assert_eq!((removals.len(), removals[0].1.member_id), (1, None));
    replica.done(removed(3, SECOND));
    assert_eq!(replica.state.etcd().leftover_members().len(), 0);
}

#[test]
fn a_node_removed_while_it_waits_leaves_nothing() {
    let mut replica = three_voters_and_a_fourth();
    replica.done(remove(4));
    assert_eq!(replica.state.etcd().leftover_members().len(), 0);
}
