use muster_types::kubernetes::UpgradeStage;

use super::key_holders;
use super::rollout::{control, grant, last, observed, options, settle, start, step};
use crate::command::{AdmitMember, PodsStep, RolloutAction, RolloutStep, StartRollout};
use crate::fixtures::*;
use crate::rollout::*;
use crate::{AuditActor, Command, RefusalKind};

/// Five control-plane nodes, and the workers 6 to 8.
fn cluster(level: u8) -> TestReplica {
    let mut replica = key_holders::cluster(level);
    for number in 7..=8 {
        let worker = admit(number, muster_types::Role::Worker);
        replica.done(Command::Admit(AdmitMember {
            feature_level: muster_types::FeatureLevel(level),
            ..worker
        }));
    }
    replica.done(enable_kubernetes("10.244.0.0/16", 1));
    replica
}

fn pod(name: &str) -> NotedPod {
    let [namespace, kind, owner] = ["shop", "StatefulSet", "db"].map(str::to_owned);
    let workload = Workload { namespace, kind, name: owner };
    NotedPod { name: name.to_owned(), workload, ready_replicas: 2 }
}

fn note(replica: &TestReplica, node: u8) -> Command {
    let pods = vec![pod("db-0"), pod("db-1")];
    step(replica, RolloutStep::Pods(PodsStep::Note { node: id(node), pods }))
}

/// Disrupts a node that has pods, until it works again.
fn disrupt(replica: &mut TestReplica, node: u8) {
    replica.done(note(replica, node));
    replica.done(grant(replica, node));
    replica.done(settle(replica, node, None));
}

/// Makes the step of a new leader that finds these pods of the first returning node missing.
fn look(replica: &mut TestReplica, missing: &[&str]) {
    let state = replica.restored();
    let rollout = state.rollout().unwrap();
    let missing: Vec<_> = missing.iter().map(ToString::to_string).collect();
    let (node, _) = rollout.returning().next().unwrap();
    if let Some(next) = rollout.next_pods_step((node, "n"), &missing, replica.now) {
        replica.done(step(replica, RolloutStep::Pods(next)));
    }
}

fn grants(replica: &TestReplica) -> bool {
    let mut observed = observed();
    let health = observed.nodes[&id(1)].clone();
    observed.nodes.extend((6..=8).map(|number| (id(number), health.clone())));
    let next = next_step(&replica.state, last(replica), &observed, replica.now);
    matches!(next, RolloutDecision::Propose(RolloutStep::Grant { .. }))
}

fn start_of(disruption: Disruption, nodes: &[u8]) -> StartRollout {
    let by = if disruption.is_routine() { AuditActor::Node(id(nodes[0])) } else { by(ADMIN) };
    StartRollout::new(1, disruption, options(), nodes.iter().copied().map(id).collect(), by)
}

