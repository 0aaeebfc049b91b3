use std::collections::BTreeSet;

use muster_pki::authority::AuthorityKind::{Etcd, Kubernetes, Machine};
use muster_pki::encryption_key::EncryptionKey;
use muster_types::etcd::EtcdGeneration;
use muster_types::{DurationMillis, FeatureLevel, OperatorRole};

use super::*;
use crate::Command;
use crate::backup_key::tests::set;
use crate::command::{BeginEtcdRestore, EtcdRestoreStep, FoundCluster, RestoredEtcd};
use crate::fixtures::{
    ADMIN, OPERATOR, START, TestReplica, by, enable_kubernetes, etcd_id, found, id, install,
    operator_key, report,
};
use crate::rotation::{ReplacementKeys, RotatedKey};
use crate::tests::key_holders::cluster;
use crate::{EtcdChange, MemberReport};

const FORMER: ClusterId = ClusterId::from_bytes([9; 32]);

/// The first admin of the new cluster.
const OWNER: u8 = 210;

fn lost() -> TestReplica {
    let mut replica = cluster(7);
    replica.done(enable_kubernetes("10.200.0.0/16", 1));
    replica
}

fn founding() -> Command {
    let owner = Operator::of_founding(operator_key(OWNER), "owner".to_owned(), OperatorRole::Admin);
    Command::FoundCluster(Box::new(FoundCluster {
        cluster_id: ClusterId::from_bytes([8; 32]),
        operators: vec![owner],
        rebuild_of: Some(FORMER),
        ..found(1)
    }))
}

fn waiting() -> TestReplica {
    let mut replica = TestReplica::new();
    replica.done(founding());
    replica.done(install(1, 1));
    let feature_level = Some(FeatureLevel(7));
    replica.done(Command::Report(MemberReport { feature_level, ..report(1) }));
    replica
}

fn request(inherited: InheritedState, digest: u8) -> BeginRebuild {
    BeginRebuild {
        cluster_id: FORMER,
        backup: RestoredBackup { digest: [digest; 32], taken_at: START, members: [id(6)].into() },
        inherited,
        cross_certificates: vec![vec![1]],
        config_files: [("a.yaml".to_owned(), format!("# {digest}"))].into(),
        by: by(OWNER),
    }
}

fn begin(of: &ClusterState, digest: u8) -> Command {
    Command::BeginRebuild(Box::new(request(of.backed_up().unwrap().inherited, digest)))
}

fn finish(digest: u8) -> Command {
    Command::FinishRebuild(FinishRebuild { digest: [digest; 32], by: by(OWNER) })
}

