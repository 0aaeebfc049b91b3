use muster_messages::hello::refusal::Reason;
use muster_types::{FeatureLevel, Role};

use super::*;
use crate::command::{AdmitMember, RaiseFeatureLevel};
use crate::view::{self, feature_levels};

const ONE: FeatureLevel = FeatureLevel(1);
const TWO: FeatureLevel = FeatureLevel(2);
const THREE: FeatureLevel = FeatureLevel(3);

/// A node starts a version that supports this level.
fn supports(replica: &mut TestReplica, number: u8, level: FeatureLevel) {
    let mut report = report(number);
    report.feature_level = Some(level);
    report.version = format!("0.{level}.0").into();
    replica.done(Command::Report(report));
}

fn raise(level: FeatureLevel, operator: u8) -> Command {
    Command::RaiseFeatureLevel(RaiseFeatureLevel { level, by: by(operator) })
}

/// Three founders that all support the second level.
fn at_second_level() -> TestReplica {
    let mut replica = TestReplica::founded(3);
    for number in 1..=3 {
        assert_eq!(replica.state.feature_level(), ONE);
        supports(&mut replica, number, TWO);
    }
    assert_eq!(replica.state.feature_level(), TWO);
    replica
}

#[test]
fn a_new_cluster_begins_at_the_highest_level_that_all_founders_support() {
    at_second_level();
    let mut mixed = TestReplica::founded(3);
    for (number, level) in [(1, THREE), (2, TWO), (3, THREE)] {
        supports(&mut mixed, number, level);
    }
    assert_eq!(mixed.state.feature_level(), TWO);
}

/// Until then every node can return to the version before.
#[test]
fn the_level_is_raised_only_by_command_and_once_all_support_it() {
    let mut replica = at_second_level();
    for (number, others) in [(1, "node-2 (0.2.0), node-3 (0.2.0)"), (2, "node-3 (0.2.0)")] {
        supports(&mut replica, number, THREE);
        assert_eq!(
            replica.refused(raise(THREE, OPERATOR)),
            refusal(
                RefusalKind::NotEnabled,
                &format!(
                    "feature level 3 needs a newer musterd on {others}; upgrade these nodes first"
                )
            )
        );
    }
    supports(&mut replica, 3, THREE);
    assert_eq!(replica.state.feature_level(), TWO);
    assert_eq!(replica.refused(raise(THREE, READER)).kind, RefusalKind::NotAllowed);
    assert_eq!(replica.run(raise(THREE, OPERATOR)), CommandOutcome::Done);
    assert_eq!(replica.state.feature_level(), THREE);
    let entry = replica.state.audit().next_back().unwrap();
    assert_eq!(
        (entry.action.as_str(), entry.subject.as_str()),
        ("raise-feature-level", "feature level 3")
    );

    supports(&mut replica, 1, ONE);
    assert_eq!(replica.run(raise(TWO, OPERATOR)), CommandOutcome::Unchanged);
    assert_eq!(replica.state.feature_level(), THREE);
}

#[test]
fn a_founder_that_never_reported_holds_the_level_until_it_is_removed() {
    let mut replica = TestReplica::founded(3);
    supports(&mut replica, 1, TWO);
    supports(&mut replica, 2, TWO);
    let levels = feature_levels(&replica.state);
    assert_eq!((levels.current, levels.newest), (1, 2));
    assert_eq!(levels.behind, ["node-3 (has not reported its version yet)"]);
    replica.run(remove(3));
    assert_eq!(replica.state.feature_level(), TWO);
}

#[test]
fn a_control_plane_node_that_could_not_read_the_log_is_not_admitted() {
    let mut replica = at_second_level();
    let refused = replica.refused(Command::Admit(admit(4, Role::ControlPlane)));
    assert_eq!(view::refusal(&refused).reason(), Reason::Outdated);
    assert_eq!(
        refused,
        refusal(
            RefusalKind::Outdated,
            "the cluster uses feature level 2, and musterd 0.1.0 supports up to 1; install musterd \
             0.2.0"
        )
    );
    replica.done(Command::Admit(admit(5, Role::Worker)));
    assert_eq!(replica.state.member(&id(5)).unwrap().feature_level, None);
    let newer = AdmitMember { feature_level: THREE, ..admit(4, Role::ControlPlane) };
    replica.done(Command::Admit(newer));
    assert_eq!(feature_levels(&replica.state).newest, 3);
}

#[test]
fn a_command_above_the_level_is_refused_with_the_next_step() {
    let mut replica = TestReplica::founded(1);
    let early = replica.state.check_feature_level(TWO).unwrap_err();
    assert!(early.message.contains("until every founder has run; start node-1"), "{early}");
    replica.done(Command::Report(crate::MemberReport { feature_level: Some(ONE), ..report(1) }));
    let state = replica.state;
    state.check_feature_level(ONE).unwrap();
    let refused = state.check_feature_level(TWO).unwrap_err();
    assert_eq!(refused.kind, RefusalKind::NotEnabled);
    assert!(refused.message.contains("needs feature level 2 and the cluster uses 1"), "{refused}");
    assert!(refused.message.contains("`musterctl upgrade finish`"), "{refused}");
}