/// The commands, for the tests of encodings.
pub(crate) fn samples() -> [(&'static str, Command); 5] {
    let mut replica = cluster(7);
    replica.done(start(1, &[6], options()));
    let (node, pods) = (id(6), |one| step(&replica, RolloutStep::Pods(one)));
    let Command::RecordObjectChange(mut record) = crate::gitops::tests::sample() else {
        unreachable!()
    };
    record.change.request.rollout.drain_policy = DrainPolicy::Skip;
    [
        ("note-pods", note(&replica, 6)),
        ("end-wait-for-pods", pods(PodsStep::End { node, returning_since: START })),
        ("halt-for-pods", pods(PodsStep::Halt { node, reason: "late".to_owned() })),
        ("skip-pod", control(&replica, RolloutAction::SkipPod { pod: "shop/db-0".to_owned() })),
        ("record-object-change-with-drain-policy", Command::RecordObjectChange(record)),
    ]
}

/// A rollout that is paused for one pod, after another was skipped.
pub(crate) fn sample_rollout() -> Rollout {
    let mut replica = cluster(7);
    replica.done(start(1, &[6], options()));
    disrupt(&mut replica, 6);
    replica.advance(61_000);
    look(&mut replica, &["late"]);
    replica.done(control(&replica, RolloutAction::SkipPod { pod: "shop/db-0".to_owned() }));
    last(&replica).clone()
}

#[test]
fn a_returning_node_has_freed_the_slot_and_keeps_its_place_until_its_pods_are_back() {
    let mut replica = cluster(7);
    replica.done(start(1, &[6, 7, 8], RolloutOptions { max_unavailable: 2, ..options() }));
    disrupt(&mut replica, 6);
    assert!(grants(&replica) && last(&replica).disrupted().next().is_none());
    disrupt(&mut replica, 7);
    look(&mut replica, &["pod shop/db-0 is not ready"]);
    assert!(!grants(&replica));
    look(&mut replica, &[]);
    assert!(grants(&replica));
    disrupt(&mut replica, 8);
    look(&mut replica, &[]);
    assert!(replica.state.rollout().is_some(), "the last node counts too");
    look(&mut replica, &[]);
    assert_eq!((&last(&replica).phase, last(&replica).done_count()), (&RolloutPhase::Finished, 3));
}

#[test]
fn no_worker_follows_a_control_plane_node_that_is_returning() {
    let mut replica = cluster(7);
    replica.done(start(1, &[2, 6], RolloutOptions { max_unavailable: 2, ..options() }));
    disrupt(&mut replica, 2);
    assert!(!grants(&replica));
}

#[test]
fn a_late_pod_pauses_the_rollout_until_it_or_its_node_is_skipped() {
    let mut replica = cluster(7);
    replica.done(start(1, &[6, 7], options()));
    disrupt(&mut replica, 6);
    replica.advance(61_000);
    look(&mut replica, &["pod shop/db-0 is not ready"]);
    let shown = view::rollout(&replica.state, last(&replica));
    assert!(shown.is_paused_for_pods && shown.reason.contains("shop/db-0"), "{shown:?}");
    let skip = |pod: &str| RolloutAction::SkipPod { pod: pod.to_owned() };
    assert_eq!(replica.refused(control(&replica, skip("shop/other"))).kind, RefusalKind::Stale);
    replica.done(control(&replica, skip("shop/db-0")));
    assert_eq!(last(&replica).returning().next().unwrap().1.pods, [pod("db-1")]);
    replica.done(control(&replica, RolloutAction::Skip { node: id(6) }));
    replica.done(control(&replica, RolloutAction::Resume));
    assert!(grants(&replica) && last(&replica).done_count() == 1);
}

#[test]
fn the_canary_is_done_only_with_its_pods_even_if_they_are_late() {
    for delay in [0, 61_000] {
        let mut replica = cluster(7);
        let options = RolloutOptions { canaries: Some(1), max_unavailable: 2, ..options() };
        replica.done(start(1, &[6, 7], options));
        disrupt(&mut replica, 6);
        assert!(last(&replica).phase == RolloutPhase::Running && !grants(&replica));
        replica.advance(delay);
        look(&mut replica, &["late"]);
        look(&mut replica, &[]);
        assert_eq!(last(&replica).phase, RolloutPhase::Paused(PauseReason::Canaries));
    }
}

#[test]
fn the_next_stage_waits_for_the_pods_of_the_last_one() {
    let mut replica = cluster(7);
    let rollback = start_of(Disruption::Rollback { release: release(2).digest }, &[2]);
    let stage = Some(UpgradeStage::Kubelets);
    replica.done(Command::StartRollout(Box::new(StartRollout { stage, ..rollback })));
    disrupt(&mut replica, 2);
    assert_eq!(last(&replica).stage, stage);
    look(&mut replica, &[]);
    assert_eq!(last(&replica).stage, Some(UpgradeStage::Controllers));
}

#[test]
fn an_abort_or_a_failure_ends_the_wait_and_a_former_leader_replaces_no_list() {
    let mut replica = cluster(7);
    replica.done(start(1, &[6, 7], options()));
    replica.done(note(&replica, 6));
    replica.done(grant(&replica, 6));
    assert_eq!(replica.refused(note(&replica, 6)).kind, RefusalKind::Stale);
    replica.done(settle(&replica, 6, Some("no")));
    assert_eq!(last(&replica).pods, AwaitedPods::default());
    replica.done(control(&replica, RolloutAction::Resume));
    disrupt(&mut replica, 7);
    replica.done(control(&replica, RolloutAction::Abort { force: false }));
    assert_eq!(replica.state.rollout(), None);
}

#[test]
fn a_rollout_that_nobody_attends_ends_instead_of_pausing() {
    let mut replica = cluster(7);
    replica.done(Command::StartRollout(Box::new(start_of(Disruption::RestartMachine, &[6]))));
    disrupt(&mut replica, 6);
    look(&mut replica, &["late"]);
    assert!(replica.state.rollout().is_some());
    replica.advance(61_000);
    look(&mut replica, &["late"]);
    assert_eq!(last(&replica).phase, RolloutPhase::Finished);
}

#[test]
fn repairs_other_units_and_older_levels_wait_for_no_pods() {
    let unit = |unit: &str| Disruption::RestartUnit { unit: unit.to_owned() };
    for (level, disruption, expected) in [
        (7, Disruption::RestartNode, true),
        (7, unit("kubelet"), true),
        (7, unit("etcd"), false),
        (7, Disruption::RestartKubelet, false),
        (7, Disruption::Rollback { release: release(2).digest }, false),
        (6, Disruption::RestartNode, false),
    ] {
        let state = cluster(level).state;
        let plan = state.planned_rollout(&start_of(disruption, &[6])).unwrap();
        assert_eq!(state.awaits_pods(&plan), expected, "{level}: {:?}", plan.disruption);
    }
    for (name, command) in samples() {
        assert_eq!(cluster(6).refused(command).kind, RefusalKind::NotEnabled, "{name}");
    }
}
