//! The checks of `musterctl health`: each is one condition, with the findings that violate it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_messages::operator as wire;
use muster_state::etcd::EtcdMemberPhase;
use muster_state::{ClusterState, PendingOperatorReset};
use muster_types::kubernetes::UnitDescriptor;
use muster_types::text::{counted, sanitize};
use muster_types::wire::NOT_ASKED;
use muster_types::{ClusterId, NodeId};

use super::blocked_ports::{blocked_for_workers, blocked_ports, mtu_holes};
use super::warnings::{ETCD_LAG, MAX_FINDINGS, RAFT_LAG};
use crate::etcd::alarms;
use crate::process::clock::cluster_now;

/// Maximum clock offset between two nodes, in milliseconds. Certificates are backdated by more;
/// beyond this offset, logs and leases become confusing.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(2);

pub(crate) const SAME_DATA: &str = "etcd's members have the same data";

/// Names of the checks of paths.
const OPEN_PORTS: &str = "control-plane nodes reach each other's ports";
const OPEN_TO_WORKERS: &str = "workers reach the control plane's ports";
const LARGE_PACKETS: &str = "large packets reach every control-plane node";

/// The checks of the paths to control-plane nodes. `ports` has their own probes.
pub(crate) fn connectivity(
    ports: &[wire::NodeStatusReply],
    workers: &[wire::NodeStatusReply],
) -> [wire::Check; 3] {
    [
        check(OPEN_PORTS, "probe ADDRESS:PORT -n NODE", Ok(blocked_ports(ports))),
        check(
            OPEN_TO_WORKERS,
            "probe ADDRESS:PORT -n NODE",
            Ok(blocked_for_workers(ports, workers)),
        ),
        check(LARGE_PACKETS, "interfaces -n all", Ok(mtu_holes(ports))),
    ]
}

/// The checks of paths and lag compare the nodes that answer. In a minority only their findings count.
pub(crate) fn mark_comparisons_unknown(checks: &mut [wire::Check]) {
    let names = [OPEN_PORTS, OPEN_TO_WORKERS, LARGE_PACKETS, RAFT_LAG, ETCD_LAG];
    for made in checks {
        if made.detail.is_empty() && names.contains(&made.name.as_str()) {
            let why = "there is no majority to compare".to_owned();
            *made = check(&made.name, "status", Err(why));
        }
    }
}

/// The checks that all nodes have one time, one cluster, one state and one set of operators.
pub(crate) fn consistency(
    state: &ClusterState,
    nodes: &[wire::NodeStatusReply],
    diverged: Result<Vec<String>, String>,
) -> [wire::Check; 4] {
    [
        check("clocks agree", "time -n all", Ok(clocks(nodes))),
        check(
            "the token has one cluster",
            "audit --action meet-cluster",
            Ok(other_clusters(state, nodes)),
        ),
        check("the control plane agrees on its state", "debug bundle", diverged),
        check(
            "no reset of the operators is pending",
            "audit --action consent-to-reset",
            Ok(resets(state)),
        ),
    ]
}

/// Creates a check that passes if there are no findings. The error is the reason why the condition
/// could not be checked: then it is unknown. `next`: arguments of `musterctl`.
pub(crate) fn check(name: &str, next: &str, findings: Result<Vec<String>, String>) -> wire::Check {
    let (passed, detail, unknown) = match findings {
        Ok(findings) => (findings.is_empty(), findings.join("; "), false),
        Err(why) => (false, format!("unknown: {why}"), true),
    };
    let next = if passed {
        String::new()
    } else {
        format!("musterctl {}", if unknown { "status" } else { next })
    };
    wire::Check { name: name.to_owned(), passed, detail, unknown, warning: false, next }
}

pub(crate) fn etcd_unreachable(status: wire::EtcdStatusReply) -> Vec<String> {
    let findings = status.members.into_iter().filter_map(|member| {
        // An alarm is an answer, and another check reports it.
        let errors: Vec<_> =
            member.errors.into_iter().filter(|error| !alarms::is_alarm(error)).collect();
        let text = format!("{}{}", member.unreachable, errors.join(", "));
        (!text.is_empty()).then(|| format!("{}: {text}", member.node))
    });
    findings.collect()
}

pub(crate) fn unreachable(nodes: &[wire::NodeStatusReply]) -> Vec<String> {
    let reasons = nodes.iter().map(|node| node.unreachable.clone()).filter(|why| !why.is_empty());
    let (late, mut findings): (Vec<_>, Vec<_>) = reasons.partition(|why| why == NOT_ASKED);
    findings.extend(late.first().map(|why| format!("{}: {why}", counted(late.len(), "member"))));
    findings
}

