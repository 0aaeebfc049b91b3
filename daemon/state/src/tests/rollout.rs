use std::collections::BTreeMap;
use std::time::Duration;

use muster_types::{DurationMillis, FeatureLevel, NodeId, Role};

use crate::command::{
    ControlRollout, RemoveMember, RolloutAction, RolloutStep, StartRollout, StepRollout,
};
use crate::fixtures::*;
use crate::rollout::*;
use crate::{ClusterState, Command, CommandOutcome, QuorumEvidence, RefusalKind, limits};

/// Three control-plane nodes whose etcd votes, and the workers 4 and 5.
pub(super) fn cluster() -> TestReplica {
    let mut replica = TestReplica::with_etcd(3);
    for number in 4..=5 {
        replica.done(Command::Admit(admit(number, Role::Worker)));
    }
    replica
}

pub(crate) fn options() -> RolloutOptions {
    RolloutOptions::new(DurationMillis::from_millis(10_000), DurationMillis::from_millis(60_000))
}

pub(super) fn start(nonce: u64, nodes: &[u8], options: RolloutOptions) -> Command {
    let nodes = nodes.iter().copied().map(id).collect();
    let disruption = Disruption::RestartNode;
    Command::StartRollout(Box::new(StartRollout::new(
        nonce,
        disruption,
        options,
        nodes,
        by(OPERATOR),
    )))
}

pub(super) fn step(replica: &TestReplica, step: RolloutStep) -> Command {
    let rollout = replica.state.rollouts().next_back().unwrap().id;
    Command::StepRollout(StepRollout { rollout, step })
}

pub(super) fn grant(replica: &TestReplica, node: u8) -> Command {
    step(replica, RolloutStep::Grant { node: id(node), instance: node.into() })
}

pub(super) fn settle(replica: &TestReplica, node: u8, failure: Option<&str>) -> Command {
    let rollout = last(replica);
    let found = rollout.nodes.iter().find(|found| found.node == id(node)).unwrap();
    let (node, granted_at, failure) = (id(node), found.since, failure.map(str::to_owned));
    step(replica, RolloutStep::FreeSlot { node, granted_at, failure })
}

pub(super) fn control(replica: &TestReplica, action: RolloutAction) -> Command {
    let rollout = replica.state.rollouts().next_back().unwrap().id;
    Command::ControlRollout(ControlRollout { rollout, action, by: by(OPERATOR) })
}

pub(super) fn last(replica: &TestReplica) -> &Rollout {
    replica.state.rollouts().next_back().unwrap()
}

#[test]
fn one_control_plane_node_is_disrupted_at_a_time_and_as_many_workers_as_allowed() {
    let mut replica = cluster();
    replica.done(start(1, &[5, 1, 4, 2], RolloutOptions { max_unavailable: 2, ..options() }));
    let order: Vec<_> = last(&replica).nodes.iter().map(|node| node.node).collect();
    assert_eq!(order, [1, 2, 5, 4].map(id), "the control plane comes first");
    assert_eq!(replica.run(start(1, &[1], options())), CommandOutcome::Unchanged, "a repetition");
    assert_eq!(replica.refused(start(2, &[1], options())).kind, RefusalKind::Conflict);

    replica.done(grant(&replica, 1));
    assert_eq!(replica.run(grant(&replica, 1)), CommandOutcome::Unchanged);
    assert_eq!(replica.refused(grant(&replica, 2)).kind, RefusalKind::NotNow);
    assert_eq!(replica.refused(grant(&replica, 4)).kind, RefusalKind::NotNow);
    assert_eq!(replica.state.disrupted_control_plane(), Some(id(1)));
    assert!(replica.state.check_slot(&id(2)).unwrap_err().message.contains("node-1"));
    assert!(replica.state.check_slot(&id(1)).is_ok() && replica.state.check_slot(&id(4)).is_ok());
    replica.done(settle(&replica, 1, None));
    replica.done(grant(&replica, 2));
    replica.done(settle(&replica, 2, None));
    replica.done(grant(&replica, 4));
    replica.done(grant(&replica, 5));
    replica.done(settle(&replica, 5, None));
    replica.done(settle(&replica, 4, None));
    assert_eq!(
        (last(&replica).phase.clone(), replica.state.rollout()),
        (RolloutPhase::Finished, None)
    );
}

