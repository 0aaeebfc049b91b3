//! The rules of holds, of deferred rollouts and of an updater's permission, command by command.

use super::*;
use crate::command::{
    ControlRollout, RaiseFeatureLevel, RemoveMember, RolloutAction, RolloutStep, SlotChange,
    StartRollout, StepRollout, TakeSlot,
};
use crate::feature_level::SLOT_HOLDS;
use crate::fixtures::{ADMIN, START, TestReplica, by, id, release, remove, report};
use crate::{AuditActor, Command, MemberReport, RefusalKind};

pub(super) const DEADLINE: DurationMillis = DurationMillis::from_millis(1_000);

/// A cluster at the level of holds.
pub(super) fn cluster(nodes: u8) -> TestReplica {
    let mut replica = TestReplica::with_etcd(nodes);
    raise(&mut replica, nodes);
    replica
}

fn raise(replica: &mut TestReplica, nodes: u8) {
    for node in 1..=nodes {
        replica.done(Command::Report(MemberReport {
            feature_level: Some(SLOT_HOLDS),
            ..report(node)
        }));
    }
    replica
        .done(Command::RaiseFeatureLevel(RaiseFeatureLevel { level: SLOT_HOLDS, by: by(ADMIN) }));
}

pub(super) fn stop(unit: &str) -> SlotOperation {
    SlotOperation::Stop { unit: unit.to_owned() }
}

pub(super) fn restart(unit: &str) -> SlotOperation {
    SlotOperation::Restart { unit: unit.to_owned() }
}

pub(super) fn start(nonce: u64, disruption: Disruption, nodes: &[u8]) -> StartRollout {
    let options = RolloutOptions::new(DurationMillis::from_millis(0), DEADLINE);
    let actor = if disruption.is_routine() { AuditActor::Node(id(nodes[0])) } else { by(ADMIN) };
    StartRollout::new(nonce, disruption, options, nodes.iter().copied().map(id).collect(), actor)
}

/// With a window that is closed at [`START`], a Tuesday.
fn on_saturday(mut start: StartRollout) -> StartRollout {
    start.options.windows = vec!["sat 00:00-24:00".to_owned()];
    start
}

fn begin(replica: &mut TestReplica, start: StartRollout) -> LogIndex {
    replica.done(Command::StartRollout(Box::new(start)));
    replica.index
}

fn grant(rollout: LogIndex, node: u8) -> Command {
    Command::StepRollout(StepRollout {
        rollout,
        step: RolloutStep::Grant { node: id(node), instance: 1 },
    })
}

fn abort(rollout: LogIndex, force: bool) -> Command {
    Command::ControlRollout(ControlRollout {
        rollout,
        action: RolloutAction::Abort { force },
        by: by(ADMIN),
    })
}

fn take(nonce: u64, node: u8, operation: SlotOperation, accepts_outage: bool) -> Command {
    Command::ChangeSlot(SlotChange::Take(TakeSlot {
        nonce,
        node: id(node),
        operation,
        accepts_outage,
        by: by(ADMIN),
    }))
}

fn leave_stopped(replica: &mut TestReplica, node: u8) {
    let nonce = replica.index.0 + 100;
    replica.done(take(nonce, node, stop("etcd"), false));
    replica.done(Command::ChangeSlot(SlotChange::Advance { nonce, phase: HoldPhase::Away }));
}

#[test]
fn a_call_that_acts_excludes_all_other_nodes_even_by_force() {
    let operations = [
        stop("etcd"),
        restart("kubelet"),
        SlotOperation::Defragment,
        SlotOperation::Remove,
        SlotOperation::ChangeNetwork,
    ];
    for first in &operations {
        let mut replica = cluster(5);
        replica.done(take(1, 1, first.clone(), false));
        assert_eq!(replica.restored(), replica.state);
        let rollout = begin(&mut replica, start(1, Disruption::RestartNode, &[1, 2]));
        let forced =
            Command::Remove(RemoveMember { force: true, ..RemoveMember::new(id(2), by(ADMIN)) });
        let calls = operations.clone().map(|second| take(2, 2, second, true));
        for command in calls.into_iter().chain([grant(rollout, 1), grant(rollout, 2), forced]) {
            assert!(replica.refused(command).message.contains("of node-1"));
        }
        replica.state.may_disrupt(SlotClaim::Cluster).unwrap_err();
        replica.done(Command::ChangeSlot(SlotChange::Free { nonce: 1 }));
        replica.done(grant(rollout, 2));
        replica.refused(take(3, 1, first.clone(), true));
        replica.done(take(3, 2, first.clone(), false));
    }
}

#[test]
fn stopped_members_count_until_they_are_back_or_removed() {
    let mut replica = cluster(5);
    for node in [1, 1, 2] {
        leave_stopped(&mut replica, node);
    }
    assert_eq!(replica.state.slot_holds().len(), 2);
    replica.advance(1 << 32);
    let refusal = replica.refused(take(1, 3, stop("etcd"), false));
    assert!(refusal.message.contains("musterctl service start etcd -n node-2"), "{refusal}");
    assert_eq!(replica.refused(remove(3)).kind, RefusalKind::QuorumAtRisk);
    replica.clone().done(take(1, 3, stop("etcd"), true));
    replica.clone().done(take(1, 3, stop("kubelet"), false));

    replica.done(remove(2));
    replica.refused(take(1, 3, SlotOperation::Defragment, false));
    let rollout = begin(&mut replica, start(1, Disruption::RestartNode, &[1, 3]));
    replica.refused(grant(rollout, 3));
    replica.done(grant(rollout, 1));
}