pub(crate) fn waiting(nodes: &[wire::NodeStatusReply]) -> Vec<String> {
    let waiting = nodes.iter().filter(|node| node.unreachable.is_empty() && !node.ready);
    waiting.map(|node| format!("{} waits for {}", node.name, node.waiting_for)).collect()
}

/// Returns the check of a unit of Kubernetes; `None` if no node has that unit. A node's own condition is only the
/// first of its problems.
pub(crate) fn unit_check(
    row: &UnitDescriptor,
    state: &ClusterState,
    nodes: &[wire::NodeStatusReply],
) -> Option<wire::Check> {
    let servers = state.members().filter(|member| member.is_control_plane());
    let servers: BTreeSet<_> = servers.map(|member| member.name.as_str()).collect();
    let (mut is_used, mut findings, mut unexamined) = (false, Vec::new(), None);
    for node in
        nodes.iter().filter(|node| row.is_on_workers || servers.contains(node.name.as_str()))
    {
        let unit = node.units.iter().find(|unit| unit.name == row.name);
        is_used |= unit.is_some();
        findings.extend(unit.and_then(|unit| unit_finding(&node.name, unit)));
        // A ready node without any such unit runs no Kubernetes.
        if !node.ready && node.units.iter().all(|other| UnitDescriptor::find(&other.name).is_none())
        {
            unexamined = unexamined.or(Some(&node.name));
        }
    }
    findings.truncate(MAX_FINDINGS);
    let result = match unexamined {
        Some(name) if findings.is_empty() => Err(format!("{name} reports no unit of Kubernetes")),
        _ => Ok(findings),
    };
    let unit = row.name;
    is_used.then(|| check(&format!("{unit} is ready"), &format!("logs {unit} -n NODE"), result))
}

/// Returns the reason why a unit does not serve. An older node sends only the phase. A unit that an operator has
/// stopped is a finding too.
fn unit_finding(node: &str, unit: &wire::Unit) -> Option<String> {
    if !unit.waiting_for.is_empty() {
        return Some(format!("{node} waits for {}", sanitize(&unit.waiting_for)));
    }
    let phase = unit.phase();
    (phase != wire::unit::Phase::Running)
        .then(|| format!("{} of {node} is {}", unit.name, phase.word()))
}