#[test]
fn a_node_that_fails_stops_the_others_until_an_operator_decides() {
    let mut replica = cluster();
    replica.done(start(1, &[1, 2, 3], options()));
    replica.done(grant(&replica, 1));
    replica.done(settle(&replica, 1, Some("it runs\nthe old version")));
    let paused = RolloutPhase::Paused(PauseReason::Failed { node: id(1) });
    assert_eq!(last(&replica).phase, paused);
    let reason = "it runs the old version".to_owned();
    assert_eq!(last(&replica).nodes[0].progress, NodeProgress::Failed { reason });
    assert_eq!(replica.refused(grant(&replica, 2)).kind, RefusalKind::Stale);
    replica.done(control(&replica, RolloutAction::Retry));
    replica.done(grant(&replica, 1));
    replica.done(settle(&replica, 1, None));
    replica.done(control(&replica, RolloutAction::Skip { node: id(2) }));
    assert_eq!(
        replica.refused(control(&replica, RolloutAction::Skip { node: id(1) })).kind,
        RefusalKind::Stale
    );
    replica.done(grant(&replica, 3));
    replica.done(settle(&replica, 3, None));
    assert_eq!(last(&replica).phase, RolloutPhase::Finished);
}

/// A node that never returns keeps its slot: neither time nor an abort frees it, but its removal does.
#[test]
fn a_slot_is_freed_by_evidence_by_removal_or_by_force() {
    let abort = |force| RolloutAction::Abort { force };
    let mut replica = cluster();
    replica.done(start(1, &[1, 2], options()));
    replica.done(grant(&replica, 1));
    replica.done(step(&replica, RolloutStep::Halt { reason: "node-1 does not answer".to_owned() }));
    replica.done(control(&replica, abort(false)));
    assert!(replica.state.rollout().is_some(), "node 1 is still away");
    assert_eq!(replica.refused(start(2, &[2], options())).kind, RefusalKind::Conflict);
    assert_eq!(
        replica.refused(control(&replica, RolloutAction::Resume)).kind,
        RefusalKind::Conflict
    );

    let mut removed = replica.clone();
    let remove = |number, force| {
        Command::Remove(RemoveMember { force, ..RemoveMember::new(id(number), by(ADMIN)) })
    };
    assert_eq!(removed.refused(remove(2, false)).kind, RefusalKind::NotNow);
    removed.done(remove(1, false));
    assert_eq!((removed.state.rollout(), &last(&removed).phase), (None, &RolloutPhase::Aborted));

    replica.done(control(&replica, abort(true)));
    assert_eq!(last(&replica).nodes[0].progress, NodeProgress::Abandoned);
    assert_eq!(
        replica.run(control(&replica, abort(true))),
        CommandOutcome::Unchanged,
        "a repetition"
    );
    replica.done(start(2, &[2], options()));
}

/// Another node could otherwise hold the slot in its name.
#[test]
fn a_node_announces_the_restart_of_its_own_machine_only() {
    let mut replica = cluster();
    let restart = |by, node, disruption| {
        let (options, nodes) = (options(), vec![id(node)]);
        Command::StartRollout(Box::new(StartRollout::new(9, disruption, options, nodes, by)))
    };
    let (itself, machine) = (crate::AuditActor::Node(id(4)), Disruption::RestartMachine);
    for wrong in [
        restart(itself, 1, machine.clone()),
        restart(itself, 4, Disruption::RestartNode),
        restart(by(ADMIN), 4, machine.clone()),
    ] {
        assert_eq!(replica.refused(wrong).kind, RefusalKind::NotAllowed);
    }
    replica.done(restart(itself, 4, machine));
}

