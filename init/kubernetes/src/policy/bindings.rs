//! Writes the table that binds each port of the bridge to the addresses of its pod. Policies know a pod by its address,
//! and a pod with `NET_RAW`, a default capability, can send any frame. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use super::owners::PolicyInputs;
use super::table::BINDINGS;
use crate::network::{BridgePort, PROBE_PORT, probe_address};

/// Returns the script that replaces the table.
pub(super) fn script(inputs: &PolicyInputs) -> String {
    let mut ports = BTreeMap::<_, (&BridgePort, Vec<IpAddr>)>::new();
    for (address, lease) in &inputs.leases {
        if let Some(port) = &lease.port {
            ports.entry(&port.name).or_insert((port, Vec::new())).1.push(*address);
        }
    }
    let mut first = vec!["type filter hook prerouting priority -300; policy accept;".to_owned()];
    first.push(format!("iifname \"{PROBE_PORT}\" accept"));
    let mut chains = Vec::new();
    for (name, (port, addresses)) in &ports {
        chains.push(chain(&format!("port-{name}"), &own_rules(port, addresses)));
    }
    let jumps = ports.keys().map(|name| format!("\"{name}\" : goto port-{name}"));
    first.extend(set(jumps).map(|jumps| format!("iifname vmap {jumps}")));
    // Any other port is of another bridge, or of a pod that has just started. It must not pass for a known one.
    let macs = set(ports.values().map(|(port, _)| mac(port)));
    first.extend(macs.map(|macs| format!("ether saddr {macs} drop")));
    let subnets = inputs.subnets.get(&inputs.node).into_iter().flatten();
    let reserved = subnets.flat_map(|pods| [pods.host(1), probe_address(*pods)]);
    let taken: Vec<_> =
        ports.values().flat_map(|(_, addresses)| addresses).copied().chain(reserved).collect();
    if let Some(v4) = of_family(&taken, false) {
        first.extend([format!("ip saddr {v4} drop"), format!("arp saddr ip {v4} drop")]);
    }
    first.extend(of_family(&taken, true).map(|v6| format!("ip6 saddr {v6} drop")));
    first.extend(advertisements(&taken).map(|packets| format!("{packets} drop")));
    chains.push(chain("prerouting", &first));
    format!("{}table {} {{\n{}}}\n", BINDINGS.removal(), BINDINGS.name.join(" "), chains.concat())
}

fn own_rules(port: &BridgePort, addresses: &[IpAddr]) -> Vec<String> {
    let (mac, addresses) = (mac(port), [addresses, &[link_local(port)]].concat());
    let mut rules = vec![
        format!("ether saddr != {mac} drop"),
        // A frame with the tag of VLAN 0 reaches a pod, and `br_netfilter` does not show it to the policies.
        "ether type != { ip, ip6, arp } drop".to_owned(),
    ];
    if let Some(v4) = of_family(&addresses, false) {
        rules.push(format!("ip saddr {v4} accept"));
        rules.push(format!("arp saddr ether {mac} arp saddr ip {v4} accept"));
    }
    rules.extend(of_family(&addresses, true).map(|v6| format!("ip6 saddr != {v6} drop")));
    rules.extend(advertisements(&addresses).map(|packets| format!("{packets} accept")));
    rules.extend(
        [
            "icmpv6 type { nd-router-advert, nd-neighbor-advert, nd-redirect } drop",
            "ether type ip6 accept",
            "drop",
        ]
        .map(str::to_owned),
    );
    rules
}

/// Returns the condition for a neighbour advertisement of each address of IPv6. An `nft` before 1.0.9 has no name for
/// that field.
fn advertisements(addresses: &[IpAddr]) -> impl Iterator<Item = String> {
    addresses.iter().filter_map(|address| match address {
        IpAddr::V4(_) => None,
        IpAddr::V6(v6) => {
            Some(format!("icmpv6 type nd-neighbor-advert @th,64,128 {:#x}", v6.to_bits()))
        }
    })
}

/// Returns the address that the kernel derives from the MAC address (RFC 4291, appendix A).
fn link_local(port: &BridgePort) -> IpAddr {
    let mut bytes = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0xff, 0xfe00, 0).octets();
    bytes[8..11].copy_from_slice(&port.mac[..3]);
    bytes[13..].copy_from_slice(&port.mac[3..]);
    bytes[8] ^= 2;
    bytes.into()
}

fn mac(port: &BridgePort) -> String {
    port.mac.map(|byte| format!("{byte:02x}")).join(":")
}

fn of_family(addresses: &[IpAddr], is_ipv6: bool) -> Option<String> {
    set(addresses.iter().filter(|address| address.is_ipv6() == is_ipv6).map(IpAddr::to_string))
}

/// Returns `None` for an empty one, which `nft` refuses.
pub(super) fn set(elements: impl Iterator<Item = String>) -> Option<String> {
    let elements: Vec<_> = elements.collect();
    (!elements.is_empty()).then(|| format!("{{ {} }}", elements.join(", ")))
}

fn chain(name: &str, rules: &[String]) -> String {
    format!("  chain {name} {{\n    {}\n  }}\n", rules.join("\n    "))
}
