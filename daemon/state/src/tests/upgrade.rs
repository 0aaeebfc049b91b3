use std::time::Duration;

use muster_release::Version;
use muster_types::kubernetes::UpgradeStage::{ApiServers, Controllers, Kubelets};
use muster_types::{FeatureLevel, Role};

use super::rollout::{cluster, control, grant, last, observed, options, settle, step};
use crate::command::{
    AddRelease, ControlRollout, RemoveMember, RemoveRelease, RolloutAction, RolloutStep,
    StartRollout, StateCheckpoint,
};
use crate::fixtures::*;
use crate::limits::MAX_AUDIT_OPERATORS;
use crate::rollout::*;
use crate::{Command, MemberReport, Release};

fn fitting() -> Release {
    Release { feature_level: FeatureLevel(3), ..release(2) }
}

/// Returns a cluster with this release, and the command that upgrades a control-plane node and a worker.
fn plan(release: Release) -> (TestReplica, Command) {
    let (mut replica, disruption) = (cluster(), Disruption::Upgrade { release: release.digest });
    replica.done(Command::AddRelease(Box::new(AddRelease { release, by: by(ADMIN) })));
    let start = StartRollout::new(1, disruption, options(), vec![id(2), id(4)], by(OPERATOR));
    (replica, Command::StartRollout(Box::new(start)))
}

#[test]
fn a_downgrade_a_skipped_version_and_a_blocked_one_are_refused() {
    for (release, reason) in [
        (release(2), "supports feature level 2, and the cluster uses 3"),
        (Release { upgrade_from: Version::new(0, 1, 5), ..fitting() }, "node-4 (0.1.0)"),
        (Release { blocked: vec![Version::new(0, 1, 0)], ..fitting() }, "node-4 (0.1.0)"),
    ] {
        let (mut replica, start) = plan(release);
        let refusal = replica.refused(start);
        assert!(refusal.message.contains(reason), "{refusal}");
        assert_eq!(replica.state.rollouts().count(), 0);
    }
}

/// The bug: with some hundred names, the refusal exceeded the limit of gRPC's headers and never arrived.
#[test]
fn a_refusal_counts_the_nodes_that_it_does_not_name() {
    let (mut replica, _) = plan(Release { upgrade_from: Version::new(0, 1, 5), ..fitting() });
    for number in 100..200 {
        replica.run(Command::Admit(admit(number, Role::Worker)));
    }
    let disruption = Disruption::Upgrade { release: fitting().digest };
    let nodes = (100..200).map(id).collect();
    let start = StartRollout::new(1, disruption, options(), nodes, by(OPERATOR));
    let refusal = replica.refused(Command::StartRollout(Box::new(start)));
    assert!(refusal.message.contains("node-107 (0.1.0) and 92 more: it needs"), "{refusal}");
}

#[test]
fn an_older_version_is_named_although_it_can_read_the_data() {
    let check = |version| {
        let (replica, _) =
            plan(Release { version, upgrade_from: Version::new(0, 0, 1), ..fitting() });
        replica.state.check_not_older(&fitting().digest, &[id(4)])
    };
    assert_eq!(check(Version::new(0, 1, 0)), Ok(()));
    let refusal = check(Version::new(0, 0, 9)).unwrap_err();
    assert!(refusal.message.contains("0.0.9 is older than 0.1.0, which node-4 runs"), "{refusal}");
}

#[test]
fn no_node_is_touched_until_all_have_the_release_and_that_hides_no_other_gate() {
    let (mut replica, start) = plan(fitting());
    replica.done(start);
    let holds = |node| {
        Command::Report(MemberReport { releases: [fitting().digest].into(), ..report(node) })
    };
    let decide = |replica: &TestReplica, alarms| {
        next_step(
            &replica.state,
            last(replica),
            &RolloutObservation { alarms, ..observed() },
            replica.now,
        )
    };
    replica.done(holds(2));
    let missing = "node-4 must fetch the release first (`musterctl release list`)".to_owned();
    assert_eq!(decide(&replica, vec![]), RolloutDecision::Wait(vec![missing.clone()]));
    assert_eq!(
        decide(&replica, vec!["alarm".into()]),
        RolloutDecision::Wait(vec![missing, "alarm".into()])
    );
    replica.done(holds(4));
    assert!(matches!(
        decide(&replica, vec![]),
        RolloutDecision::Propose(RolloutStep::Grant { .. })
    ));
}

