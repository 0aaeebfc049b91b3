//! Paths between control-plane nodes on which one port is blocked, found by comparing the probes of
//! all nodes, or on which large packets are lost. Ports of the control plane that a worker does not reach.

use std::collections::BTreeSet;

use muster_messages::operator::{NodeStatusReply, PortProbe};
use muster_types::NodeId;

/// Workers that probe for one check. Each costs every control-plane node a handshake.
const MAX_PROBING_WORKERS: usize = 16;

/// A port that one node does not reach on another.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BlockedPath {
    pub(crate) text: String,
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) port: u32,
    pub(crate) is_udp: bool,
}

impl BlockedPath {
    fn new((from, to): (&str, &str), probe: &PortProbe, doubt: &str) -> Self {
        let (port, protocol) = (probe.port, if probe.udp { "UDP" } else { "TCP" });
        let text = format!("{from} cannot reach {to} on {protocol} {port}{doubt}");
        Self { text, from: from.to_owned(), to: to.to_owned(), port, is_udp: probe.udp }
    }
}

/// Returns the workers that probe. In a large cluster, each `offset` selects other ones of those that are alive.
pub(crate) fn probing_workers(
    mut workers: Vec<NodeId>,
    offset: u16,
    is_alive: impl Fn(&NodeId) -> bool,
) -> Vec<NodeId> {
    let first = usize::from(offset) % workers.len().max(1);
    workers.rotate_left(first);
    workers.sort_by_cached_key(|worker| !is_alive(worker));
    workers.truncate(MAX_PROBING_WORKERS);
    workers
}

/// Returns a finding for each port that the control plane reaches and a worker does not.
pub(crate) fn blocked_for_workers(
    control_plane: &[NodeStatusReply],
    workers: &[NodeStatusReply],
) -> Vec<BlockedPath> {
    // UDP and TCP have one number, and a node probes only its own TCP port.
    let probes = control_plane.iter().flat_map(|reply| &reply.port_probes);
    let open: BTreeSet<_> = probes
        .filter(|probe| probe.answered && !probe.udp)
        .map(|probe| (&probe.node, probe.port))
        .collect();
    let mut findings = BTreeSet::new();
    for NodeStatusReply { name, port_probes, .. } in workers {
        for probe in port_probes {
            if !probe.answered && open.contains(&(&probe.node, probe.port)) {
                // No node probes a worker, so silence does not show the direction.
                let doubt =
                    if probe.udp && !probe.heard { ", or the answers are lost" } else { "" };
                findings.insert(BlockedPath::new((name, &probe.node), probe, doubt));
            }
        }
    }
    findings.into_iter().collect()
}

/// Returns a finding for each pair of nodes, port and direction that is blocked. A port that answers
/// no node is none: its node or program is down, which other checks report.
pub(crate) fn blocked_ports(replies: &[NodeStatusReply]) -> Vec<BlockedPath> {
    let probes: Vec<(&str, &PortProbe)> = replies
        .iter()
        .flat_map(|reply| reply.port_probes.iter().map(|probe| (reply.name.as_str(), probe)))
        .collect();
    let port = |probe: &PortProbe| (probe.node.clone(), probe.port, probe.udp);
    let answered = probes.iter().filter(|(_, probe)| probe.answered);
    let open: BTreeSet<_> = answered.map(|(_, probe)| port(probe)).collect();
    let is_up = |node: &str| replies.iter().any(|reply| reply.name == node);
    // A node without incoming UDP cannot reply. Its handshakes still arrive, and its TCP port answers.
    let is_running = |probe: &PortProbe| {
        is_up(&probe.node)
            || (probe.heard && open.contains(&(probe.node.clone(), probe.port, false)))
    };
    let is_open =
        |probe: &PortProbe| open.contains(&port(probe)) || (probe.udp && is_running(probe));
    let blocked = probes.iter().filter(|(_, probe)| !probe.answered && is_open(probe));
    let findings: BTreeSet<_> = blocked.map(|(from, probe)| finding(from, probe)).collect();
    findings.into_iter().collect()
}

/// Returns a finding for each pair of nodes and direction in which large packets are lost.
pub(crate) fn mtu_holes(replies: &[NodeStatusReply]) -> Vec<String> {
    let probes = replies
        .iter()
        .flat_map(|reply| reply.port_probes.iter().map(|probe| (reply.name.as_str(), probe)));
    let holes = probes.filter(|(_, probe)| probe.largest_packet > 0);
    let finding = |(from, PortProbe { node, largest_packet, .. }): (&str, &PortProbe)| {
        format!(
            "large packets from {from} to {node} are lost; those of {largest_packet} bytes arrive"
        )
    };
    holes.map(finding).collect()
}

