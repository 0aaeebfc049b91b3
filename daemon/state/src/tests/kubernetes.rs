use muster_types::{FeatureLevel, Role};

use crate::fixtures::*;
use crate::{Command, Outcome, RefusalKind, Report};

#[test]
fn the_first_parameters_of_a_control_plane_node_stay() {
    let mut replica = Replica::founded(1);
    let first = |node| enable_kubernetes("10.244.0.0/16", node);
    assert_eq!(replica.refused(first(1)).kind, RefusalKind::NotEnabled);
    replica.done(Command::Report(Report { feature_level: Some(FeatureLevel(2)), ..report(1) }));
    replica.run(Command::Admit(admit(7, Role::Worker)));
    replica.refused(first(7));
    replica.done(first(1));
    assert_eq!(replica.run(first(1)), Outcome::Unchanged);
    assert_eq!(replica.refused(enable_kubernetes("10.1.0.0/16", 1)).kind, RefusalKind::Conflict);
    let restored = replica.restored();
    let parameters = restored.kubernetes().unwrap();
    assert_eq!(parameters.network.pods.to_string(), "10.244.0.0/16");
    assert!(!format!("{restored:?}").contains(&*parameters.encryption_key.expose()));
}