/// The commands for the samples of the log.
pub(crate) fn samples() -> [(&'static str, Command); 4] {
    let operator = Operator::of_founding(operator_key(ADMIN), "a".to_owned(), OperatorRole::Admin);
    let inherited =
        InheritedState { operators: vec![operator], kubernetes: None, backup_key: None };
    [
        ("found-rebuild", founding()),
        ("begin-rebuild", Command::BeginRebuild(Box::new(request(inherited, 1)))),
        ("finish-rebuild", finish(1)),
        ("set-backup-key", set(Some("age1sample"), true, ADMIN)),
    ]
}

/// Returns a cluster in this phase of a rotation of all keys, counted from 1.
pub(crate) fn rotating(phase: usize) -> ClusterState {
    let mut state = lost().state;
    let Command::InstallAuthorities(new) = install(1, 1) else { unreachable!() };
    let keys = [Machine, Kubernetes].map(RotatedKey::Authority);
    let keys = keys.into_iter().chain([RotatedKey::ServiceAccount, RotatedKey::Secrets]).collect();
    let new = ReplacementKeys {
        authorities: new.authorities,
        cross_certificate: vec![7],
        encryption_key: Some(EncryptionKey::generate()),
    };
    state.begin_rotation(&keys, &new);
    for _ in 1..phase {
        state.advance_rotation();
    }
    state
}

fn begin_etcd(replica: &TestReplica, digest: u8) -> Command {
    Command::RestoreEtcd(EtcdRestoreStep::Begin(BeginEtcdRestore {
        id: replica.state.last_restore_id() + 1,
        source: id(1),
        digest: [digest; 32],
        allows_foreign: true,
        by: by(OWNER),
    }))
}

fn restore_etcd(replica: &mut TestReplica, digest: u8) {
    replica.done(begin_etcd(replica, digest));
    let number = replica.state.last_restore_id();
    let generation = EtcdGeneration(number.try_into().unwrap());
    let restored = RestoredEtcd { revision: 5000, previous_data: None };
    replica.done(Command::RestoreEtcd(EtcdRestoreStep::Switch {
        id: number,
        generation,
        restored,
    }));
    assert_eq!(replica.refused(finish(digest)).kind, RefusalKind::Stale);
    let member_id = etcd_id(number);
    replica.done(Command::Etcd(EtcdChange::Started { node: id(1), generation, member_id }));
}

#[test]
fn kubernetes_waits_until_etcd_serves_the_data_of_the_same_backup() {
    let (lost, mut new) = (lost().state, waiting());
    assert_eq!(new.refused(enable_kubernetes("10.244.0.0/16", 1)).kind, RefusalKind::Conflict);
    assert_eq!(new.refused(finish(1)).kind, RefusalKind::Stale);
    new.done(begin(&lost, 1));
    assert_eq!(new.run(begin(&lost, 1)), CommandOutcome::Unchanged);
    restore_etcd(&mut new, 2);
    assert_eq!(new.refused(finish(1)).kind, RefusalKind::Stale);
    restore_etcd(&mut new, 1);
    assert!(new.restored().awaits_restore());
    new.done(finish(1));
    assert!(!new.restored().awaits_restore());
    for repeated in [begin(&lost, 1), finish(1)] {
        assert_eq!(new.run(repeated), CommandOutcome::Unchanged);
    }
    assert_eq!(new.refused(begin(&lost, 2)).kind, RefusalKind::Conflict);
    assert!(new.state.backup_in_etcd().is_some());
    new.done(begin_etcd(&new, 1));
    assert!(new.state.backup_in_etcd().is_none());
}

#[test]
fn only_an_admin_of_a_cluster_that_waits_for_this_backup_begins() {
    let mut lost = lost();
    let own = request(lost.state.backed_up().unwrap().inherited, 1);
    let changed = |change: &dyn Fn(&mut BeginRebuild)| {
        let mut begin = own.clone();
        change(&mut begin);
        Command::BeginRebuild(Box::new(begin))
    };
    assert_eq!(lost.refused(changed(&|it| it.by = by(ADMIN))).kind, RefusalKind::Conflict);
    assert_eq!(lost.refused(changed(&|it| it.by = by(OPERATOR))).kind, RefusalKind::NotAllowed);
    let mut new = waiting();
    let other = changed(&|it| it.cluster_id = ClusterId::from_bytes([1; 32]));
    assert_eq!(new.refused(other).kind, RefusalKind::Conflict);
    let large = changed(&|it| it.config_files = [(String::new(), "#".repeat(1 << 20))].into());
    assert_eq!(new.refused(large).kind, RefusalKind::Invalid);
    assert_eq!((new.state.operators().count(), new.state.kubernetes()), (1, None));
}

#[test]
fn the_keys_of_kubernetes_return_in_every_phase_and_those_of_muster_do_not() {
    for lost in [lost().state].into_iter().chain((1..=4).map(rotating)) {
        let mut new = waiting();
        let own = [Machine, Etcd].map(|kind| new.state.trusted(kind));
        new.done(begin(&lost, 1));
        let mut new = new.restored();
        assert_eq!(new.encryption_keys(), lost.encryption_keys());
        assert_eq!(new.kubernetes_network(), lost.kubernetes_network());
        for key in [RotatedKey::Authority(Kubernetes), RotatedKey::ServiceAccount] {
            assert_eq!(new.trusted_pem(key), lost.trusted_pem(key));
        }
        new.rebuild = None;
        // The owner has no file with the key for Secrets.
        if let Some(keys) = new.rotation().map(|rotation| rotation.keys.clone()) {
            assert_eq!(new.check_rotation(&keys, None), Ok(lost.rotation().unwrap().phase));
        }
        while new.advance_rotation().is_some() {}
        assert_eq!([Machine, Etcd].map(|kind| new.trusted(kind)), own);
    }
}

#[test]
fn operators_return_with_their_limits_and_another_backup_replaces_them() {
    let (mut lost, mut new) = (lost().state, waiting());
    let guest = lost.operators.get_mut(&operator_key(OPERATOR)).unwrap();
    (guest.ttl, guest.changed_at) = (Some(DurationMillis::from_millis(5)), START);
    let end = guest.expires_at();
    let namesake = Operator::of_founding(operator_key(9), "owner".to_owned(), OperatorRole::Reader);
    lost.operators.insert(namesake.public_key, namesake);
    new.advance(1000);
    new.done(begin(&lost, 1));
    assert_eq!(new.state.operator(&operator_key(OPERATOR)).unwrap().expires_at(), end);
    assert_eq!(new.state.operator_by_name("owner").unwrap().public_key, operator_key(OWNER));
    assert_eq!(new.state.operators().count(), 4);

    lost.operators.retain(|key, _| *key == operator_key(ADMIN));
    new.done(begin(&lost, 2));
    let keys: BTreeSet<_> = new.state.operators().map(|one| one.public_key).collect();
    assert_eq!(keys, [ADMIN, OWNER].map(operator_key).into());
    assert_eq!(new.state.current_revision().unwrap().files["a.yaml"], "# 2");
}

#[test]
fn the_key_for_backups_returns_unless_the_new_cluster_has_one() {
    let mut lost = lost();
    lost.done(set(Some("age1old"), true, ADMIN));
    for own in [None, Some("age1new")] {
        let mut new = waiting();
        new.done(set(own, false, OWNER));
        new.done(begin(&lost.state, 1));
        assert_eq!(new.state.backup_key(), own.or(Some("age1old")));
    }
}
