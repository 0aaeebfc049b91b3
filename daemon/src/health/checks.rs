//! The rules of conditions that make a cluster unhealthy. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_messages::operator as wire;
use muster_state::etcd::EtcdMemberPhase;
use muster_state::{ClusterState, Member, PendingOperatorReset};
use muster_types::kubernetes::{PROXY, UnitDescriptor};
use muster_types::text::{counted, sanitize};
use muster_types::wire::NOT_ASKED;
use muster_types::{ClusterId, UnixMillis};

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;
use super::warnings::MAX_FINDINGS;

/// Maximum clock offset between two nodes, in milliseconds. Certificates are backdated by more;
/// beyond this offset, logs and leases become confusing.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(2);

pub(super) fn without_vote(inputs: &HealthInputs) -> Vec<String> {
    let control_plane = inputs.state.control_plane_ids();
    let missing = control_plane.difference(&inputs.raft_voters);
    missing.map(|id| format!("{} is not a voter yet", inputs.state.name_or_id(id))).collect()
}

/// Finds the members that did not answer. If none was asked, gossip decides.
pub(super) fn unreachable(inputs: &HealthInputs) -> RuleOutcome {
    if inputs.nodes.is_empty() {
        let names = inputs.silent.iter().map(|id| inputs.state.name_or_id(id));
        return found(names.map(|name| Finding::on(&name, format!("{name} is down"))));
    }
    let nodes = inputs.nodes.iter().filter(|node| !node.unreachable.is_empty());
    let (late, silent): (Vec<_>, Vec<_>) = nodes.partition(|node| node.unreachable == NOT_ASKED);
    let late =
        (!late.is_empty()).then(|| format!("{}: {NOT_ASKED}", counted(late.len(), "member")));
    if silent.is_empty() {
        return RuleOutcome::Checked(Vec::new()).unless(late);
    }
    let silent = silent.iter().map(|node| Finding::on(&node.name, node.unreachable.clone()));
    // First, so that it is never cut off.
    found(late.map(Finding::from).into_iter().chain(silent))
}

pub(super) fn waiting(node: &wire::NodeStatusReply) -> Option<String> {
    (!node.ready).then(|| format!("{} waits for {}", node.name, node.waiting_for))
}

/// Returns the nodes on which a unit of Kubernetes would run.
fn hosts_of<'a>(
    row: &'a UnitDescriptor,
    inputs: &'a HealthInputs,
) -> impl Iterator<Item = &'a wire::NodeStatusReply> {
    let is_server = |name| inputs.state.find(name).is_ok_and(Member::is_control_plane);
    inputs.nodes.iter().filter(move |node| row.is_on_workers || is_server(&node.name))
}

/// Returns true if a node has not said which units of Kubernetes it has. A ready node without any runs no Kubernetes.
fn hides_units(node: &wire::NodeStatusReply) -> bool {
    !node.ready && node.units.iter().all(|unit| UnitDescriptor::find(&unit.name).is_none())
}

/// Returns true if a node has this unit, or may have it.
pub(super) fn may_run_unit(row: &UnitDescriptor, inputs: &HealthInputs) -> bool {
    let is_possible =
        inputs.state.kubernetes().is_some_and(|all| row.name != PROXY || all.network.has_proxy);
    hosts_of(row, inputs).any(|node| {
        node.units.iter().any(|unit| unit.name == row.name) || (is_possible && hides_units(node))
    })
}

/// Checks a unit of Kubernetes. A node's own condition is only the first of its problems.
pub(super) fn unit_problems(row: &UnitDescriptor, inputs: &HealthInputs) -> RuleOutcome {
    let answering = || hosts_of(row, inputs).filter(|node| node.unreachable.is_empty());
    let findings = answering().filter_map(|node| {
        let unit = node.units.iter().find(|unit| unit.name == row.name)?;
        Some(Finding::on(&node.name, unit_finding(&node.name, unit)?))
    });
    let unexamined = answering().find(|node| hides_units(node));
    found(findings.take(MAX_FINDINGS))
        .unless(unexamined.map(|node| format!("{} reports no unit of Kubernetes", node.name)))
}

/// Returns the reason why a unit does not serve. A unit that an operator has stopped is a finding too.
fn unit_finding(node: &str, unit: &wire::Unit) -> Option<String> {
    if !unit.waiting_for.is_empty() {
        return Some(format!("{node} waits for {}", sanitize(&unit.waiting_for)));
    }
    let phase = unit.phase();
    (phase != wire::unit::Phase::Running)
        .then(|| format!("{} of {node} is {}", unit.name, phase.word()))
}

