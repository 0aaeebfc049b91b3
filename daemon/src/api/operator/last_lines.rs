//! The last lines of crashed units in a status. A node's own status has none, because operators get it that may not
//! read the node's logs.

use std::time::Duration;

use muster_messages::{OperatorMethod, operator as wire};
use muster_state::ClusterState;
use muster_types::{NodeId, OperatorKey, UnixMillis};

use super::OperatorContext;
use crate::clock::cluster_now;

/// Time limit for the lines. The node has just answered, and its status is shown without them too.
const TIMEOUT: Duration = Duration::from_secs(1);

impl OperatorContext {
    /// Adds the last lines of the node's crashed units, if the caller may read its logs.
    pub(super) async fn with_last_lines(
        &self,
        caller: &OperatorKey,
        node: NodeId,
        mut status: wire::NodeStatusReply,
    ) -> wire::NodeStatusReply {
        let state = self.group.state();
        if !gets_lines(&state, caller, (node, &status), cluster_now(&state)) {
            return status;
        }
        let request = wire::ListUnitsRequest {};
        let listed: wire::ListUnitsReply = self
            .call_node_within(TIMEOUT, caller, node, (OperatorMethod::ListUnits, &request))
            .await
            .unwrap_or_default();
        for found in listed.units {
            if let Some(unit) = status.units.iter_mut().find(|unit| unit.name == found.name) {
                unit.last_lines = found.last_lines;
            }
        }
        status
    }
}

/// Returns true if a unit of the node has crashed, and the caller may read its log.
fn gets_lines(
    state: &ClusterState,
    caller: &OperatorKey,
    (node, status): (NodeId, &wire::NodeStatusReply),
    now: UnixMillis,
) -> bool {
    status.units.iter().any(|unit| unit.phase() == wire::unit::Phase::BackingOff)
        && state.authorize(caller, OperatorMethod::Logs, Some(&node), now).is_ok()
}

#[cfg(test)]
mod tests {
    use muster_state::command::PutOperator;
    use muster_state::fixtures::{ADMIN, Replica, START, by, id, name, operator_key, report};
    use muster_state::{Command, Report};
    use muster_types::{FeatureLevel, NodeSelector, OperatorRole};

    use super::*;

    #[test]
    fn a_limited_operator_gets_the_last_lines_of_its_own_nodes_only() {
        let mut replica = Replica::founded(3);
        for node in 1..=3 {
            let feature_level = Some(FeatureLevel(2));
            replica.done(Command::Report(Report { feature_level, ..report(node) }));
        }
        let bob = operator_key(210);
        replica.done(Command::PutOperator(PutOperator {
            public_key: bob,
            name: "bob".to_owned(),
            role: OperatorRole::Reader,
            nodes: [NodeSelector::Name(name(1))].into(),
            ttl: None,
            replaces: None,
            by: by(ADMIN),
        }));
        let gets = |node, phase: wire::unit::Phase| {
            let units = vec![wire::Unit { phase: phase.into(), ..Default::default() }];
            let status = wire::NodeStatusReply { units, ..Default::default() };
            gets_lines(&replica.state, &bob, (id(node), &status), START)
        };
        assert!(gets(1, wire::unit::Phase::BackingOff));
        assert!(!gets(2, wire::unit::Phase::BackingOff));
        assert!(!gets(1, wire::unit::Phase::Running));
    }
}
