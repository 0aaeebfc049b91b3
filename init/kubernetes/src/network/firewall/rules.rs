//! The packets that a firewall of the host must let pass, and the place of their rules in it. Pure.

use std::collections::BTreeMap;

use muster_types::kubernetes::{API_SERVER_PORT, KUBELET_PORT};

use super::members::MARK;
use crate::network::local::{BRIDGE_NAME, LocalNetwork, TUNNEL_PORT};

/// Most jumps that are followed. The kernel allows as many.
const MAX_DEPTH: u8 = 16;

/// A rule that accepts packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AcceptRule {
    pub(super) is_ipv6: bool,
    /// Name of the chain of iptables. In lower case it is that of the hook.
    pub(super) chain: &'static str,
    /// Its conditions, exactly as `iptables -S` prints them.
    pub(super) iptables: String,
    pub(super) nftables: String,
    /// It is deleted instead of added.
    pub(super) is_withdrawn: bool,
}

/// Returns the rules of a node; one that is withdrawn follows those that replace it. `has_tunnel`: Muster's own table limits the tunnel's port to members.
pub(super) fn accept_rules(local: &LocalNetwork, has_tunnel: bool) -> Vec<AcceptRule> {
    let mut all = Vec::new();
    for pods in local.cluster.pod_subnets() {
        let is_ipv6 = pods.is_ipv6();
        let (ip, icmp, bits) = if is_ipv6 { ("ip6", "ipv6-icmp", 128) } else { ("ip", "icmp", 32) };
        let rule = |chain, iptables, nftables| AcceptRule {
            is_ipv6,
            chain,
            iptables,
            nftables,
            is_withdrawn: false,
        };
        let mut add = |chain, iptables, nftables| all.push(rule(chain, iptables, nftables));
        add("FORWARD", format!("-s {pods}"), format!("{ip} saddr {pods}"));
        if local.cluster.confines_pods {
            add(
                "FORWARD",
                format!("-d {pods} -m conntrack --ctstate RELATED,ESTABLISHED"),
                format!("{ip} daddr {pods} ct state established,related"),
            );
            add(
                "FORWARD",
                format!("-d {pods} -m mark --mark {MARK}/{MARK}"),
                format!("{ip} daddr {pods} meta mark and {MARK} == {MARK}"),
            );
        }
        add("OUTPUT", format!("-d {pods}"), format!("{ip} daddr {pods}"));
        // The probes of `health`, and reports of a smaller MTU.
        add(
            "INPUT",
            format!("-s {pods} -d {pods} -p {icmp}"),
            format!("{ip} saddr {pods} {ip} daddr {pods} meta l4proto {icmp}"),
        );
        // What a pod sends to another node arrives from this node's address. To this node it keeps its own.
        let (from_pods, nft_from_pods) = (
            format!("-s {pods} -i {BRIDGE_NAME}"),
            format!("iifname {BRIDGE_NAME} {ip} saddr {pods}"),
        );
        for port in [API_SERVER_PORT, KUBELET_PORT] {
            let iptables = format!("{from_pods} -p tcp -m tcp --dport {port}");
            add("INPUT", iptables, format!("{nft_from_pods} tcp dport {port}"));
        }
        // A Service whose pods are on the host's network.
        let iptables = format!("{from_pods} -m conntrack --ctstate DNAT");
        add("INPUT", iptables, format!("{nft_from_pods} ct status dnat"));
        if is_ipv6 {
            // Pods find their gateway by neighbour discovery.
            let nftables = format!("iifname {BRIDGE_NAME} meta l4proto {icmp}");
            add("INPUT", format!("-i {BRIDGE_NAME} -p {icmp}"), nftables);
            // They confirm each other from their link-local addresses.
            let nftables = format!("iifname {BRIDGE_NAME} {ip} daddr {pods} meta l4proto {icmp}");
            add("FORWARD", format!("-d {pods} -i {BRIDGE_NAME} -p {icmp}"), nftables);
        }
        if let Some(dns) = local.dns().filter(|dns| dns.is_ipv6() == is_ipv6) {
            for over in ["udp", "tcp"] {
                add(
                    "INPUT",
                    format!("-d {dns}/{bits} -i {BRIDGE_NAME} -p {over} -m {over} --dport 53"),
                    format!("iifname {BRIDGE_NAME} {ip} daddr {dns} {over} dport 53"),
                );
            }
        }
        if has_tunnel && local.address.is_ipv6() == is_ipv6 {
            for chain in ["INPUT", "OUTPUT"] {
                let iptables = format!("-p udp -m udp --dport {TUNNEL_PORT}");
                add(chain, iptables, format!("udp dport {TUNNEL_PORT}"));
            }
        }
        let from_anywhere = rule("FORWARD", format!("-d {pods}"), format!("{ip} daddr {pods}"));
        all.push(AcceptRule { is_withdrawn: local.cluster.confines_pods, ..from_anywhere });
    }
    all
}

/// The effect of an existing rule on the packets of pods in general.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Effect {
    /// It drops or rejects new connections, whatever their addresses, ports and interfaces.
    Refuses,
    /// It passes all of them to this chain.
    Jumps(String),
    /// It may leave its chain.
    Returns,
    Other,
}

/// An existing rule.
#[derive(Debug, Clone)]
pub(super) struct ListedRule {
    /// The text by which Muster knows its own.
    pub(super) identity: String,
    /// Its number in its chain of iptables, or its handle in nftables.
    pub(super) position: u64,
    pub(super) effect: Effect,
}

/// The chains of one table, by their names.
#[derive(Debug, Default)]
pub(super) struct Chains(pub(super) BTreeMap<String, Vec<ListedRule>>);

impl Chains {
    /// Splits a chain at its first rule that refuses everything. Muster's rules go to the end of the first part. So
    /// kube-proxy's rules stay in force, and so do an administrator's rules against particular packets.
    pub(super) fn split(&self, chain: &str) -> (&[ListedRule], &[ListedRule]) {
        let rules = self.0.get(chain).map_or(&[][..], Vec::as_slice);
        let refusal = rules.iter().position(|rule| self.refuses(rule, MAX_DEPTH));
        rules.split_at(refusal.unwrap_or(rules.len()))
    }

    fn refuses(&self, rule: &ListedRule, depth: u8) -> bool {
        match &rule.effect {
            Effect::Refuses => true,
            Effect::Jumps(chain) if depth > 0 => (self.0.get(chain).into_iter().flatten())
                .take_while(|rule| rule.effect != Effect::Returns)
                .any(|rule| self.refuses(rule, depth - 1)),
            Effect::Jumps(_) | Effect::Returns | Effect::Other => false,
        }
    }
}
