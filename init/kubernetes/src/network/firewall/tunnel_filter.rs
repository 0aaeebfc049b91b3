//! The table that limits the tunnel to members. VXLAN itself accepts a packet from anyone.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::network::local::{BRIDGE_NAME, TUNNEL_NAME, TUNNEL_PORT};

pub(crate) const TABLE: &str = "muster-tunnel";

/// Masquerading would give a pod's packet the address of a member, so none is forwarded to the tunnel's port. The outer
/// packets are not tracked: each connection would take a second and a third entry.
pub(super) fn script(own: IpAddr, members: &BTreeSet<IpAddr>) -> String {
    let (ip, kind) = if own.is_ipv6() { ("ip6", "ipv6_addr") } else { ("ip", "ipv4_addr") };
    let members = members.iter().filter(|other| **other != own && other.is_ipv6() == own.is_ipv6());
    let members: Vec<_> = members.chain([&own]).map(IpAddr::to_string).collect();
    let (members, port) = (members.join(", "), format!("udp dport {TUNNEL_PORT}"));
    let between_members = format!("{port} {ip} saddr @members {ip} daddr @members");
    format!(
        "add table inet {TABLE}
delete table inet {TABLE}
table inet {TABLE} {{
  set members {{ type {kind}; elements = {{ {members} }}; }}
  chain prerouting {{
    type filter hook prerouting priority -300;
    {between_members} notrack
  }}
  chain output {{
    type filter hook output priority -300;
    {between_members} notrack
  }}
  chain input {{
    type filter hook input priority -10;
    {between_members} iifname != {{ \"{BRIDGE_NAME}\", \"{TUNNEL_NAME}\" }} accept
    {port} drop
  }}
  chain forward {{
    type filter hook forward priority -10;
    {port} {ip} daddr @members drop
  }}
}}
"
    )
}
