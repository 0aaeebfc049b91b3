//! The table that marks the packets of members for pods. The rule that accepts them is in the host's firewall, which
//! cannot use a set of another table. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::network::local::LocalNetwork;

pub(crate) const TABLE: &str = "muster-members";

/// The bit of the packet's mark. The plugin `portmap` has 0x2000, and kube-proxy the two above it.
pub(super) const MARK: &str = "0x1000";

/// The addresses of all members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberAddresses {
    /// Those of the directory.
    pub registered: BTreeSet<IpAddr>,
    /// Those of their Nodes, which have the second family too. `None` until the API has answered.
    pub gateways: Option<BTreeSet<IpAddr>>,
}

/// Returns the script that updates the table. Without the gateways, it keeps the addresses of an earlier process.
pub(super) fn script(local: &LocalNetwork, members: &MemberAddresses) -> String {
    let mut lines = vec![format!("add table inet {TABLE}")];
    if members.gateways.is_some() {
        lines.extend([format!("delete table inet {TABLE}"), format!("add table inet {TABLE}")]);
    }
    // It comes before the chains of any usual firewall.
    let hook = "type filter hook forward priority -200;";
    lines.push(format!("add chain inet {TABLE} forward {{ {hook} }}"));
    lines.push(format!("flush chain inet {TABLE} forward"));
    for pods in local.cluster.pod_subnets() {
        let (ip, kind) = if pods.is_ipv6() { ("ip6", "ipv6_addr") } else { ("ip", "ipv4_addr") };
        let all = members.registered.iter().chain(members.gateways.iter().flatten());
        let all = all.filter(|address| address.is_ipv6() == pods.is_ipv6());
        let all = Vec::from_iter(all.map(IpAddr::to_string).collect::<BTreeSet<_>>()).join(", ");
        lines.push(format!("add set inet {TABLE} members-{ip} {{ type {kind}; }}"));
        if !all.is_empty() {
            lines.push(format!("add element inet {TABLE} members-{ip} {{ {all} }}"));
        }
        lines.push(format!(
            "add rule inet {TABLE} forward {ip} daddr {pods} {ip} saddr @members-{ip} \
             meta mark set meta mark or {MARK}"
        ));
    }
    lines.join("\n") + "\n"
}
