//! Shutdowns and resets.

use muster_types::etcd::{EtcdGeneration, EtcdMember};

use super::rollout::{cluster, grant, last, observed, options};
use crate::command::{
    ControlRollout, RecordAudit, RemoveMember, RolloutAction, RolloutStep, StartRollout,
};
use crate::etcd::{self, EtcdMembershipStep, EtcdObservation};
use crate::fixtures::*;
use crate::rollout::*;
use crate::{AuditAction, AuditActor, Command, EtcdChange, PowerAction, RefusalKind};

const RESET: Disruption = Disruption::Reset { then: PowerAction::Reboot };

fn start(disruption: Disruption, nodes: &[u8], operator: u8) -> Command {
    let nodes = nodes.iter().copied().map(id).collect();
    let start = StartRollout::new(1, disruption, options(), nodes, by(operator));
    Command::StartRollout(Box::new(start))
}

fn control(replica: &mut TestReplica, action: RolloutAction) {
    let rollout = last(replica).id;
    replica.done(Command::ControlRollout(ControlRollout { rollout, action, by: by(ADMIN) }));
}

fn remove(replica: &mut TestReplica, node: u8, by: AuditActor) -> Option<PowerAction> {
    replica.run(Command::Remove(RemoveMember::new(id(node), by)));
    replica.restored().tombstone(&id(node)).unwrap().reset
}

/// Decides while node 4 is not healthy, and has or has not carried out its order.
fn decide(replica: &TestReplica, is_done: bool) -> RolloutDecision {
    let mut observed = observed();
    let health = observed.nodes.get_mut(&id(4)).unwrap();
    (health.waiting_for, health.disrupted) =
        (Some("its kubelet".into()), is_done.then_some(Ok(())));
    next_step(&replica.state, last(replica), &observed, replica.now)
}

/// The bug: a node with a broken kubelet kept the slot, also after an abort.
#[test]
fn a_node_that_gives_its_order_up_frees_the_slot_although_it_is_not_healthy() {
    let mut replica = cluster();
    replica.done(start(Disruption::Reboot { os: None }, &[4], ADMIN));
    replica.done(grant(&replica, 4));
    for (failure, is_freed) in [(NOT_DRAINED, true), (NOT_DISRUPTED, true), ("its driver", false)] {
        let mut observed = observed();
        let health = observed.nodes.get_mut(&id(4)).unwrap();
        health.waiting_for = Some("its kubelet".into());
        health.disrupted = Some(Err(format!("{failure}: a reason")));
        let next = next_step(&replica.state, last(&replica), &observed, replica.now);
        assert_eq!(
            matches!(next, RolloutDecision::Propose(RolloutStep::FreeSlot { .. })),
            is_freed
        );
    }
}

#[test]
fn a_machine_that_is_off_keeps_the_slot_without_a_deadline() {
    let mut replica = cluster();
    replica.done(start(Disruption::Shutdown, &[4, 5], ADMIN));
    replica.done(grant(&replica, 4));
    replica.advance(3_600_000);
    let mut off = observed();
    off.nodes.remove(&id(4));
    let next = next_step(&replica.state, last(&replica), &off, replica.now);
    assert_eq!(next, RolloutDecision::Wait(vec![format!("node-4 {IS_OFF}")]));
    assert!(matches!(decide(&replica, true), RolloutDecision::Wait(_)), "it boots");
    let still_on = decide(&replica, false);
    assert!(matches!(still_on, RolloutDecision::Propose(RolloutStep::Halt { .. })));
    let healthy = next_step(&replica.state, last(&replica), &observed(), replica.now);
    assert!(format!("{healthy:?}").contains("node-4 is not switched off yet"), "{healthy:?}");
}

#[test]
fn a_reset_is_for_admins_and_one_node_that_is_not_the_last() {
    let mut replica = cluster();
    for disruption in [RESET, Disruption::Shutdown] {
        assert_eq!(
            replica.refused(start(disruption, &[4], OPERATOR)).kind,
            RefusalKind::NotAllowed
        );
    }
    assert_eq!(replica.refused(start(RESET, &[4, 5], ADMIN)).kind, RefusalKind::Invalid);
    let refusal = TestReplica::with_etcd(1).refused(start(RESET, &[1], ADMIN));
    assert_eq!(refusal.kind, RefusalKind::LastControlPlane);
}

