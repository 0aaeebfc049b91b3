use muster_types::etcd::{EtcdGeneration, EtcdMember, InitialClusterState};

use super::*;
use crate::command::RaiseFeatureLevel;
use crate::etcd::{EtcdAssignment, EtcdMembershipStep, EtcdObservation, next_step};
use crate::fixtures::{ADMIN, OPERATOR, TestReplica, by, etcd_id, etcd_peer, id, remove, report};
use crate::{Command, EtcdChange, MemberReport};

const NEXT: EtcdGeneration = EtcdGeneration(1);

fn begin(number: u64, source: u8, operator: u8) -> Command {
    Command::RestoreEtcd(EtcdRestoreStep::Begin(BeginEtcdRestore {
        id: number,
        source: id(source),
        digest: [7; 32],
        allows_foreign: false,
        by: by(operator),
    }))
}

fn switch(id: u64, generation: EtcdGeneration) -> Command {
    let restored = RestoredEtcd { revision: 5000, previous_data: Some("/before".to_owned()) };
    Command::RestoreEtcd(EtcdRestoreStep::Switch { id, generation, restored })
}

fn abort(id: u64) -> Command {
    Command::RestoreEtcd(EtcdRestoreStep::Fail { id, reason: "aborted".to_owned(), by: by(ADMIN) })
}

/// The commands for the samples of the log.
pub(crate) fn samples() -> [(&'static str, Command); 3] {
    [
        ("restore-begin", begin(1, 1, ADMIN)),
        ("restore-switch", switch(1, NEXT)),
        ("restore-fail", abort(1)),
    ]
}

/// Three nodes, of which the first prepares restore 1.
fn preparing() -> TestReplica {
    let mut replica = TestReplica::with_etcd(3);
    assert_eq!(replica.refused(begin(1, 1, ADMIN)).kind, RefusalKind::NotEnabled);
    for number in 1..=3 {
        let feature_level = Some(ETCD_RESTORE);
        replica.done(Command::Report(MemberReport { feature_level, ..report(number) }));
    }
    let raise = RaiseFeatureLevel { level: ETCD_RESTORE, by: by(ADMIN) };
    replica.done(Command::RaiseFeatureLevel(raise));
    assert_eq!(replica.refused(begin(1, 1, OPERATOR)).kind, RefusalKind::NotAllowed);
    replica.done(begin(1, 1, ADMIN));
    replica
}

fn phase(replica: &TestReplica) -> EtcdRestorePhase<'_> {
    replica.state.etcd_restore().unwrap().1
}

#[test]
fn a_restore_switches_once_and_ends_when_all_nodes_vote() {
    let mut replica = preparing();
    assert_eq!(replica.refused(begin(2, 2, ADMIN)).kind, RefusalKind::Conflict);
    assert_eq!(replica.refused(switch(1, EtcdGeneration(2))).kind, RefusalKind::Stale);
    replica.done(switch(1, NEXT));
    assert_eq!(replica.run(begin(1, 1, ADMIN)), CommandOutcome::Unchanged);
    for late in [switch(1, NEXT), abort(1), begin(1, 2, ADMIN)] {
        assert_eq!(replica.refused(late).kind, RefusalKind::Stale);
    }
    let (generation, initial_state) = (NEXT, InitialClusterState::New);
    let alone = EtcdAssignment::Run {
        generation,
        initial_state,
        initial_cluster: vec![etcd_peer(1, NEXT)],
    };
    assert_eq!(replica.state.etcd().assignment(&id(1)), alone);
    assert_eq!(phase(&replica), EtcdRestorePhase::Starting);
    let member_id = etcd_id(11);
    replica.done(Command::Etcd(EtcdChange::Started { node: id(1), generation, member_id }));
    for (node, member_id) in [(id(2), etcd_id(12)), (id(3), etcd_id(13))] {
        assert_eq!(phase(&replica), EtcdRestorePhase::Joining);
        replica.done(Command::Etcd(EtcdChange::Added { node, generation, member_id }));
        replica.done(Command::Etcd(EtcdChange::Promoted { node, generation, member_id }));
    }
    replica.done(Command::Etcd(EtcdChange::Removed { node: id(3), generation }));
    assert_eq!(phase(&replica), EtcdRestorePhase::Done);
    assert_eq!(replica.restored(), replica.state);
}

#[test]
fn after_an_abort_or_a_recovery_a_late_source_replaces_nothing() {
    for end in [abort(1), Command::Recover(crate::recovery::tests::sample())] {
        let mut replica = preparing();
        replica.done(end);
        assert_eq!(replica.refused(switch(1, NEXT)).kind, RefusalKind::Stale);
        assert_eq!(replica.state.restore_in_progress(), None);
    }
}

#[test]
fn another_node_restores_if_the_source_dies_after_the_switch() {
    let mut replica = preparing();
    replica.done(switch(1, NEXT));
    replica.done(begin(2, 2, ADMIN));
    assert_eq!(replica.state.restored_revision(), 5000);
    replica.done(switch(2, EtcdGeneration(2)));
    assert!(matches!(replica.state.etcd().assignment(&id(1)), EtcdAssignment::Wait { .. }));
}

#[test]
fn a_restore_excludes_a_removal() {
    let refusal = preparing().refused(remove(3));
    assert!(refusal.message.contains("is restoring etcd"), "{refusal}");
}

#[test]
fn the_old_etcd_is_not_taken_for_the_restored_one() {
    let mut replica = preparing();
    replica.done(switch(1, NEXT));
    let step = |generation| {
        let peer = etcd_peer(1, generation);
        let (name, peer_urls, client_urls) = (peer.name.to_string(), vec![peer.url], Vec::new());
        let member = EtcdMember { id: etcd_id(1), name, peer_urls, client_urls, learner: false };
        next_step(&replica.state, &EtcdObservation { members: vec![member], ..Default::default() })
    };
    assert_eq!(step(EtcdGeneration::FIRST), None);
    assert!(matches!(step(NEXT), Some(EtcdMembershipStep::Record(EtcdChange::Started { .. }))));
}

#[test]
fn every_generation_of_a_present_or_removed_node_is_of_this_cluster() {
    let mut replica = preparing();
    replica.done(Command::Recover(crate::recovery::tests::sample()));
    let is_own = |node| replica.state.is_own_peer_url(&etcd_peer(node, EtcdGeneration(9)).url);
    assert_eq!([1, 2, 4].map(is_own), [true, true, false]);
}