/// Describes a blocked path. An exchange over UDP fails in either direction: if this node hears the
/// other one, its own packets are lost, otherwise those of the other one.
fn finding(from: &str, probe: &PortProbe) -> BlockedPath {
    let node = probe.node.as_str();
    BlockedPath::new(if probe.udp && !probe.heard { (node, from) } else { (from, node) }, probe, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tcp(node: &str, answered: bool) -> PortProbe {
        PortProbe { node: node.to_owned(), port: 2380, answered, ..PortProbe::default() }
    }

    fn udp(node: &str, answered: bool, heard: bool) -> PortProbe {
        PortProbe { port: 50_000, udp: true, heard, ..tcp(node, answered) }
    }

    fn texts(paths: Vec<BlockedPath>) -> Vec<String> {
        paths.into_iter().map(|path| path.text).collect()
    }

    fn found<const N: usize>(replies: [(&str, Vec<PortProbe>); N]) -> Vec<String> {
        let reply = |(name, port_probes): (&str, _)| NodeStatusReply {
            name: name.to_owned(),
            port_probes,
            ..NodeStatusReply::default()
        };
        texts(blocked_ports(&replies.map(reply)))
    }

    #[test]
    fn a_worker_is_named_with_each_open_port_that_it_does_not_reach() {
        let reply = |name: &str, port_probes: Vec<PortProbe>| NodeStatusReply {
            name: name.to_owned(),
            port_probes,
            ..NodeStatusReply::default()
        };
        let api = |node: &str, answered: bool| PortProbe { port: 50_000, ..tcp(node, answered) };
        let control_plane = [reply("a", vec![api("a", true), api("down", false)])];
        let workers = [
            reply("v", vec![api("a", false), udp("a", false, true), api("down", false)]),
            reply("w", vec![api("a", true), udp("a", false, false), udp("down", false, false)]),
        ];
        assert_eq!(
            texts(blocked_for_workers(&control_plane, &workers)),
            [
                "v cannot reach a on TCP 50000",
                "v cannot reach a on UDP 50000",
                "w cannot reach a on UDP 50000, or the answers are lost"
            ]
        );
    }

    #[test]
    fn few_workers_probe_and_each_can_be_among_them() {
        let all: Vec<_> = (0..40).map(|n| NodeId::from_bytes([n; 32])).collect();
        assert_eq!(probing_workers(all.clone(), 39, |_| false).len(), MAX_PROBING_WORKERS);
        let asked: BTreeSet<_> =
            (0..40).flat_map(|offset| probing_workers(all.clone(), offset, |_| true)).collect();
        assert_eq!(asked.len(), all.len());
        assert!(probing_workers(Vec::new(), 7, |_| true).is_empty());
    }

    #[test]
    fn workers_that_are_off_do_not_take_the_place_of_one_that_can_probe() {
        let all: Vec<_> = (0..40).map(|n| NodeId::from_bytes([n; 32])).collect();
        let alive = all[30];
        assert!(probing_workers(all, 0, |worker| *worker == alive).contains(&alive));
    }

    #[test]
    fn an_mtu_hole_is_named_with_its_direction_and_the_size_that_arrives() {
        let port_probes =
            vec![PortProbe { largest_packet: 1400, ..tcp("b", true) }, tcp("c", true)];
        let reply = NodeStatusReply { name: "a".to_owned(), port_probes, ..Default::default() };
        assert_eq!(
            mtu_holes(&[reply]),
            ["large packets from a to b are lost; those of 1400 bytes arrive"]
        );
    }

    #[test]
    fn a_tcp_port_is_blocked_if_it_answers_another_node_or_its_own() {
        assert_eq!(
            found([
                ("a", vec![tcp("a", true), tcp("b", false), tcp("c", false)]),
                ("b", vec![tcp("a", true), tcp("b", true), tcp("c", false)]),
            ]),
            ["a cannot reach b on TCP 2380"],
            "c is down"
        );
    }

    #[test]
    fn the_direction_over_udp_follows_from_who_hears_whom() {
        let blocked = "a cannot reach b on UDP 50000";
        let (at_a, at_b) = (udp("b", false, true), udp("a", false, false));
        assert_eq!(found([("a", vec![at_a.clone()]), ("b", vec![at_b.clone()])]), [blocked]);
        // The node that was asked reaches only one of the two.
        let other = || ("c", vec![udp("a", true, true), udp("b", true, true)]);
        assert_eq!(found([("a", vec![at_a.clone()]), other()]), [blocked]);
        assert_eq!(found([("b", vec![at_b.clone()]), other()]), [blocked]);
        assert_eq!(
            found([("a", vec![udp("b", false, false)]), ("b", vec![at_b])]),
            [blocked, "b cannot reach a on UDP 50000"]
        );
        let operator_port = PortProbe { port: 50_000, ..tcp("b", true) };
        assert_eq!(found([("a", vec![at_a.clone(), operator_port])]), [blocked]);
        assert_eq!(found([("a", vec![at_a])]), [""; 0], "b may be down");
    }
}
