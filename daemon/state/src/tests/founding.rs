use muster_types::{ClusterId, ConfigVersion, LogIndex, OperatorRole};

use super::*;
use crate::command::FoundCluster;
use crate::{ClusterState, TimestampedCommand};

fn cannot_found(change: impl FnOnce(&mut FoundCluster), message: &str) {
    let mut command = found(3);
    change(&mut command);
    let mut replica = TestReplica::new();
    assert_eq!(
        replica.refused(Command::FoundCluster(Box::new(command))),
        refusal(RefusalKind::Invalid, message)
    );
    assert!(replica.state.birth().is_none());
    assert_eq!(replica.state.members().len(), 0);
}

#[test]
fn founding_makes_the_founders_members_and_operators_known() {
    let replica = TestReplica::founded(3);
    let state = &replica.state;
    assert_eq!(state.members().len(), 3);
    assert_eq!(state.control_plane_ids(), [id(1), id(2), id(3)].into());
    assert_eq!(state.birth().unwrap().founders, [id(1), id(2), id(3)]);
    assert_eq!(state.operator(&operator_key(ADMIN)).unwrap().role, OperatorRole::Admin);
    assert!(state.token(&founding_token()).unwrap().founding);
    assert_eq!(state.config_version(), ConfigVersion::FIRST);
    let entry = state.audit().next_back().unwrap();
    assert_eq!((entry.actor.as_str(), entry.action.as_str()), ("cluster", "found-cluster"));
    assert_eq!((entry.subject.as_str(), entry.outcome.as_str()), ("cluster demo", "ok"));
}

#[test]
fn founding_twice_with_the_same_certificate_is_harmless_and_with_another_is_refused() {
    let mut replica = TestReplica::founded(3);
    let before = replica.state.members().cloned().collect::<Vec<_>>();
    assert_eq!(replica.run(Command::FoundCluster(Box::new(found(3)))), CommandOutcome::Unchanged);
    let mut other = found(3);
    other.cluster_id = ClusterId::from_bytes([8; 32]);
    let refused = replica.refused(Command::FoundCluster(Box::new(other)));
    let (ours, theirs) =
        (ClusterId::from_bytes([9; 32]).short(), ClusterId::from_bytes([8; 32]).short());
    assert_eq!(
        refused,
        refusal(
            RefusalKind::AlreadyFounded,
            &format!(
                "this group is already the cluster {ours}; a birth certificate of the cluster \
                 {theirs} cannot found it again"
            )
        )
    );
    assert_eq!(replica.state.members().cloned().collect::<Vec<_>>(), before);
}

#[test]
fn nothing_else_comes_before_founding() {
    let commands = [
        Command::Admit(admit(1, muster_types::Role::Worker)),
        remove(1),
        install(0, 1),
        Command::Report(report(1)),
        create("tokenaaaaa", grant(&[muster_types::Role::Worker])),
    ];
    for command in commands {
        let refused = TestReplica::new().refused(command);
        assert_eq!(
            refused,
            refusal(
                RefusalKind::NotFounded,
                "there is no cluster yet; `musterctl status` shows what each node waits for"
            )
        );
    }
}

#[test]
fn a_wrong_birth_is_refused_with_what_is_wrong() {
    let again = "correct the configuration and start again";
    cannot_found(
        |f| f.founders.clear(),
        &format!("the birth certificate has 0 founders, not 1 to 7; {again}"),
    );
    cannot_found(
        |f| f.founders[1].name = name(1),
        &format!("the birth certificate names a founder twice; {again}"),
    );
    cannot_found(
        |f| f.founders[1].public_key = key(1),
        &format!("the birth certificate names a founder twice; {again}"),
    );
    cannot_found(
        |f| f.certificate.clear(),
        &format!("the birth certificate is not 1 to 65536 bytes long; {again}"),
    );
    cannot_found(
        |f| f.founders[0].addresses.clear(),
        "a node has 1 to 16 addresses, not 0; check machine.network in its configuration",
    );
    cannot_found(
        |f| f.cluster_name.clear(),
        &format!("cluster.clusterName is not 1 to 63 bytes long; {again}"),
    );
    cannot_found(
        |f| f.operators[1].name = f.operators[0].name.clone(),
        &format!("cluster.operators has a name or a key twice; {again}"),
    );
    cannot_found(
        |f| f.operators[1].name.clear(),
        &format!("cluster.operators has a name that is not 1 to 63 bytes long; {again}"),
    );
    cannot_found(
        |f| f.operators = vec![f.operators[0].clone(); 17],
        &format!("cluster.operators has more than 16 entries; {again}"),
    );
}

#[test]
fn the_first_authorities_win() {
    let mut replica = TestReplica::founded(3);
    assert!(replica.state.machine_authorities().is_empty());
    assert_eq!(replica.run(install(0, 1)), CommandOutcome::Done);
    let agreed = replica.state.authorities().cloned();
    assert_eq!(replica.state.machine_authorities().len(), 1);
    assert_eq!(replica.run(install(0, 2)), CommandOutcome::Unchanged);
    assert_eq!(
        replica.refused(install(1, 2)),
        refusal(
            RefusalKind::Conflict,
            "the cluster already has other authorities; discard these and use those"
        )
    );
    assert_eq!(replica.state.authorities().cloned(), agreed);
}

#[test]
fn authorities_in_each_others_places_are_refused() {
    let mut replica = TestReplica::founded(1);
    let Command::InstallAuthorities(mut install) = install(0, 1) else { unreachable!() };
    let authorities = &mut install.authorities;
    std::mem::swap(&mut authorities.machine, &mut authorities.etcd);
    assert_eq!(
        replica.refused(Command::InstallAuthorities(install)),
        refusal(
            RefusalKind::Invalid,
            "expected the machine authority, found one of the kind etcd; create the authorities \
            again"
        )
    );
}

#[test]
fn secrets_are_not_printed() {
    let mut replica = TestReplica::founded(1);
    replica.done(install(0, 1));
    let text = format!("{:?}", replica.state);
    assert!(text.contains("redacted"));
    let key = replica.state.authorities().unwrap().machine.key_pem();
    let pkcs8 = key.lines().nth(1).unwrap();
    assert!(!text.contains(pkcs8));
}

#[test]
fn a_command_of_an_applied_index_is_ignored() {
    let mut state = ClusterState::default();
    let stamped =
        TimestampedCommand { now: START, command: Command::FoundCluster(Box::new(found(3))) };
    assert_eq!(state.apply(LogIndex(5), &stamped), CommandOutcome::Done);
    let before = state.clone();
    let admitted = Command::Admit(admit(4, muster_types::Role::Worker));
    for index in 0..=5 {
        let stamped = TimestampedCommand { now: START, command: admitted.clone() };
        assert_eq!(state.apply(LogIndex(index), &stamped), CommandOutcome::Unchanged);
    }
    assert_eq!(state, before);
}