#[test]
fn a_recovery_ends_the_holds_of_lost_nodes_and_pauses_deferred_rollouts() {
    let mut replica = cluster(3);
    let recovery = crate::recovery::tests::sample();
    let lost = (1..=3).find(|node| recovery.lost.contains(&id(*node))).unwrap();
    replica.done(take(1, lost, stop("etcd"), false));
    let planned = begin(&mut replica, on_saturday(start(1, Disruption::RestartNode, &[1, 2, 3])));
    begin(&mut replica, start(2, Disruption::RestartNode, &[lost]));
    replica.done(Command::Recover(recovery));
    let rollout = replica.state.rollout().unwrap();
    assert!(rollout.id == planned && matches!(rollout.phase, RolloutPhase::Paused(_)));
    assert!(replica.state.slot_holds().is_empty());
}

#[test]
fn a_reset_that_has_lost_the_slot_removes_no_node() {
    let mut replica = cluster(3);
    let rollout =
        begin(&mut replica, start(1, Disruption::Reset { then: PowerAction::Reboot }, &[1]));
    replica.done(grant(rollout, 1));
    let decided_index = Some(replica.index);
    let removal = Command::Remove(RemoveMember {
        decided_index,
        ..RemoveMember::new(id(1), AuditActor::Cluster)
    });
    replica.clone().done(removal.clone());
    replica.done(abort(rollout, true));
    replica.refused(removal);
}

#[test]
fn a_rollout_is_overtaken_only_while_it_waits_for_its_window() {
    let mut replica = TestReplica::with_etcd(3);
    let rollback = Disruption::Rollback { release: release(2).digest };
    let planned = begin(&mut replica, on_saturday(start(1, rollback.clone(), &[1, 2, 3])));
    let urgent = start(2, Disruption::RestartNode, &[1]);
    let command = Command::StartRollout(Box::new(urgent.clone()));
    replica.refused(command.clone());
    raise(&mut replica, 3);
    let saturday = START.saturating_add(std::time::Duration::from_hours(4 * 24));
    for (start, now, is_allowed) in [
        (urgent.clone(), START, true),
        (urgent.clone(), saturday, false),
        (on_saturday(urgent.clone()), START, false),
        (start(2, rollback, &[1]), START, false),
    ] {
        assert_eq!(replica.state.check_start_at(&start, now).is_ok(), is_allowed, "{start:?}");
    }
    let mut begun = replica.clone();
    begun.done(grant(planned, 2));
    begun.refused(command);

    let urgent = begin(&mut replica, urgent);
    replica.refused(grant(planned, 2));
    replica.done(remove(3));
    assert_eq!(replica.restored(), replica.state);
    replica.done(abort(urgent, false));
    assert_eq!(replica.state.rollout().unwrap().nodes[2].progress, NodeProgress::Skipped);
    replica.done(grant(planned, 2));
}

#[test]
fn a_deferred_rollout_that_is_aborted_does_not_continue() {
    let mut replica = cluster(3);
    let planned = begin(&mut replica, on_saturday(start(1, Disruption::RestartNode, &[1, 2, 3])));
    let urgent = begin(&mut replica, start(2, Disruption::RestartNode, &[1]));
    replica.done(abort(planned, false));
    assert_eq!(replica.state.rollout().map(|rollout| rollout.id), Some(urgent));
    replica.done(abort(urgent, false));
    assert!(replica.state.rollout().is_none());
    assert!(replica.state.rollouts().all(|rollout| rollout.phase == RolloutPhase::Aborted));
}

#[test]
fn the_deadline_and_the_permission_of_an_updater_exclude_each_other() {
    let end = |replica: &TestReplica| {
        let rollout = replica.state.rollout()?;
        let step = replica.state.updater_drain_end(rollout, |_| None, replica.now)?;
        Some(Command::StepRollout(StepRollout { rollout: rollout.id, step }))
    };
    let granted = |mut replica| {
        let rollout = begin(&mut replica, start(1, Disruption::RestartMachine, &[1]));
        replica.done(grant(rollout, 1));
        assert_eq!(end(&replica), None);
        replica.advance(2_000);
        (replica, Command::ChangeSlot(SlotChange::PermitReboot { rollout, node: id(1) }))
    };
    let (mut replica, permit) = granted(cluster(3));
    let (mut permitted, late) = (replica.clone(), end(&replica).unwrap());
    permitted.done(permit.clone());
    permitted.refused(late.clone());
    replica.done(late);
    replica.refused(permit);
    assert_eq!(replica.state.rollout(), None);

    let (mut older, _) = granted(TestReplica::with_etcd(3));
    raise(&mut older, 3);
    assert_eq!(end(&older), None, "it may have got its permission before the raise");
}

#[test]
fn a_repair_stops_no_voter_that_a_working_majority_needs() {
    // The nodes, those that answer, and whether node 1 may stop for a while and for good.
    for (nodes, answering, expected) in [
        (3, 3, [true, true]),
        (3, 2, [false, false]),
        (3, 1, [true, true]),
        (5, 4, [true, true]),
        (2, 2, [true, false]),
        (1, 1, [true, true]),
    ] {
        let evidence = crate::QuorumEvidence {
            leader: id(1),
            voters: (1..=nodes).map(id).collect(),
            acknowledged: (1..=answering).map(id).collect(),
            etcd_silent: [].into(),
        };
        let state = cluster(nodes).state;
        let allowed = [false, true].map(|is_lasting| {
            maintenance_obstacle(&state, &evidence, &id(1), is_lasting).is_none()
        });
        assert_eq!(allowed, expected, "{answering} of {nodes}");
    }
}
