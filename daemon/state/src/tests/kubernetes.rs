use muster_types::kubernetes::SecondarySubnets;
use muster_types::{FeatureLevel, Role};

use crate::fixtures::*;
use crate::{Command, CommandOutcome, MemberReport, RefusalKind};

#[test]
fn the_first_parameters_of_a_control_plane_node_stay() {
    let mut replica = TestReplica::founded(1);
    let first = |node| enable_kubernetes("10.244.0.0/16", node);
    assert_eq!(replica.refused(first(1)).kind, RefusalKind::NotEnabled);
    replica
        .done(Command::Report(MemberReport { feature_level: Some(FeatureLevel(2)), ..report(1) }));
    replica.run(Command::Admit(admit(7, Role::Worker)));
    replica.refused(first(7));
    replica.done(first(1));
    assert_eq!(replica.run(first(1)), CommandOutcome::Unchanged);
    assert_eq!(replica.refused(enable_kubernetes("10.1.0.0/16", 1)).kind, RefusalKind::Conflict);
    let restored = replica.restored();
    let parameters = restored.kubernetes().unwrap();
    assert_eq!(parameters.network.pods.to_string(), "10.244.0.0/16");
    assert!(!format!("{restored:?}").contains(&*parameters.encryption_key.expose()));
}

pub(crate) fn enable_dual_stack() -> Command {
    let Command::EnableKubernetes(mut enable) = enable_kubernetes("10.244.0.0/16", 1) else {
        unreachable!()
    };
    let (pods, services) = ("fd00:1::/56".parse().unwrap(), "fd00:2::/112".parse().unwrap());
    enable.parameters.network.secondary = Some(SecondarySubnets { pods, services });
    Command::EnableKubernetes(enable)
}

/// An older control-plane node would drop the field, and compute another state.
#[test]
fn dual_stack_needs_its_feature_level() {
    let mut replica = TestReplica::founded(1);
    replica
        .done(Command::Report(MemberReport { feature_level: Some(FeatureLevel(2)), ..report(1) }));
    assert_eq!(replica.refused(enable_dual_stack()).kind, RefusalKind::NotEnabled);
}