#[test]
fn only_the_drained_holder_of_a_running_reset_is_removed_and_told_to_delete_its_state() {
    let mut replica = cluster();
    replica.done(start(RESET, &[4], ADMIN));
    replica.done(grant(&replica, 4));
    assert!(matches!(decide(&replica, false), RolloutDecision::Wait(_)));
    control(&mut replica, RolloutAction::Pause);
    assert!(matches!(decide(&replica, true), RolloutDecision::Wait(_)));
    control(&mut replica, RolloutAction::Resume);
    assert_eq!(decide(&replica, true), RolloutDecision::Remove(id(4)));
    assert_eq!(
        (
            remove(&mut replica, 5, AuditActor::Cluster),
            remove(&mut replica, 4, AuditActor::Cluster)
        ),
        (None, Some(PowerAction::Reboot))
    );
    let progress: Vec<_> = last(&replica).nodes.iter().map(|node| node.progress.clone()).collect();
    assert_eq!(progress, [NodeProgress::Done]);
    assert_eq!(replica.state.rollout(), None);
}

/// The bug: the rollout showed its id, and `status` took its question for its order as an attempt to return.
#[test]
fn a_node_that_was_reset_keeps_its_name_and_is_not_listed_as_refused() {
    let mut replica = cluster();
    replica.done(start(RESET, &[4], ADMIN));
    replica.done(grant(&replica, 4));
    remove(&mut replica, 4, AuditActor::Cluster);
    assert_eq!(view::rollout(&replica.state, last(&replica)).nodes[0].name, "node-4");
    remove(&mut replica, 5, by(ADMIN));
    for number in [4, 5] {
        replica.done(Command::RecordAudit(RecordAudit {
            by: id(1),
            operator: None,
            action: AuditAction::RefuseStranger.to_string(),
            subject: format!("10.0.0.9 as node node-{number}"),
            outcome: "refused: a removed node asked for a certificate".to_owned(),
            address: None,
            is_denial: false,
        }));
    }
    let refused = crate::view::recent_refusals(&replica.state, replica.now);
    let subjects: Vec<_> = refused.into_iter().map(|entry| entry.subject).collect();
    assert_eq!(subjects, ["10.0.0.9 as node node-5"]);
}

#[test]
fn an_aborted_reset_frees_the_slot_and_an_operators_removal_deletes_nothing() {
    let mut replica = cluster();
    replica.done(start(RESET, &[4], ADMIN));
    replica.done(grant(&replica, 4));
    control(&mut replica, RolloutAction::Abort { force: false });
    let next = decide(&replica, true);
    assert!(matches!(
        next,
        RolloutDecision::Propose(RolloutStep::FreeSlot { failure: Some(_), .. })
    ));
    assert_eq!(remove(&mut replica, 4, by(ADMIN)), None);
}

/// The bug: the abort succeeded while the leader collected evidence, and the node deleted its data.
#[test]
fn a_pause_or_an_abort_ends_a_removal_that_is_decided_already() {
    for action in [RolloutAction::Pause, RolloutAction::Abort { force: false }] {
        let mut replica = cluster();
        replica.done(start(RESET, &[4], ADMIN));
        replica.done(grant(&replica, 4));
        let remove = RemoveMember::new(id(4), AuditActor::Cluster);
        let decide = |state| crate::decide_removal(state, &observed().evidence, &remove);
        let before = replica.state.clone();
        control(&mut replica, action);
        decide(&before).unwrap();
        assert_eq!(decide(&replica.state).unwrap_err().kind, RefusalKind::NotNow);
    }
}

/// The bug: etcd's plan added the node again while the leader was committing its removal.
#[test]
fn the_plan_of_etcd_does_not_add_a_node_again_while_its_reset_runs() {
    let mut replica = cluster();
    replica.done(start(RESET, &[3], ADMIN));
    replica.done(grant(&replica, 3));
    let generation = EtcdGeneration::FIRST;
    replica.done(Command::Etcd(EtcdChange::Removed { node: id(3), generation }));
    let member = |number: u8| EtcdMember {
        id: etcd_id(number.into()),
        name: name(number).to_string(),
        peer_urls: vec![etcd_peer(number, generation).url],
        client_urls: Vec::new(),
        learner: false,
    };
    let seen = EtcdObservation {
        members: vec![member(1), member(2)],
        healthy: [etcd_id(1), etcd_id(2)].into(),
        answering: (1..=3).map(id).collect(),
        is_learner_stalled: false,
    };
    assert_eq!(etcd::next_step(&replica.state, &seen), None);
    control(&mut replica, RolloutAction::Abort { force: false });
    let step = etcd::next_step(&replica.state, &seen);
    assert!(matches!(step, Some(EtcdMembershipStep::Add { node, .. }) if node == id(3)));
}
