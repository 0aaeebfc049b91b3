use muster_pki::authority::AuthorityKind::{Etcd, Machine};
use muster_types::{FeatureLevel, Role};

use super::rollout::{grant, options, settle};
use crate::command::{
    AdmitMember, DeclareDestroyed, RaiseFeatureLevel, RemoveMember, StartRollout,
};
use crate::fixtures::*;
use crate::rollout::Disruption;
use crate::rotation::{ReplacementKeys, RotatedKey, RotationPhase, names};
use crate::{AuditActor, Command, CommandOutcome, MemberReport, QuorumEvidence, RefusalKind};

pub(crate) fn destroyed(node: u8, operator: u8) -> Command {
    Command::DeclareDestroyed(DeclareDestroyed { node: id(node), by: by(operator) })
}

/// Five control-plane nodes and the worker 6.
pub(crate) fn cluster(level: u8) -> TestReplica {
    let (mut replica, level) = (TestReplica::with_etcd(5), FeatureLevel(level));
    for number in 1..=5 {
        replica
            .done(Command::Report(MemberReport { feature_level: Some(level), ..report(number) }));
    }
    replica.done(Command::RaiseFeatureLevel(RaiseFeatureLevel { level, by: by(ADMIN) }));
    replica.done(install(0, 1));
    replica.done(Command::Admit(AdmitMember { feature_level: level, ..admit(6, Role::Worker) }));
    replica
}

fn holders(replica: &TestReplica) -> Vec<String> {
    let state = replica.restored();
    let name = |node| state.tombstone(&node).unwrap().name.clone();
    state.key_holders().map(|(node, keys)| format!("{}: {}", name(node), names(&keys))).collect()
}

fn begin(replica: &mut TestReplica, key: RotatedKey) {
    let Command::InstallAuthorities(new) = install(1, 1) else { unreachable!() };
    let disruption =
        Disruption::Rotate { keys: [key].into(), phase: RotationPhase::Trust, pauses: false };
    let replacement = Some(ReplacementKeys {
        authorities: new.authorities,
        cross_certificate: vec![7],
        encryption_key: None,
    });
    let start = StartRollout::new(replica.index.0, disruption, options(), vec![id(1)], by(ADMIN));
    replica.done(Command::StartRollout(Box::new(StartRollout { replacement, ..start })));
}

fn run_phases(replica: &mut TestReplica, phases: u8) {
    for node in (0..phases).flat_map(|_| 1..=6) {
        if replica.state.member(&id(node)).is_some() {
            replica.done(grant(replica, node));
            replica.done(settle(replica, node, None));
        }
    }
}

#[test]
fn only_the_end_of_a_rotation_that_began_after_the_removal_takes_a_key_away() {
    let mut replica = cluster(6);
    replica.run(remove(5));
    begin(&mut replica, RotatedKey::Authority(Machine));
    replica.run(remove(4));
    run_phases(&mut replica, 2);
    assert_eq!(holders(&replica), ["node-5: machine etcd", "node-4: machine etcd"]);
    run_phases(&mut replica, 1);
    assert_eq!(holders(&replica), ["node-5: etcd", "node-4: machine etcd"]);
    begin(&mut replica, RotatedKey::Authority(Etcd));
    run_phases(&mut replica, 3);
    assert_eq!(holders(&replica), ["node-4: machine"]);
    replica.done(enable_kubernetes("10.244.0.0/16", 1));
    assert_eq!(holders(&replica)[0], "node-5: kubernetes front-proxy service-account");
}

#[test]
fn only_an_admin_declares_a_machine_destroyed() {
    let mut replica = cluster(6);
    replica.run(remove(6));
    replica.run(remove(5));
    assert_eq!(holders(&replica), ["node-5: machine etcd"]);
    assert_eq!(replica.refused(destroyed(5, OPERATOR)).kind, RefusalKind::NotAllowed);
    assert_eq!(replica.state.find_removed("node-5"), Ok(id(5)));
    assert_eq!(replica.state.find_removed("node-4").unwrap_err().kind, RefusalKind::NotAMember);
    replica.done(destroyed(5, ADMIN));
    assert_eq!(holders(&replica), [""; 0]);
    assert_eq!(replica.run(destroyed(5, ADMIN)), CommandOutcome::Unchanged);
}

#[test]
fn a_removal_at_a_released_level_records_no_keys() {
    let mut replica = cluster(5);
    replica.run(remove(5));
    assert!(replica.state.is_removed(&id(5)) && replica.state.key_holders.is_empty());
}

#[test]
fn only_a_node_whose_data_the_others_have_is_ordered_to_erase_its_keys() {
    let evidence = QuorumEvidence {
        leader: id(1),
        voters: (1..=5).map(id).collect(),
        acknowledged: (1..=4).map(id).collect(),
        etcd_silent: [].into(),
    };
    let of = |node| RemoveMember::new(id(node), by(ADMIN));
    let mut replica = cluster(7);
    let state = &replica.state;
    assert!(state.may_erase_keys(&evidence, &of(4)));
    assert!(!state.may_erase_keys(&evidence, &of(5)), "a silent node");
    assert!(!state.may_erase_keys(&evidence, &of(6)), "a worker");
    assert!(!state.may_erase_keys(&evidence, &RemoveMember { force: true, ..of(4) }));
    assert!(!cluster(6).state.may_erase_keys(&evidence, &of(4)));

    replica.run(Command::Remove(RemoveMember { erases_keys: true, ..of(4) }));
    replica.run(remove(5));
    assert_eq!([4, 5].map(|node| replica.restored().must_erase_keys(&id(node))), [true, false]);
    let confirmation = DeclareDestroyed { node: id(4), by: AuditActor::Node(id(4)) };
    replica.done(Command::DeclareDestroyed(confirmation));
    assert_eq!(holders(&replica), ["node-5: machine etcd"]);
}
