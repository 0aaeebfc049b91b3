//! Tests of the decision and of the command.

use muster_types::Role;
use muster_types::etcd::EtcdGeneration;
use proptest::prelude::*;

use super::*;
use crate::Command;
use crate::etcd::{EtcdAssignment, EtcdChange};
use crate::fixtures::{ADMIN, OPERATOR, TestReplica, admit, by, etcd_id, id};

fn ids(numbers: impl IntoIterator<Item = u8>) -> BTreeSet<NodeId> {
    numbers.into_iter().map(id).collect()
}

/// The command for the samples of the log: node 1 of three remains.
pub(crate) fn sample() -> RecoverCluster {
    let (survivors, lost) = (ids([1]), ids([2, 3]));
    RecoverCluster {
        timeline: Timeline(1),
        survivors,
        lost,
        etcd_source: Some(id(1)),
        by: by(ADMIN),
    }
}

/// A node that has long been without a leader, with the term and index of both of its logs.
fn survivor(raft: (u64, u64), etcd: Option<(u64, u64)>) -> SurvivingNode {
    let end = |(term, index)| LogEnd { term, index: LogIndex(index), ..LogEnd::default() };
    let leaderless_for = Some(Duration::from_mins(1));
    let (raft, etcd, timeline) = (end(raft), etcd.map(end), Timeline::default());
    SurvivingNode { leaderless_for, raft, etcd, etcd_serves: false, went_back: false, timeline }
}

fn following(etcd: Option<(u64, u64)>) -> SurvivingNode {
    SurvivingNode { leaderless_for: None, ..survivor((1, 1), etcd) }
}

fn decide(
    replica: &TestReplica,
    survivors: impl IntoIterator<Item = (u8, SurvivingNode)>,
) -> Result<Option<RecoveryPlan>, CommandRefusal> {
    let survivors = survivors.into_iter().map(|(number, one)| (id(number), one)).collect();
    let (voters, now) = ([replica.state.control_plane_ids()], UnixMillis::from_millis(5_000));
    decide_recovery(&replica.state, &voters, &survivors, by(ADMIN), now)
}

#[test]
fn the_newest_log_of_each_kind_continues_and_the_other_survivors_join_etcd_again() {
    let mut replica = TestReplica::with_etcd(5);
    // A later term counts more than a longer log.
    let survivors = [(1, survivor((2, 90), Some((4, 10)))), (2, survivor((3, 80), Some((3, 99))))];
    let plan = decide(&replica, survivors).unwrap().unwrap();
    assert_eq!((plan.raft_source, plan.command.etcd_source), (Some(id(2)), Some(id(1))));
    assert_eq!(plan.command.lost, ids([3, 4, 5]));

    let command = Command::Recover(plan.command);
    assert_eq!(replica.run(command.clone()), CommandOutcome::Done);
    assert_eq!(replica.run(command), CommandOutcome::Unchanged);
    let state = replica.restored();
    assert_eq!((state.timeline(), state.control_plane_ids()), (Timeline(1), ids([1, 2])));
    assert!(state.is_removed(&id(3)));
    assert_eq!(state.etcd().leftover_members().len(), 0);
    assert_eq!(state.etcd().node(&id(1)).unwrap().recovery, Some(Timeline(1)));
    let waits = state.etcd().assignment(&id(2));
    assert!(
        matches!(waits, EtcdAssignment::Wait { generation: EtcdGeneration(1), .. }),
        "{waits:?}"
    );
    let entry = state.audit().next_back().unwrap();
    assert_eq!((entry.action.as_str(), entry.outcome.as_str()), ("recover", "ok"));
    assert!(entry.subject.starts_with("timeline 1, etcd of node-1, without node-"), "{entry:?}");

    let (generation, member_id) = (EtcdGeneration(1), etcd_id(9));
    replica.done(Command::Etcd(EtcdChange::Added { node: id(2), generation, member_id }));
    assert_eq!(replica.state.etcd().node(&id(1)).unwrap().recovery, None);
    assert_ne!(replica.state.membership_digest(&[]), state.membership_digest(&[]));
}

#[test]
fn a_leader_that_has_stepped_down_continues_although_another_survivor_still_hears_it() {
    let replica = TestReplica::with_etcd(5);
    for (leader, follower) in [(1, 2), (2, 1)] {
        let raft = LogEnd { term: 1, leader: id(leader), index: LogIndex(9) };
        let etcd = Some((2, 7));
        let survivors = [
            (leader, SurvivingNode { raft, ..survivor((1, 9), etcd) }),
            (follower, SurvivingNode { raft, ..following(etcd) }),
        ];
        assert_eq!(decide(&replica, survivors).unwrap().unwrap().raft_source, Some(id(leader)));
    }
}