/// The bug: after one update of twenty machines, `rollback` found no upgrade.
#[test]
fn the_restarts_of_machines_displace_no_other_rollout_since_level_3() {
    let max = limits::MAX_ROLLOUTS;
    // Level 2 keeps its rule, so that older versions compute the same state.
    for (level, expected) in [(3, [max, 1]), (2, [0, max])] {
        let mut replica = TestReplica::founded(1);
        let feature_level = Some(FeatureLevel(level));
        replica.done(Command::Report(crate::MemberReport { feature_level, ..report(1) }));
        for nonce in 1..=30 {
            replica.done(start(nonce, &[1], options()));
            replica.done(control(&replica, RolloutAction::Abort { force: false }));
        }
        for nonce in 31..=60 {
            let (machine, itself) = (Disruption::RestartMachine, crate::AuditActor::Node(id(1)));
            let restart = StartRollout::new(nonce, machine, options(), vec![id(1)], itself);
            replica.done(Command::StartRollout(Box::new(restart)));
            replica.done(grant(&replica, 1));
            replica.done(settle(&replica, 1, None));
        }
        let count = |is_routine: bool| {
            replica.state.rollouts().filter(|one| one.disruption.is_routine() == is_routine).count()
        };
        assert_eq!([false, true].map(count), expected, "level {level}");
        assert_eq!((last(&replica).nonce, &last(&replica).phase), (60, &RolloutPhase::Finished));
    }
}

#[test]
fn the_restarts_of_kubelets_take_turns_and_displace_no_other_rollout() {
    let mut replica = cluster();
    let restart = |author: u8, node: u8| {
        let (disruption, author) =
            (Disruption::RestartKubelet, crate::AuditActor::Node(id(author)));
        let start = StartRollout::new(node.into(), disruption, options(), vec![id(node)], author);
        Command::StartRollout(Box::new(start))
    };
    assert_eq!(restart(4, 4).feature_level(), FeatureLevel(3));
    assert_eq!(replica.refused(restart(4, 5)).kind, RefusalKind::NotAllowed);
    replica.done(restart(4, 4));
    replica.done(grant(&replica, 4));
    assert_eq!(replica.refused(restart(5, 5)).kind, RefusalKind::Conflict);
    replica.done(settle(&replica, 4, None));
    assert_eq!(replica.state.rollouts().count(), 0);
    assert!(!is_slot_kept_for_operator(&replica.state, replica.now));
    replica.done(restart(5, 5));
    replica.done(control(&replica, RolloutAction::Abort { force: false }));
    assert_eq!(replica.state.rollouts().count(), 0, "an aborted one is kept");
    assert!(is_slot_kept_for_operator(&replica.state, replica.now));
    replica.advance(600_000);
    assert!(!is_slot_kept_for_operator(&replica.state, replica.now));
}

#[test]
fn the_last_aborted_restart_of_a_kubelet_is_kept_since_level_7() {
    for (level, expected) in [(6, &[][..]), (7, &[3])] {
        let mut replica = TestReplica::founded(1);
        let feature_level = Some(FeatureLevel(level));
        replica.done(Command::Report(crate::MemberReport { feature_level, ..report(1) }));
        for nonce in 1..=3 {
            let (disruption, node) = (Disruption::RestartKubelet, id(1));
            let author = crate::AuditActor::Node(node);
            let start = StartRollout::new(nonce, disruption, options(), vec![node], author);
            replica.done(Command::StartRollout(Box::new(start)));
            replica.done(control(&replica, RolloutAction::Abort { force: false }));
        }
        let kept: Vec<_> = replica.state.rollouts().map(|rollout| rollout.nonce).collect();
        assert_eq!(kept, expected);
    }
}

