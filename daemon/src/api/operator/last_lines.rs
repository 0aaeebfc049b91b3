//! The last lines of crashed units in a status. A node's own status has none, because operators get it that may not
//! read the node's logs.

use std::time::Duration;

use futures::future::join_all;
use muster_messages::{OperatorMethod, operator as wire};
use muster_state::ClusterState;
use muster_types::text::sanitize;
use muster_types::{NodeId, OperatorKey, UnixMillis};

use super::context::{CallContext, OperatorContext};
use crate::process::clock::cluster_now;

/// Time limit for the lines. The node has just answered, and its status is shown without them too.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Nodes that are asked for one status. One fault may crash a unit on every node.
const MAX_NODES: usize = 10;

/// Units and lines of each that are taken from one node's answer.
const MAX_UNITS_WITH_LINES: usize = 8;
const MAX_LINES: usize = 5;

impl OperatorContext {
    /// Adds the last lines of crashed units to the first nodes that have any, and whose logs the caller may read.
    pub(super) async fn add_last_lines(
        &self,
        caller: &CallContext,
        nodes: Vec<(NodeId, &mut wire::NodeStatusReply)>,
    ) {
        let state = self.group.state();
        let mut asked = Vec::new();
        for (node, status) in to_ask(&state, &caller.key, nodes, cluster_now(&state)) {
            asked.push(self.fetch_lines(caller, node, status));
        }
        join_all(asked).await;
    }

    async fn fetch_lines(
        &self,
        caller: &CallContext,
        node: NodeId,
        status: &mut wire::NodeStatusReply,
    ) {
        let request = wire::ListUnitsRequest {};
        let listed: wire::ListUnitsReply = self
            .operations
            .call_node_within(caller, node, OperatorMethod::ListUnits, &request, TIMEOUT)
            .await
            .unwrap_or_default();
        copy_lines(&listed.units, status);
    }
}

/// Returns the nodes that are asked for their lines.
fn to_ask<'a>(
    state: &ClusterState,
    caller: &OperatorKey,
    mut nodes: Vec<(NodeId, &'a mut wire::NodeStatusReply)>,
    now: UnixMillis,
) -> Vec<(NodeId, &'a mut wire::NodeStatusReply)> {
    nodes.retain(|(node, status)| gets_lines(state, caller, (*node, &**status), now));
    nodes.truncate(MAX_NODES);
    nodes
}

/// Copies the lines of a node's answer. One node must not make the reply about all too large.
fn copy_lines(listed: &[wire::Unit], status: &mut wire::NodeStatusReply) {
    for found in listed.iter().filter(|unit| !unit.last_lines.is_empty()).take(MAX_UNITS_WITH_LINES)
    {
        if let Some(unit) = status.units.iter_mut().find(|unit| unit.name == found.name) {
            let last = &found.last_lines[found.last_lines.len().saturating_sub(MAX_LINES)..];
            unit.last_lines = last.iter().map(String::as_str).map(sanitize).collect();
        }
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
    use muster_state::fixtures::{ADMIN, START, TestReplica, by, id, name, operator_key, report};
    use muster_state::{Command, MemberReport};
    use muster_types::{FeatureLevel, NodeSelector, OperatorRole};

    use super::*;

    #[test]
    fn a_limited_operator_gets_the_last_lines_of_its_own_nodes_only() {
        let mut replica = TestReplica::founded(3);
        for node in 1..=3 {
            let feature_level = Some(FeatureLevel(2));
            replica.done(Command::Report(MemberReport { feature_level, ..report(node) }));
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

    #[test]
    fn only_the_first_nodes_with_a_crash_are_asked_for_their_lines() {
        let phase = wire::unit::Phase::BackingOff.into();
        let units = vec![wire::Unit { phase, ..Default::default() }];
        let mut statuses = vec![wire::NodeStatusReply { units, ..Default::default() }; 13];
        statuses[0].units.clear();
        let nodes = (1..=13).map(id).zip(&mut statuses).collect();
        let asked = to_ask(&TestReplica::founded(3).state, &operator_key(ADMIN), nodes, START);
        assert!(asked.iter().map(|(node, _)| *node).eq((2..=11).map(id)));
    }

    #[test]
    fn the_lines_of_a_node_are_few_short_and_plain() {
        let unit = |number: u8| wire::Unit { name: number.to_string(), ..Default::default() };
        let units = (0..20).map(unit).collect();
        let mut status = wire::NodeStatusReply { units, ..Default::default() };
        let mut listed = status.units.clone();
        for found in &mut listed {
            found.last_lines = vec!["x\n".repeat(1000); 100];
        }
        copy_lines(&listed, &mut status);
        let lines: Vec<_> = status.units.into_iter().flat_map(|found| found.last_lines).collect();
        assert_eq!(lines, vec!["x ".repeat(256); 40]);
    }
}