/// Compares the ids that the members of etcd list.
pub(super) fn differing_lists(views: &[(String, BTreeSet<String>)]) -> Result<Vec<String>, String> {
    let (_, first) = views.first().ok_or("no member answers")?;
    if views.iter().all(|(_, ids)| ids == first) {
        return Ok(Vec::new());
    }
    let findings = views.iter().map(|(node, ids)| {
        format!("{node} lists {}", ids.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
    });
    Ok(findings.collect())
}

pub(super) fn outside_etcd(state: &ClusterState) -> Vec<String> {
    let mut findings: Vec<_> = state
        .etcd()
        .nodes()
        .filter(|(_, record)| !matches!(record.phase, EtcdMemberPhase::Voter { .. }))
        .map(|(_, record)| format!("{} is {}", record.peer.name, record.phase.as_str()))
        .collect();
    findings.extend(
        state
            .etcd()
            .leftover_members()
            .map(|(_, gone)| format!("{} was removed but is still a member", gone.peer.name)),
    );
    if state.authorities().is_none() {
        findings.push("the cluster has no etcd authority yet".to_owned());
    }
    findings
}

pub(super) fn diverged(state: &ClusterState) -> Vec<String> {
    let diverged = state.diverged().map(|(node, index)| {
        format!("{} differed from the others at log entry {index}", state.name_or_id(node))
    });
    let disagreeing = state.disagreeing();
    let names: Vec<_> = disagreeing.iter().map(|node| state.name_or_id(node)).collect();
    let split = (!names.is_empty()).then(|| format!("{} differ", names.join(" and ")));
    diverged.chain(split).collect()
}

/// Resets of the operators that wait for more consents: root on some control-plane machines wants one.
pub(super) fn resets(state: &ClusterState, now: UnixMillis) -> Vec<String> {
    let pending = state.pending_resets(now).into_iter();
    let finding = |reset: PendingOperatorReset| {
        let nodes: Vec<_> = reset.nodes.iter().map(|node| state.name_or_id(node)).collect();
        format!(
            "root on {} wants {} to be an admin with the key {}, and {} machines must consent; if you do \
             not expect this, somebody else has root there",
            nodes.join(" and "),
            reset.name,
            reset.public_key,
            reset.needed
        )
    };
    pending.map(finding).collect()
}

pub(super) fn clocks(nodes: &[wire::NodeStatusReply]) -> Vec<Finding> {
    let off = nodes.iter().filter(|node| {
        node.unreachable.is_empty()
            && Duration::from_millis(node.clock_offset_ms.unsigned_abs()) > MAX_CLOCK_OFFSET
    });
    off.map(|node| {
        let seconds = node.clock_offset_ms.unsigned_abs() / 1000;
        let side = if node.clock_offset_ms > 0 { "ahead of" } else { "behind" };
        let text = format!("the clock of {} is {seconds} s {side} this node's", node.name);
        Finding::on(&node.name, text)
    })
    .collect()
}

/// Clusters founded with this cluster's token, each with the first node that has met it.
pub(super) fn other_clusters(state: &ClusterState, nodes: &[wire::NodeStatusReply]) -> Vec<String> {
    let mut findings = BTreeMap::new();
    for (node, other) in nodes.iter().flat_map(|n| n.other_clusters.iter().map(move |o| (n, o))) {
        let cluster = ClusterId::try_from(other.cluster_id.as_slice()).ok();
        let wire::OtherCluster { node: name, address, .. } = other;
        findings.entry(cluster).or_insert_with(|| {
            let met = match cluster {
                Some(cluster) => format!("{name} ({address}) belongs to cluster {}", cluster.short()),
                None => format!("{address} belongs to a cluster that has revoked the token"),
            };
            format!(
                "{met}, {} to cluster {}, both founded with one token; a cluster that no operator has called \
                 gives way by itself within a minute; otherwise keep one cluster: on each machine of the other, stop musterd, move the state directory away and \
                 start musterd again \
                 (Muster OS: install it again from a medium)",
                node.name,
                state.birth().map_or_default(|birth| birth.cluster_id.short()),
            )
        });
    }
    findings.into_values().collect()
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::{TestReplica, report};
    use muster_state::{Command, StateCheckpoint};

    use super::*;

    #[test]
    fn members_that_were_not_asked_are_one_finding() {
        let nodes = [NOT_ASKED, "a is silent", "", NOT_ASKED]
            .map(|why| wire::NodeStatusReply { unreachable: why.into(), ..Default::default() });
        let state = ClusterState::default();
        let inputs =
            HealthInputs { nodes: nodes.to_vec(), ..HealthInputs::new(&state, state.now()) };
        let RuleOutcome::Checked(findings) = unreachable(&inputs) else { panic!("no finding") };
        let texts: Vec<_> = findings.into_iter().map(|finding| finding.text).collect();
        assert_eq!(texts, [&format!("2 members: {NOT_ASKED}"), "a is silent"]);
    }

    #[test]
    fn members_of_etcd_that_list_different_members_are_named() {
        let view = |node: &str, ids: &str| -> (String, BTreeSet<String>) {
            (node.to_owned(), ids.split(' ').map(str::to_owned).collect())
        };
        assert!(differing_lists(&[view("a", "1 2"), view("b", "2 1")]).unwrap().is_empty());
        let findings = differing_lists(&[view("a", "1 2"), view("b", "2")]).unwrap();
        assert_eq!(findings, ["a lists 1, 2", "b lists 2"]);
        assert!(differing_lists(&[]).is_err());
    }

    #[test]
    fn a_node_whose_state_differs_is_named() {
        let mut replica = TestReplica::founded(3);
        replica.run(Command::Checkpoint);
        let index = replica.index;
        let mut failed_after = |number: u8, digest: u64| -> Vec<String> {
            let mut sent = report(number);
            sent.checkpoint = Some(StateCheckpoint { index, digest });
            replica.run(Command::Report(sent));
            diverged(&replica.state)
        };
        assert!(failed_after(1, 7).is_empty());
        let split = failed_after(3, 8).concat();
        assert!(split.contains("node-1") && split.contains("node-3"), "no majority yet: {split}");
        let expected = format!("node-3 differed from the others at log entry {index}");
        assert_eq!(failed_after(2, 7), [expected]);
    }
}