#[test]
fn etcd_alone_is_recovered_through_the_leader() {
    let replica = TestReplica::with_etcd(3);
    let all = |second| [(1, following(Some((2, 7)))), (2, following(second)), (3, following(None))];
    assert_eq!(decide(&replica, all(Some((2, 7)))), Ok(None), "its members need only be started");
    let plan = decide(&replica, all(None)).unwrap().unwrap();
    assert_eq!((plan.raft_source, plan.command.etcd_source), (None, Some(id(1))));
    assert!(plan.command.lost.is_empty());
}

#[test]
fn a_learner_that_etcd_may_have_promoted_counts_as_a_voter() {
    let mut replica = TestReplica::with_etcd(1);
    replica.done(Command::Admit(crate::command::AdmitMember {
        feature_level: crate::feature_level::RECOVERY,
        ..admit(2, Role::ControlPlane)
    }));
    let (generation, member_id) = (EtcdGeneration::FIRST, etcd_id(2));
    replica.done(Command::Etcd(EtcdChange::Added { node: id(2), generation, member_id }));
    let source = |etcd_serves| {
        let alone = SurvivingNode { etcd_serves, ..survivor((1, 9), Some((2, 7))) };
        decide(&replica, [(1, alone)]).unwrap().unwrap().command.etcd_source
    };
    assert_eq!([source(false), source(true)], [Some(id(1)), None]);
    let leaderless_for = Some(Duration::from_secs(8));
    let started = SurvivingNode { leaderless_for, ..survivor((1, 9), Some((2, 7))) };
    let refusal = decide(&replica, [(1, started)]).unwrap_err();
    assert_eq!(refusal.kind, RefusalKind::NotNow, "its etcd has yet to start");

    let learner = SurvivingNode { etcd_serves: true, ..following(Some((2, 7))) };
    let refusal = decide(&replica, [(1, following(None)), (2, learner)]).unwrap_err();
    assert_eq!(refusal.kind, RefusalKind::QuorumAtRisk, "a learner serves without a majority");
}

#[test]
fn a_recovery_waits_for_elections_and_needs_the_data_of_etcd() {
    let replica = TestReplica::with_etcd(3);
    let lone = || survivor((1, 9), Some((2, 7)));
    let kind = |survivors: Vec<_>| decide(&replica, survivors).unwrap_err().kind;
    assert_eq!(kind(vec![(1, lone()), (2, lone())]), RefusalKind::NotNow);
    let recent = SurvivingNode { leaderless_for: Some(Duration::from_secs(1)), ..lone() };
    assert_eq!(kind(vec![(1, recent)]), RefusalKind::NotNow);
    assert_eq!(
        kind(vec![(1, following(Some((2, 7))))]),
        RefusalKind::NotNow,
        "a leader of a minority"
    );
    assert_eq!(kind(vec![(1, survivor((1, 9), None))]), RefusalKind::QuorumAtRisk);
    let too_old = decide(&TestReplica::founded(3), [(1, lone())]).unwrap_err();
    assert_eq!(too_old.kind, RefusalKind::NotEnabled);
}

#[test]
fn a_command_of_another_role_or_for_another_control_plane_changes_nothing() {
    let mut replica = TestReplica::with_etcd(3);
    for (recover, kind) in [
        (RecoverCluster { by: by(OPERATOR), ..sample() }, RefusalKind::NotAllowed),
        (RecoverCluster { timeline: Timeline(2), ..sample() }, RefusalKind::Stale),
        (RecoverCluster { lost: ids([2]), ..sample() }, RefusalKind::Stale),
        (RecoverCluster { lost: ids([1, 2, 3]), ..sample() }, RefusalKind::Stale),
        (RecoverCluster { etcd_source: Some(id(2)), ..sample() }, RefusalKind::Stale),
    ] {
        assert_eq!(replica.refused(Command::Recover(recover)).kind, kind);
        assert_eq!((replica.state.timeline(), replica.state.members().len()), (Timeline(0), 3));
    }
}

