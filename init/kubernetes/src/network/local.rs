//! This node's own part of the pod network: what it knows without the API.

use std::net::IpAddr;

use muster_types::NodeName;
use muster_types::kubernetes::ClusterNetwork;
use muster_types::pod_network::{PodNetworkSettings, PodRouting};

use crate::spec::{NodeSpec, dns_address};

/// Name of the bridge that the pods of a node are on.
pub const BRIDGE_NAME: &str = "cni0";

/// Name of the VXLAN device.
pub(crate) const TUNNEL_NAME: &str = "muster-vxlan";

/// Its UDP port. Other pod networks use 4789 and 8472. IANA has not assigned this one.
pub const TUNNEL_PORT: u16 = 8477;

/// Smallest MTU of IPv6 (RFC 8200). Below it the kernel takes IPv6 off an interface.
const IPV6_MTU: u32 = 1280;

/// This node and its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNetwork {
    pub name: NodeName,
    pub address: IpAddr,
    pub secondary_address: Option<IpAddr>,
    pub cluster: ClusterNetwork,
    /// The settings that it sends by.
    pub started: PodNetworkSettings,
    /// Those of the configuration. Nodes that a rollout has reached send by them already.
    pub configured: PodNetworkSettings,
}

impl LocalNetwork {
    /// `started`: the settings at kubelet's last start; `None` before the first.
    pub fn new(spec: &NodeSpec, started: Option<PodNetworkSettings>) -> Self {
        Self {
            name: spec.name.clone(),
            address: spec.address,
            secondary_address: spec.secondary_address,
            cluster: spec.network.clone(),
            started: started.unwrap_or(spec.pod_network),
            configured: spec.pod_network,
        }
    }

    /// One address for each family, the primary one first.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [self.address].into_iter().chain(self.secondary_address)
    }

    /// Returns the address of DNS for pods, if Muster runs it.
    pub(super) fn dns(&self) -> Option<IpAddr> {
        self.cluster.has_dns.then(|| dns_address(&self.cluster))
    }

    pub(super) fn routing(&self) -> PodRouting {
        self.started.routing.unwrap_or(self.cluster.routing)
    }

    /// Returns true if this node or another one may send through the tunnel.
    pub(super) fn wants_tunnel(&self) -> bool {
        let configured = self.configured.routing.unwrap_or(self.cluster.routing);
        !(self.routing().is_direct() && configured.is_direct())
    }

    /// Returns the MTU of the tunnel on a link with this one.
    pub(super) fn tunnel_mtu(&self, link: u32) -> u32 {
        // The headers of IP, UDP, VXLAN and the inner Ethernet frame.
        let headers = if self.address.is_ipv6() { 40 } else { 20 } + 8 + 8 + 14;
        self.limited(link.saturating_sub(headers))
    }

    /// Returns the MTU of pods. With `auto` it fits the tunnel from the start: a node may join from another subnet.
    pub(super) fn pod_mtu(&self, link: u32) -> u32 {
        if self.routing().is_direct() { self.limited(link) } else { self.tunnel_mtu(link) }
    }

    fn limited(&self, mtu: u32) -> u32 {
        let mtu = mtu.min(self.started.mtu.unwrap_or(u16::MAX).into());
        if self.cluster.has_ipv6() { mtu.max(IPV6_MTU) } else { mtu }
    }
}

#[cfg(test)]
mod tests {
    use PodRouting::{Auto, Direct, Vxlan};

    use super::*;

    fn with(routing: PodRouting) -> PodNetworkSettings {
        PodNetworkSettings { routing: Some(routing), mtu: None }
    }

    #[test]
    fn pods_leave_room_for_the_headers_of_the_tunnel() {
        let mut local = LocalNetwork::new(&NodeSpec::with_dual_stack(), Some(with(Direct)));
        assert_eq!(local.pod_mtu(9000), 9000);
        local.started = with(Auto);
        assert_eq!([1500, 1300].map(|link| local.pod_mtu(link)), [1450, 1280]);
        local.address = "fd00::1".parse().unwrap();
        assert_eq!(local.pod_mtu(1500), 1430);
        local.started.mtu = Some(1400);
        assert_eq!([1500, 1450].map(|link| local.pod_mtu(link)), [1400, 1380]);
    }

    #[test]
    fn a_node_receives_through_the_tunnel_before_the_rollout_lets_it_send() {
        let mut local = LocalNetwork::new(&NodeSpec::example(), None);
        assert_eq!((local.routing(), local.wants_tunnel()), (Direct, false));
        local.configured = with(Vxlan);
        assert_eq!((local.routing(), local.wants_tunnel()), (Direct, true));
        (local.started, local.configured) = (with(Vxlan), with(Direct));
        assert_eq!((local.routing(), local.wants_tunnel()), (Vxlan, true));
    }
}