/// The bug: `rollout list` showed the digest.
#[test]
fn an_upgrade_is_shown_with_its_version_after_the_release_was_removed() {
    let (mut replica, start) = plan(fitting());
    replica.done(start);
    let shown = |replica: &TestReplica| view::rollout(&replica.state, last(replica)).disruption;
    let before = shown(&replica);
    let (rollout, action) = (last(&replica).id, RolloutAction::Abort { force: false });
    replica.done(Command::ControlRollout(ControlRollout { rollout, action, by: by(ADMIN) }));
    replica.done(Command::RemoveRelease(RemoveRelease { digest: fitting().digest, by: by(ADMIN) }));
    assert_eq!(shown(&replica), before);

    // A later bug: the version was parsed from an audit entry, and was lost with it.
    let other = release(3);
    for _ in 0..MAX_AUDIT_OPERATORS / 2 {
        let add = AddRelease { release: other.clone(), by: by(OPERATOR) };
        replica.done(Command::AddRelease(Box::new(add)));
        replica
            .done(Command::RemoveRelease(RemoveRelease { digest: other.digest, by: by(OPERATOR) }));
    }
    assert!(replica.state.audit().all(|entry| entry.index != rollout));
    assert_eq!(shown(&replica), before);
    assert_eq!(replica.state.version_of(&other.digest), None, "no rollout names it");
}

#[test]
fn a_failure_during_a_pause_is_its_first_reason() {
    let (mut replica, start) = plan(fitting());
    replica.done(start);
    replica.done(grant(&replica, 2));
    replica.advance(61_000);
    replica.done(step(&replica, RolloutStep::Halt { reason: "it is late".into() }));
    replica.done(settle(&replica, 2, Some("it fell back")));
    assert_eq!(
        view::rollout(&replica.state, last(&replica)).reason,
        "node-2 has failed; it is late"
    );
}

#[test]
fn a_diverged_replica_and_a_leftover_member_of_etcd_close_the_gate() {
    let mut replica = cluster();
    let gate = |replica: &TestReplica| {
        obstacles(&replica.state, &observed(), &id(2), (SettleTime(Duration::ZERO), true))
    };
    replica.done(Command::Checkpoint);
    let own = replica.state.checkpoint().unwrap();
    for (node, digest) in [(1, own.digest), (2, own.digest), (3, 0)] {
        assert_eq!(replica.state.agrees_with(&id(node)), None);
        replica.done(Command::Report(MemberReport {
            checkpoint: Some(StateCheckpoint { digest, ..own }),
            ..report(node)
        }));
        assert_eq!(replica.state.agrees_with(&id(node)), Some(node != 3));
    }
    assert_eq!(gate(&replica), ["node-3 has another state than the others"]);
    replica.done(Command::Remove(RemoveMember::new(id(3), by(ADMIN))));
    assert_eq!(gate(&replica), ["node-3 is still a member of etcd"]);
}

/// Returns a cluster that upgrades two control-plane nodes and a worker in stages.
fn in_stages(options: RolloutOptions) -> TestReplica {
    let (mut replica, Command::StartRollout(start)) = plan(fitting()) else { unreachable!() };
    let nodes = [2, 3, 4].map(id).to_vec();
    let start = StartRollout { nodes, options, stage: Some(ApiServers), ..*start };
    replica.done(Command::StartRollout(Box::new(start)));
    for node in 2..=4 {
        replica.done(Command::Report(MemberReport {
            releases: [fitting().digest].into(),
            ..report(node)
        }));
    }
    replica
}

#[test]
fn each_stage_passes_the_whole_control_plane_and_the_canaries_pause_once() {
    let mut replica = in_stages(RolloutOptions { canaries: Some(1), ..options() });
    let (mut order, mut pauses) = (Vec::new(), 0);
    while let Some(rollout) = replica.state.rollout().cloned() {
        let decision = next_step(&replica.state, &rollout, &observed(), replica.state.now());
        let RolloutDecision::Propose(RolloutStep::Grant { node, .. }) = decision else {
            assert_eq!(rollout.phase, RolloutPhase::Paused(PauseReason::Canaries), "{decision:?}");
            replica.done(control(&replica, RolloutAction::Resume));
            pauses += 1;
            continue;
        };
        let number = (2..=4).find(|number| id(*number) == node).unwrap();
        order.push((rollout.stage.unwrap(), number));
        replica.done(grant(&replica, number));
        replica.done(settle(&replica, number, None));
    }
    let control_plane = [ApiServers, Controllers, Kubelets].map(|stage| [(stage, 2), (stage, 3)]);
    assert_eq!(order, [control_plane.as_flattened(), &[(Kubelets, 4)]].concat());
    assert_eq!((pauses, &last(&replica).phase), (1, &RolloutPhase::Finished));
}