#[test]
fn a_code_confirms_one_plan() {
    let replica = TestReplica::with_etcd(3);
    let code = |number, index| {
        let plan = decide(&replica, [(number, survivor((1, index), Some((2, 7))))]);
        plan.unwrap().unwrap().code(&replica.state)
    };
    assert_eq!(code(1, 9), code(1, 10));
    assert_ne!(code(1, 9), code(2, 9));
    let informed = SurvivingNode { timeline: Timeline(7), ..survivor((1, 9), Some((2, 7))) };
    let undoing = decide(&replica, [(1, informed)]).unwrap().unwrap();
    assert_ne!(undoing.code(&replica.state), code(1, 9), "it undoes another recovery");
}

/// Returns a cluster of three at the feature level that has one history.
fn with_one_history() -> TestReplica {
    let mut replica = TestReplica::founded(3);
    for number in 1..=3 {
        let feature_level = Some(crate::feature_level::ONE_HISTORY);
        let report = crate::MemberReport { feature_level, ..crate::fixtures::report(number) };
        replica.done(Command::Report(report));
    }
    replica
}

#[test]
fn recoveries_that_know_nothing_of_each_other_get_different_timelines() {
    let mut replica = with_one_history();
    let next = |replica: &TestReplica, heard, now| {
        replica.state.next_timeline(Timeline(heard), UnixMillis::from_millis(now))
    };
    assert!(next(&replica, 0, 5_000) < next(&replica, 0, 5_001));
    let behind = [next(&replica, 9_000, 5_000), next(&replica, 9_000, 5_001)];
    assert!(behind[0] != behind[1] && behind.iter().all(|it| *it > Timeline(9_000)), "{behind:?}");

    let timeline = next(&replica, 0, 5_000);
    replica.done(Command::Recover(RecoverCluster { timeline, ..sample() }));
    assert_eq!((replica.state.timeline(), replica.state.recoveries()), (timeline, 1));
    let (by, lost) = (AuditActor::Cluster, BTreeSet::new());
    replica.done(Command::Recover(RecoverCluster {
        timeline: Timeline(6_000),
        by,
        lost,
        ..sample()
    }));
    assert_eq!((replica.state.chosen_timeline(), replica.state.recoveries()), (timeline, 2));
    let (timeline, lost) = (Timeline(4_000), BTreeSet::new());
    let earlier = Command::Recover(RecoverCluster { timeline, lost, ..sample() });
    assert_eq!(replica.refused(earlier).kind, RefusalKind::Stale);
}

/// The bug: it left a voter in the plan, so the source alone seemed to be no majority.
#[test]
fn the_removal_of_a_survivor_that_waits_for_etcd_leaves_the_majority() {
    let mut replica = with_one_history();
    let (survivors, lost) = (ids([1, 2]), ids([3]));
    replica.done(Command::Recover(RecoverCluster { survivors, lost, ..sample() }));
    replica.run(Command::Remove(crate::command::RemoveMember::new(id(2), by(ADMIN))));
    assert!(replica.state.is_removed(&id(2)));
    assert!(replica.state.etcd().has_majority(|node| *node == id(1)));
}

proptest! {
    /// Whichever nodes answer: a plan is accepted, keeps the newest logs, and leaves etcd a majority.
    #[test]
    fn every_plan_leaves_a_cluster_that_can_work(
        nodes in prop::collection::btree_map(
            1u8..=5,
            ((1u64..3, 1u64..4), prop::option::of((1u64..3, 1u64..4)), any::<bool>()),
            1..=5,
        ),
    ) {
        let mut replica = TestReplica::with_etcd(5);
        let survivors: BTreeMap<_, _> = nodes.iter().map(|(number, (raft, etcd, follows))| {
            let leaderless_for = (!follows).then_some(Duration::from_mins(1));
            (*number, SurvivingNode { leaderless_for, ..survivor(*raft, *etcd) })
        }).collect();
        let Ok(Some(plan)) = decide(&replica, survivors.clone()) else { return Ok(()) };
        let of = |node| survivors.iter().find(|(number, _)| id(**number) == node).unwrap().1;
        if let Some(source) = plan.raft_source {
            prop_assert!(nodes.len() < 3 && survivors.values().all(|one| one.leaderless_for.is_some()));
            prop_assert!(survivors.values().all(|other| other.raft <= of(source).raft));
        }
        if let Some(source) = plan.command.etcd_source {
            prop_assert!(survivors.values().all(|other| other.etcd <= of(source).etcd));
        }
        prop_assert_eq!(replica.run(Command::Recover(plan.command)), CommandOutcome::Done);
        let voters = replica.state.etcd().voters().all();
        let voters: Voters<_> = voters.map(|(node, up)| (node, up && of(node).etcd.is_some())).collect();
        prop_assert!(voters.has_quorum());
    }
}
