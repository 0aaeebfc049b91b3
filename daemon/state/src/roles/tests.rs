use muster_types::FeatureLevel;

use super::*;
use crate::command::StartRollout;
use crate::etcd::EtcdAssignment;
use crate::fixtures::*;
use crate::rollout::Disruption;
use crate::tests::key_holders::cluster;
use crate::{Command, EtcdChange};

pub(crate) fn roles(
    decided_index: LogIndex,
    demote: Option<u8>,
    promote: Option<u8>,
) -> ChangeRoles {
    let promote =
        promote.map(|number| Promotion { node: id(number), feature_level: FeatureLevel(6) });
    ChangeRoles { demote: demote.map(id), promote, by: by(ADMIN), decided_index }
}

pub(crate) fn change(decided_index: LogIndex, demote: Option<u8>, promote: Option<u8>) -> Command {
    Command::ChangeRoles(roles(decided_index, demote, promote))
}

pub(crate) fn standby(number: u8, is_standby: bool) -> Command {
    Command::SetStandby(SetStandby { node: id(number), is_standby, by: by(ADMIN) })
}

pub(crate) fn node_file(number: u8, summary: &str) -> Command {
    Command::RecordNodeFile(RecordNodeFile { node: id(number), summary: summary.to_owned() })
}

#[test]
fn a_node_file_is_kept_while_healing_may_change_the_role_of_its_node() {
    cluster(6).refused(node_file(5, "a"));
    let mut replica = cluster(7);
    replica.refused(node_file(6, "b"));
    replica.refused(node_file(5, &"a".repeat(MAX_NODE_FILE + 1)));
    replica.done(standby(6, true));
    replica.done(node_file(5, "a"));
    replica.done(node_file(6, "b"));
    let promote = Some(Promotion { node: id(6), feature_level: FeatureLevel(7) });
    replica
        .done(Command::ChangeRoles(ChangeRoles { promote, ..roles(replica.index, Some(5), None) }));
    let state = replica.restored();
    assert_eq!([5, 6].map(|number| state.node_file(&id(number))), [None, Some("b")]);
}

#[test]
fn a_founder_that_is_promoted_again_joins_etcd_as_a_new_member() {
    let mut replica = cluster(6);
    let first = replica.state.etcd().node(&id(5)).unwrap().clone();
    replica.done(change(replica.index, Some(5), None));
    assert_eq!(replica.restored().etcd().assignment(&id(5)), EtcdAssignment::Nothing);
    assert_eq!(replica.refused(change(replica.index, None, Some(5))).kind, RefusalKind::NotNow);
    replica.done(Command::Etcd(EtcdChange::Removed { node: id(5), generation: first.generation }));
    replica.done(change(replica.index, None, Some(5)));
    let state = replica.restored();
    let second = state.etcd().node(&id(5)).unwrap();
    assert!(second.generation > first.generation && second.peer.url != first.peer.url);
    assert!(state.is_control_plane(&id(5)) && state.roles_version().index == replica.index);
}

#[test]
fn a_demoted_node_knows_the_keys_until_it_reports_as_a_worker() {
    let mut replica = cluster(6);
    replica.done(change(replica.index, Some(5), None));
    replica.refused(Command::Report(crate::MemberReport {
        feature_level: Some(FeatureLevel(6)),
        ..report(5)
    }));
    assert!(replica.restored().is_key_holder(&id(5)));
    replica.done(Command::Report(report(5)));
    assert!(!replica.restored().is_key_holder(&id(5)));
}

#[test]
fn a_change_is_refused_after_another_one_during_a_rollout_and_for_an_old_node() {
    assert_eq!(
        cluster(5).refused(change(LogIndex(99), None, Some(6))).kind,
        RefusalKind::NotEnabled
    );
    let mut replica = cluster(6);
    let promote = Some(Promotion { node: id(6), feature_level: FeatureLevel(5) });
    let old = ChangeRoles { promote, ..roles(replica.index, None, None) };
    assert_eq!(replica.refused(Command::ChangeRoles(old)).kind, RefusalKind::Outdated);
    let before = replica.index;
    replica.done(change(before, Some(5), None));
    assert_eq!(replica.refused(change(before, None, Some(6))).kind, RefusalKind::NotNow);
    let options = crate::tests::rollout::options();
    let start = StartRollout::new(1, Disruption::RestartNode, options, vec![id(6)], by(ADMIN));
    replica.done(Command::StartRollout(Box::new(start)));
    assert_eq!(replica.refused(change(replica.index, None, Some(6))).kind, RefusalKind::Conflict);
}

#[test]
fn a_standby_is_a_worker_and_is_used_once() {
    let mut replica = cluster(6);
    replica.refused(standby(1, true));
    replica.done(standby(6, true));
    assert!(replica.restored().is_standby(&id(6)));
    replica.done(change(replica.index, Some(5), Some(6)));
    assert_eq!(replica.restored().standbys().count(), 0);
    assert_eq!(replica.state.audit().last().unwrap().subject, "node node-5 by node node-6");
}

#[test]
fn only_an_admins_token_gives_the_control_plane_to_a_machine_that_takes_any_role() {
    let mut replica = cluster(6);
    let tokens = [
        ("bothbothbo", &[Role::ControlPlane, Role::Worker][..]),
        ("onlyonlyon", &[Role::ControlPlane]),
    ];
    for (token, roles) in tokens {
        replica.done(create(token, grant(roles)));
    }
    let chosen = |replica: &TestReplica| {
        [founding_token(), token_id("bothbothbo"), token_id("onlyonlyon")].map(|token| {
            replica.state.role_by_need(&AdmitMember { token, ..admit(9, Role::ControlPlane) })
        })
    };
    assert_eq!(chosen(&replica), [Role::Worker, Role::Worker, Role::ControlPlane]);
    replica.run(remove(5));
    assert_eq!(chosen(&replica), [Role::Worker, Role::ControlPlane, Role::ControlPlane]);
    assert_eq!(replica.state.role_by_need(&admit(1, Role::ControlPlane)), Role::ControlPlane);
}
