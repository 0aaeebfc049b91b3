//! The founding token and the control plane.

use muster_types::{FeatureLevel, PublicKey, Role};

use super::*;
use crate::command::{AdmitMember, ApproveApplicant, RaiseFeatureLevel};
use crate::{MemberReport, view};

fn at_level(level: u8) -> TestReplica {
    let mut replica = TestReplica::founded(1);
    let feature_level = Some(FeatureLevel(level));
    replica.done(Command::Report(MemberReport { feature_level, ..report(1) }));
    replica
}

fn asks(number: u8) -> AdmitMember {
    AdmitMember { feature_level: FeatureLevel(6), ..admit(number, Role::ControlPlane) }
}

fn approve(number: u8, operator: u8) -> Command {
    Command::ApproveApplicant(ApproveApplicant { node: id(number), by: by(operator) })
}

fn waits(replica: &mut TestReplica, admit: AdmitMember) -> bool {
    replica.refused(Command::Admit(admit)).kind == RefusalKind::AwaitsAdmin
}

#[test]
fn the_founding_token_admits_workers_and_only_the_machine_that_an_admin_has_approved() {
    let mut replica = at_level(6);
    replica.done(Command::Admit(admit(2, Role::Worker)));
    assert!(waits(&mut replica, asks(3)));
    assert_eq!(replica.refused(approve(3, ADMIN)).kind, RefusalKind::NotAMember);
    replica.done(Command::ListApplicant(asks(3)));
    assert_eq!(view::applicants(&replica.state, replica.now)[0].name, "node-3");
    assert_eq!(view::recent_refusals(&replica.state, replica.now), []);
    assert_eq!(replica.refused(approve(3, OPERATOR)).kind, RefusalKind::NotAllowed);
    assert!(waits(&mut replica, asks(3)));

    replica.done(approve(3, ADMIN));
    assert!(waits(&mut replica, AdmitMember { name: name(3), ..asks(4) }));
    assert!(waits(&mut replica, AdmitMember { name: name(4), ..asks(3) }));
    assert_eq!(replica.restored(), replica.state);
    replica.done(Command::Admit(asks(3)));
    assert!(replica.state.member(&id(3)).unwrap().is_control_plane());
    assert!(replica.state.applicants.is_empty());
}

#[test]
fn an_existing_cluster_narrows_the_token_when_its_upgrade_is_finished() {
    let mut replica = at_level(5);
    replica.done(Command::Admit(asks(2)));
    replica
        .done(Command::Report(MemberReport { feature_level: Some(FeatureLevel(6)), ..report(1) }));
    replica.done(Command::Admit(asks(3)));
    let raise = RaiseFeatureLevel { level: FeatureLevel(6), by: by(ADMIN) };
    replica.done(Command::RaiseFeatureLevel(raise));
    assert!(waits(&mut replica, asks(4)));
    assert_eq!(replica.state.token(&founding_token()).unwrap().grant.roles, [Role::Worker].into());
    // A member that has lost its admission gets it again.
    replica.done(Command::Admit(asks(3)));
}

#[test]
fn two_machines_of_one_name_are_told_apart_by_their_ids() {
    let mut replica = at_level(6);
    replica.done(Command::ListApplicant(asks(3)));
    replica.done(Command::ListApplicant(AdmitMember { name: name(3), ..asks(4) }));
    replica.state.find_applicant("node-3", replica.now).unwrap_err();
    let (found, _) = replica.state.find_applicant(&id(4).short(), replica.now).unwrap();
    assert_eq!(*found, id(4));
}

#[test]
fn applicants_and_approvals_expire_and_cannot_fill_the_log() {
    let mut replica = at_level(6);
    replica.done(Command::ListApplicant(asks(3)));
    assert!(!replica.state.is_new_applicant(&asks(3), replica.now));
    replica.done(approve(3, ADMIN));
    for number in 0..300_u16 {
        let mut key = [0; 32];
        key[..2].copy_from_slice(&number.to_be_bytes());
        replica.done(Command::ListApplicant(AdmitMember {
            public_key: PublicKey::from_bytes(key),
            ..asks(4)
        }));
    }
    assert_eq!(replica.state.applicants.len(), 256);
    assert!(!replica.state.is_new_applicant(&asks(5), replica.now));
    replica.advance(11 * 60_000);
    assert!(waits(&mut replica, asks(3)));
    replica.done(Command::ListApplicant(asks(5)));
    assert_eq!(replica.state.applicants.keys().collect::<Vec<_>>(), [&id(5)]);
}

#[test]
fn no_control_plane_node_is_proposed_with_the_founding_token_before_every_founder_has_run() {
    let new = TestReplica::founded(3).state;
    assert_eq!(new.check_before_first_level(&asks(4)).unwrap_err().kind, RefusalKind::AwaitsAdmin);
    assert_eq!(new.check_before_first_level(&admit(4, Role::Worker)), Ok(()));
    assert_eq!(at_level(5).state.check_before_first_level(&asks(4)), Ok(()));
}