#[test]
fn the_slot_is_kept_for_an_operator_whose_rollout_has_just_ended() {
    let mut replica = cluster();
    replica.done(start(1, &[4], options()));
    replica.done(grant(&replica, 4));
    replica.advance(3_600_000);
    replica.done(settle(&replica, 4, None));
    replica.advance(599_000);
    assert!(is_slot_kept_for_operator(&replica.state, replica.now));
    replica.advance(1_000);
    assert!(!is_slot_kept_for_operator(&replica.state, replica.now));
}

#[test]
fn the_restart_of_a_kubelet_begins_only_if_it_can_end_at_once() {
    let (replica, mut observed) = (cluster(), observed());
    let is_open = |observed: &RolloutObservation| {
        [2, 4].map(|node| kubelet_obstacles(&replica.state, observed, &id(node)).is_empty())
    };
    assert_eq!(is_open(&observed), [true, true]);
    observed.nodes.remove(&id(3));
    assert_eq!(is_open(&observed), [false, true]);
    observed.nodes.get_mut(&id(4)).unwrap().waiting_for = Some("kubelet".to_owned());
    assert_eq!(is_open(&observed), [false, false]);
}

#[test]
fn the_only_control_plane_node_may_restart_its_kubelet() {
    let (replica, mut observed) = (TestReplica::with_etcd(1), observed());
    observed.evidence.voters = [id(1)].into();
    assert_eq!(kubelet_obstacles(&replica.state, &observed, &id(1)).join("; "), "");
}

#[test]
fn canaries_pause_a_rollout_once() {
    let mut replica = cluster();
    replica.done(start(1, &[1, 2, 3], RolloutOptions { canaries: Some(1), ..options() }));
    replica.done(grant(&replica, 1));
    replica.done(settle(&replica, 1, None));
    assert_eq!(last(&replica).phase, RolloutPhase::Paused(PauseReason::Canaries));
    assert!(view::rollout(&replica.state, last(&replica)).is_paused_after_canaries);
    replica.done(control(&replica, RolloutAction::Resume));
    replica.done(grant(&replica, 2));
    replica.done(settle(&replica, 2, None));
    assert_eq!(last(&replica).phase, RolloutPhase::Running);
}

#[test]
fn ended_rollouts_are_bounded() {
    let mut replica = cluster();
    for nonce in 1..=30 {
        replica.done(start(nonce, &[1], options()));
        replica.done(control(&replica, RolloutAction::Abort { force: false }));
    }
    assert_eq!(replica.state.rollouts().count(), limits::MAX_ROLLOUTS);
    for wrong in [
        start(99, &[], options()),
        start(99, &[1, 1], options()),
        start(99, &[9], options()),
        start(99, &[1], RolloutOptions { max_unavailable: 0, ..options() }),
        start(99, &[1], RolloutOptions { deadline: DurationMillis::from_millis(1), ..options() }),
    ] {
        replica.refused(wrong);
    }
}

fn healthy(node: u8) -> (NodeId, NodeHealth) {
    let health = NodeHealth {
        instance: node.into(),
        waiting_for: None,
        ready_for: Duration::MAX,
        disrupted: None,
    };
    (id(node), health)
}

/// All nodes are healthy, and node 1 leads.
pub(super) fn observed() -> RolloutObservation {
    let evidence = QuorumEvidence {
        leader: id(1),
        voters: [1, 2, 3].map(id).into(),
        acknowledged: [2, 3].map(id).into(),
        etcd_silent: [].into(),
    };
    let nodes: BTreeMap<_, _> = (1..=5).map(healthy).collect();
    RolloutObservation {
        evidence,
        nodes,
        alarms: Vec::new(),
        is_etcd_full: false,
        unprepared: BTreeMap::new(),
        denied: BTreeMap::new(),
    }
}