#[test]
fn a_marked_node_is_drained_only_in_the_stage_of_its_kubelet() {
    let (replica, Command::StartRollout(start)) = plan(fitting()) else { unreachable!() };
    // The plan puts the worker last.
    let (nodes, drains) = ([4, 2, 3].map(id).to_vec(), vec![true, false, true]);
    let start = StartRollout { nodes, drains, ..*start };
    let mut rollout = replica.state.planned_rollout(&start).unwrap();
    assert_eq!(Command::StartRollout(Box::new(start)).feature_level(), FeatureLevel(4));
    assert_eq!(rollout.draining().count(), 0, "no node holds the slot");
    for node in &mut rollout.nodes {
        node.progress = NodeProgress::Disrupted { instance: 1 };
    }
    let mut drained_in = |stage| {
        rollout.stage = stage;
        rollout.draining().map(|node| node.node).collect::<Vec<_>>()
    };
    assert_eq!([drained_in(Some(ApiServers)), drained_in(Some(Controllers))], [[]; 2]);
    assert_eq!([drained_in(Some(Kubelets)), drained_in(None)], [[id(3), id(4)]; 2]);
    (rollout.options.reboots, rollout.stage) = (true, Some(ApiServers));
    assert_eq!(rollout.draining().count(), 2, "an image reboots the node in the first stage");
}

#[test]
fn an_api_server_that_stays_old_needs_a_resume_of_its_own() {
    let skip = |node| RolloutAction::Skip { node: id(node) };
    for (has_one, actions) in [
        (true, vec![RolloutAction::Resume]),
        (true, vec![skip(3), RolloutAction::Resume]),
        (false, vec![skip(2), RolloutAction::Resume]),
    ] {
        let mut replica = in_stages(options());
        for (node, failure) in has_one.then_some((2, None)).into_iter().chain([(3, Some("broken"))])
        {
            replica.done(grant(&replica, node));
            replica.done(settle(&replica, node, failure));
        }
        for action in actions {
            replica.done(control(&replica, action));
        }
        let shown = view::rollout(&replica.state, last(&replica));
        assert!(shown.reason.contains("is not upgraded"), "{shown:?}");
        assert_eq!(last(&replica).stage, Some(ApiServers), "a retry is still in this stage");
        let mut retried = replica.clone();
        retried.done(control(&retried, RolloutAction::Retry));
        assert_eq!(last(&retried).stage, Some(ApiServers));
        replica.done(control(&replica, RolloutAction::Resume));
        assert_eq!(last(&replica).stage, Some(if has_one { Controllers } else { Kubelets }));
        assert!(
            last(&replica).phase == RolloutPhase::Running && last(&replica).has_upgraded_a_node()
        );
    }
}

/// Returns a cluster that rolls two control-plane nodes and a worker back in stages.
fn back_in_stages() -> TestReplica {
    let (mut replica, Command::StartRollout(start)) = plan(fitting()) else { unreachable!() };
    let (nodes, disruption) =
        ([2, 3, 4].map(id).to_vec(), Disruption::Rollback { release: fitting().digest });
    let start = StartRollout { disruption, nodes, stage: Some(Kubelets), ..*start };
    replica.done(Command::StartRollout(Box::new(start)));
    replica
}

/// The bug: each node went back at once, so the controllers of the others were newer than its API server.
#[test]
fn a_rollback_passes_the_stages_backwards() {
    let mut replica = back_in_stages();
    for stage in [Kubelets, Controllers, ApiServers] {
        for node in [2, 3] {
            assert_eq!(last(&replica).stage, Some(stage));
            assert_eq!(last(&replica).is_past_first_stage(), stage != Kubelets);
            replica.done(grant(&replica, node));
            replica.done(settle(&replica, node, None));
        }
    }
    replica.done(grant(&replica, 4));
    replica.done(settle(&replica, 4, None));
    assert_eq!(last(&replica).phase, RolloutPhase::Finished);
}

#[test]
fn a_rollback_that_has_left_a_node_out_pauses_before_the_api_servers() {
    let mut replica = back_in_stages();
    replica.done(control(&replica, RolloutAction::Skip { node: id(3) }));
    for _ in [Kubelets, Controllers] {
        replica.done(grant(&replica, 2));
        replica.done(settle(&replica, 2, None));
    }
    let shown = view::rollout(&replica.state, last(&replica));
    assert!(shown.reason.starts_with("node-3 is not rolled back"), "{shown:?}");
    assert_eq!(last(&replica).stage, Some(Controllers));
    replica.done(control(&replica, RolloutAction::Resume));
    assert_eq!(last(&replica).stage, Some(ApiServers));
}

#[test]
fn a_removed_node_is_no_old_api_server() {
    let mut replica = in_stages(options());
    replica.done(grant(&replica, 2));
    replica.done(settle(&replica, 2, None));
    replica.run(Command::Remove(RemoveMember::new(id(3), by(ADMIN))));
    assert_eq!(
        (last(&replica).stage, &last(&replica).phase),
        (Some(Controllers), &RolloutPhase::Running)
    );
}