/// Compares the ids that the members of etcd list. Another check names a member that does not answer.
pub(crate) fn differing_lists(views: &[(String, BTreeSet<String>)]) -> Result<Vec<String>, String> {
    let (_, first) = views.first().ok_or("no member answers")?;
    if views.iter().all(|(_, ids)| ids == first) {
        return Ok(Vec::new());
    }
    let findings = views.iter().map(|(node, ids)| {
        format!("{node} lists {}", ids.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
    });
    Ok(findings.collect())
}

pub(crate) fn outside_etcd(state: &ClusterState) -> Vec<String> {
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

pub(crate) fn diverged(state: &ClusterState) -> Vec<String> {
    let diverged = state.diverged().map(|(node, index)| {
        format!("{} differed from the others at log entry {index}", state.name_or_id(node))
    });
    let disagreeing = state.disagreeing();
    let names: Vec<_> = disagreeing.iter().map(|node| state.name_or_id(node)).collect();
    let split = (!names.is_empty()).then(|| format!("{} differ", names.join(" and ")));
    diverged.chain(split).collect()
}

/// Resets of the operators that wait for more consents: root on some control-plane machines wants one.
fn resets(state: &ClusterState) -> Vec<String> {
    let pending = state.pending_resets(cluster_now(state)).into_iter();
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

fn clocks(nodes: &[wire::NodeStatusReply]) -> Vec<String> {
    let off = nodes.iter().filter(|node| {
        node.unreachable.is_empty()
            && Duration::from_millis(node.clock_offset_ms.unsigned_abs()) > MAX_CLOCK_OFFSET
    });
    off.map(|node| {
        let seconds = node.clock_offset_ms.unsigned_abs() / 1000;
        let side = if node.clock_offset_ms > 0 { "ahead of" } else { "behind" };
        format!("the clock of {} is {seconds} s {side} this node's", node.name)
    })
    .collect()
}

/// Members that run on two machines, as any node has seen them.
pub(crate) fn copied_identities(
    state: &ClusterState,
    nodes: &[wire::NodeStatusReply],
) -> Vec<String> {
    let mut findings = BTreeMap::new();
    for copied in nodes.iter().flat_map(|node| &node.copied_identities) {
        let Ok(id) = NodeId::try_from(copied.node.as_slice()) else { continue };
        if state.is_removed(&id) {
            continue;
        }
        findings.entry(id).or_insert_with(|| {
            format!(
                "two machines have the identity of {}: {}; on the copy, stop musterd, move the state \
                 directory away and start musterd again",
                state.name_or_id(&id),
                copied.addresses.join(" and ")
            )
        });
    }
    findings.into_values().collect()
}

/// Clusters founded with this cluster's token, each with the first node that has met it.
fn other_clusters(state: &ClusterState, nodes: &[wire::NodeStatusReply]) -> Vec<String> {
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
                "{met}, {} to cluster {}, both founded with one token; keep one \
                 cluster: on each machine of the other, stop musterd, move the state directory away and \
                 start musterd again",
                node.name,
                state.birth().map(|birth| birth.cluster_id.short()).unwrap_or_default(),
            )
        });
    }
    findings.into_values().collect()
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::{TestReplica, id, remove, report};
    use muster_state::{Command, StateCheckpoint};
    use muster_types::kubernetes::{API_SERVER, KUBELET, PROXY, UNITS};

    use super::*;

    #[test]
    fn members_that_were_not_asked_are_one_finding() {
        let nodes = [NOT_ASKED, "a is silent", "", NOT_ASKED]
            .map(|why| wire::NodeStatusReply { unreachable: why.into(), ..Default::default() });
        assert_eq!(unreachable(&nodes), ["a is silent", &format!("2 members: {NOT_ASKED}")]);
    }

    #[test]
    fn the_copy_of_a_removed_node_is_not_reported() {
        let mut replica = TestReplica::founded(3);
        let copy = wire::CopiedIdentity { node: id(3).as_bytes().to_vec(), addresses: Vec::new() };
        let nodes = [wire::NodeStatusReply { copied_identities: vec![copy], ..Default::default() }];
        assert_eq!(copied_identities(&replica.state, &nodes).len(), 1);
        replica.run(remove(3));
        assert!(copied_identities(&replica.state, &nodes).is_empty());
    }

    /// The bug: only the first problem of a node was named.
    #[test]
    fn each_unit_of_kubernetes_has_its_own_check() {
        let state = TestReplica::with_etcd(1).state;
        let node = |name: &str, units: &[(&str, &str)]| wire::NodeStatusReply {
            name: name.to_owned(),
            units: units
                .iter()
                .map(|&(unit, why)| wire::Unit {
                    name: unit.to_owned(),
                    phase: wire::unit::Phase::Running.into(),
                    waiting_for: why.to_owned(),
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        };
        let shown = |nodes: &[wire::NodeStatusReply]| -> Vec<String> {
            let checks = UNITS.iter().filter_map(|row| unit_check(row, &state, nodes));
            checks.map(|check| format!("{}: {}", check.name, check.detail)).collect()
        };
        let broken = node("node-1", &[(API_SERVER, "etcd"), (KUBELET, "a lease"), (PROXY, "")]);
        assert_eq!(
            shown(&[broken]),
            [
                "kube-apiserver is ready: node-1 waits for etcd",
                "kubelet is ready: node-1 waits for a lease",
                "kube-proxy is ready: "
            ]
        );
        let mut older = node("node-1", &[(KUBELET, "")]);
        older.units[0].set_phase(wire::unit::Phase::BackingOff);
        assert_eq!(shown(&[older]), ["kubelet is ready: kubelet of node-1 is backing-off"]);
        let sound = node("node-1", &[(API_SERVER, ""), (KUBELET, "")]);
        assert_eq!(
            shown(&[sound, node("worker", &[])]),
            [
                "kube-apiserver is ready: ",
                "kubelet is ready: unknown: worker reports no unit of Kubernetes"
            ]
        );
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
            let checks = consistency(&replica.state, &[], Ok(diverged(&replica.state)));
            checks.into_iter().filter(|check| !check.passed).map(|check| check.detail).collect()
        };
        assert!(failed_after(1, 7).is_empty());
        let split = failed_after(3, 8).concat();
        assert!(split.contains("node-1") && split.contains("node-3"), "no majority yet: {split}");
        let expected = format!("node-3 differed from the others at log entry {index}");
        assert_eq!(failed_after(2, 7), [expected]);
    }

    /// Regression: an etcd that did not answer was an alarm, and "ok" was reported without a leader.
    #[test]
    fn a_condition_that_was_not_checked_is_unknown() {
        let unknown = check("etcd has no alarm", "etcd alarms", Err("no answer".to_owned()));
        assert!(!unknown.passed && unknown.unknown);
        assert_eq!(unknown.detail, "unknown: no answer");
        let failed =
            check("etcd has no alarm", "etcd alarms", Ok(vec!["cp-2: CORRUPT".to_owned()]));
        assert!(!failed.passed && !failed.unknown);
        assert!(check("etcd has no alarm", "etcd alarms", Ok(Vec::new())).passed);
    }
}