#[test]
fn every_obstacle_is_named() {
    let replica = cluster();
    let check = |state: &ClusterState, change: &dyn Fn(&mut RolloutObservation), node: u8| {
        let mut observed = observed();
        change(&mut observed);
        obstacles(state, &observed, &id(node), (SettleTime(Duration::from_secs(10)), false))
            .join("; ")
    };
    let state = &replica.state;
    assert_eq!(check(state, &|_| {}, 2), "");
    assert_eq!(check(state, &|_| {}, 4), "");
    let silent = |node: u8| {
        move |observed: &mut RolloutObservation| {
            observed.nodes.remove(&id(node));
            observed.evidence.acknowledged.remove(&id(node));
        }
    };
    let found = check(state, &silent(3), 2);
    assert!(found.contains("without node-2, 1 of 3 voters of Raft would answer"), "{found}");
    assert!(
        found.contains("of etcd would answer") && found.contains("node-3 does not answer"),
        "{found}"
    );
    assert_eq!(check(state, &silent(3), 3), "node-3 does not answer", "others can do without it");
    assert_eq!(check(state, &silent(4), 4), "node-4 does not answer");
    assert_eq!(check(state, &silent(3), 4), "", "a worker needs no quorum");
    let waits = |observed: &mut RolloutObservation| {
        observed.nodes.get_mut(&id(3)).unwrap().waiting_for = Some("etcd to start".to_owned());
    };
    assert_eq!(check(state, &waits, 2), "node-3 waits for etcd to start");
    let restarted = |observed: &mut RolloutObservation| {
        observed.nodes.get_mut(&id(3)).unwrap().ready_for = Duration::from_millis(2_500);
    };
    assert_eq!(check(state, &restarted, 2), "node-3 has been ready for 2.5 s of 10.0 s");
    let alarm = |observed: &mut RolloutObservation| observed.is_etcd_full = true;
    assert_eq!(check(state, &alarm, 2), "etcd has the alarm NOSPACE");

    let mut joining = cluster();
    joining.done(Command::Admit(crate::command::AdmitMember {
        feature_level: FeatureLevel(3),
        ..admit(6, Role::ControlPlane)
    }));
    let found = check(&joining.state, &|observed| observed.nodes.extend([healthy(6)]), 2);
    assert_eq!(found, "node-6 has no vote in Raft yet; the etcd of node-6 is waiting");
    let mut disrupted = cluster();
    disrupted.done(start(1, &[3], options()));
    disrupted.done(grant(&disrupted, 3));
    assert_eq!(check(&disrupted.state, &|_| {}, 2), "node-3 is being disrupted");
}

#[test]
fn one_of_two_control_plane_nodes_is_needed() {
    let replica = TestReplica::founded(2);
    let mut observed = observed();
    observed.evidence.voters = [1, 2].map(id).into();
    observed.evidence.acknowledged = [id(2)].into();
    let check = |allow_outage| {
        let options = (SettleTime(Duration::ZERO), allow_outage);
        obstacles(&replica.state, &observed, &id(2), options).join("; ")
    };
    assert!(check(false).contains("without node-2, 1 of 2 voters of Raft would answer"));
    assert!(!check(true).contains("voters"));
}

/// The bug: a full etcd held back the rollout of its quota.
#[test]
fn a_full_etcd_holds_back_no_restart() {
    let is_granted = |mut replica: TestReplica, disruption, observed: &RolloutObservation| {
        let start = StartRollout::new(1, disruption, options(), vec![id(2)], by(OPERATOR));
        replica.done(Command::StartRollout(Box::new(start)));
        let next = next_step(&replica.state, last(&replica), observed, replica.now);
        matches!(next, RolloutDecision::Propose(RolloutStep::Grant { .. }))
    };
    let restart = |unit: &str| Disruption::RestartUnit { unit: unit.to_owned() };
    let full = RolloutObservation { is_etcd_full: true, ..observed() };
    assert!(is_granted(cluster(), restart("etcd"), &full));
    assert!(!is_granted(cluster(), Disruption::Reboot { os: None }, &full));
}

#[test]
fn no_worker_follows_before_the_canaries_are_done() {
    let mut replica = cluster();
    let options = RolloutOptions { max_unavailable: 2, canaries: Some(1), ..options() };
    replica.done(start(1, &[4, 5], options));
    replica.done(grant(&replica, 4));
    let rollout = replica.state.rollout().unwrap();
    let next = next_step(&replica.state, rollout, &observed(), replica.now);
    assert_eq!(next, RolloutDecision::Wait(vec!["node-4 is being restarted".to_owned()]));
}

#[test]
fn the_leader_is_last_and_hands_over_first() {
    let mut replica = cluster();
    replica.done(start(1, &[1, 2, 4], options()));
    let decide = |replica: &TestReplica, observed: &RolloutObservation| {
        next_step(&replica.state, replica.state.rollout().unwrap(), observed, replica.now)
    };
    let granted = |node: u8| {
        RolloutDecision::Propose(RolloutStep::Grant { node: id(node), instance: node.into() })
    };
    assert_eq!(decide(&replica, &observed()), granted(2));
    replica.done(grant(&replica, 2));
    assert_eq!(
        decide(&replica, &observed()),
        RolloutDecision::Wait(vec!["node-2 is being restarted".to_owned()])
    );
    let mut returned = observed();
    let health = returned.nodes.get_mut(&id(2)).unwrap();
    (health.instance, health.disrupted) = (7, Some(Ok(())));
    let mut unstable = returned.clone();
    unstable.nodes.get_mut(&id(2)).unwrap().ready_for = Duration::from_secs(1);
    let waits = RolloutDecision::Wait(vec!["node-2 has been ready for 1.0 s of 10.0 s".to_owned()]);
    assert_eq!(decide(&replica, &unstable), waits);
    replica.advance(61_000);
    assert_eq!(decide(&replica, &unstable), waits, "it is back in time");
    let mut away = observed();
    away.nodes.remove(&id(2));
    let late = decide(&replica, &away);
    let is_named = |reason: &str| reason.starts_with("node-2 does not answer");
    assert!(
        matches!(&late, RolloutDecision::Propose(RolloutStep::Halt { reason }) if is_named(reason)),
        "{late:?}"
    );
    let mut cut_off = returned.clone();
    cut_off.evidence.acknowledged.remove(&id(2));
    assert_eq!(
        decide(&replica, &cut_off),
        RolloutDecision::Wait(vec!["node-2 does not follow the leader".to_owned()])
    );
    let granted_at = last(&replica).nodes[1].since;
    let settled = RolloutStep::FreeSlot { node: id(2), granted_at, failure: None };
    assert_eq!(
        decide(&replica, &returned),
        RolloutDecision::Propose(settled),
        "later than the deadline"
    );
    replica.done(settle(&replica, 2, None));
    assert_eq!(decide(&replica, &observed()), RolloutDecision::HandOver);
    let mut other = observed();
    (other.evidence.leader, other.evidence.acknowledged) = (id(2), [1, 3].map(id).into());
    assert_eq!(decide(&replica, &other), granted(1));
    replica.done(grant(&replica, 1));
    replica.done(settle(&replica, 1, None));
    assert_eq!(decide(&replica, &other), granted(4));
}

#[test]
fn workers_of_two_failure_domains_are_not_disrupted_together() {
    let mut replica = cluster();
    replica.done(Command::Admit(admit(6, Role::Worker)));
    let Command::StartRollout(mut plan) = start(
        1,
        &[4, 5, 6],
        RolloutOptions { max_unavailable: 3, drain_policy: DrainPolicy::Skip, ..options() },
    ) else {
        unreachable!()
    };
    plan.domains = vec![0, 1, 0];
    replica.done(Command::StartRollout(plan));
    replica.done(grant(&replica, 4));
    assert_eq!(replica.refused(grant(&replica, 5)).kind, RefusalKind::NotNow);
    replica.done(grant(&replica, 6));
    replica.done(settle(&replica, 4, None));
    replica.done(settle(&replica, 6, Some(NOT_DRAINED)));
    assert_eq!(last(&replica).nodes[1].progress, NodeProgress::Skipped);
    replica.done(grant(&replica, 5));
}
