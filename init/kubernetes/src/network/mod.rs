//! The built-in pod network: a bridge on each node, and a route to the pods of each other node, directly or through
//! VXLAN. Packets between pods are never translated. Every step compares with the kernel, so a repetition repairs.

mod attachments;
mod bridge;
pub(crate) mod cni_files;
mod echo;
mod firewall;
pub(crate) mod kernel;
mod links;
mod local;
mod machine_probe;
mod nft;
mod probe_pod;
mod probes;
mod proxy_chains;
mod proxy_rules;
mod routes;
mod tunnel;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::{fs, io};

use muster_types::Subnet;
use muster_types::pod_network::PodRouting;
use muster_units::facts::is_container_interface;
use tokio::task::spawn_blocking;

pub use self::attachments::BridgePort;
pub use self::cni_files::{forget_last_boot, is_configured};
pub(crate) use self::firewall::filter_of;
pub use self::firewall::{Firewall, FirewallState, KeptTable, METADATA_TABLE, MemberAddresses};
pub(crate) use self::firewall::{MEMBERS_TABLE, TUNNEL_TABLE};
use self::links::Link;
pub use self::local::{BRIDGE_NAME, LocalNetwork, TUNNEL_PORT};
pub use self::machine_probe::{MACHINE_PROBE_TIME, MachineProbe, probe_machine};
pub(crate) use self::nft::generation;
pub(crate) use self::probe_pod::{PROBE_PORT, probe_address};
use self::probes::PodPath;
pub use self::probes::{BrokenPaths, NetworkPaths};
pub(crate) use self::proxy_chains::retire_empty_proxy_chains;
pub use self::proxy_rules::{ProxyRules, ProxyWatchdog};
use self::routes::{NextHop, RouteTable};
use self::tunnel::Tunnel;
pub(crate) use self::tunnel::delete as delete_tunnel;
use crate::api::nodes::KubernetesNode;
use crate::api::watch::WatchedObjects;
use crate::host::{KubernetesHost, failed};
use crate::program;

/// Kernel parameters of bridges. With its filter on, services work between the pods of one node.
pub(crate) const BRIDGE: &str = "/proc/sys/net/bridge";

/// Kernel parameters of IPv6, in a directory for each interface.
const IPV6: &str = "/proc/sys/net/ipv6/conf";

/// The MTU that is assumed for a node whose address is on the loopback interface.
const ETHERNET_MTU: u32 = 1500;

/// The pod network as one node needs it. With another pod network, only the route to Services and the address of DNS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodNetwork {
    local: LocalNetwork,
    /// Empty until Kubernetes has assigned them.
    own: Vec<Subnet>,
    /// The node of each other subnet.
    peers: BTreeMap<Subnet, Peer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Peer {
    name: String,
    /// Its end of the tunnel.
    address: IpAddr,
    /// Its address of the subnet's family, for a direct route.
    gateway: Option<IpAddr>,
}

/// The result of applying a plan.
#[derive(Debug)]
pub struct AppliedNetwork {
    pub paths: NetworkPaths,
    /// The reason by the name of each node whose pods have no route.
    pub unrouted: BTreeMap<String, String>,
}

impl PodNetwork {
    /// Plans the network. `members` has the address of each member by its name. A kubelet can register its
    /// Node with any subnet, so one that is outside of the cluster's, or overlaps that of an older Node, is ignored.
    /// The directory has no addresses of the second family, so there a member's kubelet names its own gateway.
    pub fn plan_for(
        local: LocalNetwork,
        nodes: &WatchedObjects<KubernetesNode>,
        members: &BTreeMap<&str, IpAddr>,
    ) -> Self {
        let mut plan = Self { local, own: Vec::new(), peers: BTreeMap::new() };
        let mut nodes: Vec<_> = nodes.iter().filter(|_| plan.local.cluster.has_bridge).collect();
        nodes.sort_by_key(|(_, node)| &node.created);
        let subnets = nodes.into_iter().flat_map(|((_, name), node)| {
            node.pods.iter().map(move |pods| (name, &node.addresses, *pods))
        });
        let mut taken = BTreeSet::<Subnet>::new();
        for (name, reported, pods) in subnets {
            let neighbours = [taken.range(..pods).next_back(), taken.range(pods..).next()];
            if !plan.local.cluster.pod_subnets().any(|all| all.covers(&pods))
                || neighbours.into_iter().flatten().any(|other| other.overlaps(&pods))
            {
                continue;
            }
            taken.insert(pods);
            // This node may have got the last address of a member that is down.
            let is_other = |address: &IpAddr| plan.local.addresses().all(|own| own != *address);
            if name == plan.local.name.as_str() {
                plan.own.push(pods);
            } else if let Some(address) = members.get(name.as_str()).copied().filter(is_other) {
                let mut addresses = [address].into_iter().chain(reported.iter().copied());
                let gateway =
                    addresses.find(|via| via.is_ipv6() == pods.is_ipv6()).filter(is_other);
                plan.peers.insert(pods, Peer { name: name.clone(), address, gateway });
            }
        }
        plan
    }

    /// Returns the subnets of this node's pods: none until Kubernetes has assigned them.
    pub fn own(&self) -> &[Subnet] {
        &self.own
    }

    /// Returns the addresses at which the other nodes take the packets for their pods.
    pub fn gateways(&self) -> BTreeSet<IpAddr> {
        self.peers.values().filter_map(|peer| peer.gateway).collect()
    }

    /// Makes this machine match the plan, and configures the CNI plugins.
    pub async fn apply_with(
        &self,
        host: &KubernetesHost,
        firewall: &FirewallState,
    ) -> io::Result<AppliedNetwork> {
        if self.local.cluster.has_bridge && !Path::new(BRIDGE).exists() {
            program::run(&host.program("modprobe"), &["br_netfilter"]).await?;
        }
        let (this, firewall, host) = (self.clone(), firewall.clone(), host.clone());
        spawn_blocking(move || {
            let applied = this.configure(&firewall)?;
            if this.own.is_empty() {
                // No pod may get an address of the former subnet, which may be another node's by now.
                cni_files::remove();
            } else {
                cni_files::write(&host, &this.own, applied.paths.mtu)?;
            }
            Ok(applied)
        })
        .await?
    }

    /// Makes the links, addresses and routes of this thread's network namespace match the plan. Blocks.
    pub fn configure(&self, firewall: &FirewallState) -> io::Result<AppliedNetwork> {
        let Self { local, own, .. } = self;
        local.dns().map_or(Ok(()), kernel::add_local_address)?;
        if local.cluster.has_bridge {
            local.cluster.pod_subnets().try_for_each(enable_forwarding)?;
        }
        let (links, (name, link_mtu)) = (Link::all()?, kernel::interface_with(local.address)?);
        let link_mtu = if name == "lo" { ETHERNET_MTU } else { link_mtu };
        let mtu = local.pod_mtu(link_mtu);
        let bridge =
            (!own.is_empty()).then(|| bridge::ensure(local, own, mtu, &links)).transpose()?;
        let mut tunnel = match &firewall.tunnel_problem {
            _ if !(local.cluster.has_bridge && local.wants_tunnel()) => Err(String::new()),
            Some(why) => Err(format!("VXLAN needs nftables: {why}")),
            None => Tunnel::ensure(local, own, link_mtu).map_err(|error| error.to_string()),
        };
        let table = RouteTable::read()?;
        let uplink = links.iter().find(|link| link.name == name).map(|link| link.index);
        let mut routes = self.local_routes(&table, uplink, bridge);
        let ethernet: BTreeSet<_> =
            links.iter().filter(|l| l.is_ethernet).map(|l| l.index).collect();
        let is_on_link = |via| table.link_of(via).is_some_and(|link| ethernet.contains(&link));
        let (mut peers, mut unrouted) = (Vec::new(), BTreeMap::new());
        for (pods, peer) in &self.peers {
            let is_tunnelled = peer.address.is_ipv6() == local.address.is_ipv6()
                && match local.routing() {
                    PodRouting::Direct => false,
                    PodRouting::Auto => !peer.gateway.is_some_and(is_on_link),
                    PodRouting::Vxlan => true,
                };
            match (is_tunnelled, &mut tunnel) {
                (true, Ok(tunnel)) => {
                    routes.insert(*pods, tunnel.add_peer(*pods, &peer.name, peer.address));
                }
                (true, Err(why)) => {
                    unrouted.insert(peer.name.clone(), why.clone());
                }
                (false, _) if peer.gateway.is_some() => {
                    routes.insert(*pods, NextHop { gateway: peer.gateway, ..NextHop::default() });
                }
                (false, _) => {}
            }
            peers.push(PodPath { node: peer.name.clone(), pods: *pods, is_tunnelled });
        }
        tunnel.as_ref().map_or(Ok(()), Tunnel::set_entries)?;
        for (to, error) in table.replace(routes)? {
            let Some(peer) = self.peers.get(&to) else {
                return Err(failed(format!("add a route to {to}"))(error));
            };
            let remedy = "; with cluster.network.routing `direct`, all nodes must be on one link";
            let remedy = if local.routing().is_direct() { remedy } else { "" };
            unrouted.insert(peer.name.clone(), format!("{error}{remedy}"));
        }
        let probe_pod = bridge.map(|bridge| {
            probe_pod::ensure(local.name.as_str(), own, bridge, mtu).map_err(|why| why.to_string())
        });
        let (other_address, local, own) =
            (probes::other_address(local), local.clone(), own.clone());
        let paths = NetworkPaths {
            local,
            own,
            mtu,
            probe_pod,
            peers,
            unrouted: unrouted.clone(),
            other_address,
        };
        Ok(AppliedNetwork { paths, unrouted })
    }

    /// Returns the routes to this node's pods and to Services, where the machine has none. The kernel looks for a
    /// route before kube-proxy's rules change the destination.
    fn local_routes(
        &self,
        table: &RouteTable,
        uplink: Option<u32>,
        bridge: Option<u32>,
    ) -> BTreeMap<Subnet, NextHop> {
        let cluster = &self.local.cluster;
        let services = cluster.service_subnets().zip(self.local.addresses());
        let services = services
            .filter(|(to, _)| cluster.has_proxy && !table.covers(*to))
            .map(|(to, own)| (to, NextHop { gateway: None, link: uplink, source: Some(own) }));
        let pods = (self.own.iter())
            .filter(|pods| bridge.is_some_and(|bridge| !table.leads_to(**pods, bridge)))
            .map(|pods| (*pods, NextHop { link: bridge, ..NextHop::default() }));
        services.chain(pods).collect()
    }
}

/// Makes this machine a router for the address family of a subnet. Blocks.
fn enable_forwarding(pods: Subnet) -> io::Result<()> {
    let set = |path: &str, value| fs::write(path, value).map_err(failed(format!("set {path}")));
    let is_on = |path: &str| fs::read_to_string(path).is_ok_and(|value| value.trim() == "1");
    set(&format!("{BRIDGE}/bridge-nf-call-{}", filter_of(pods)), "1")?;
    if !pods.is_ipv6() {
        return set("/proc/sys/net/ipv4/ip_forward", "1");
    }
    let forwarding = format!("{IPV6}/all/forwarding");
    if is_on(&forwarding) {
        return Ok(());
    }
    // With `accept_ra` at 1, a router ignores advertisements, and so loses its default route.
    for interface in fs::read_dir(IPV6)? {
        let name = interface?.file_name().to_string_lossy().into_owned();
        let path = format!("{IPV6}/{name}/accept_ra");
        if !["all", "default"].contains(&name.as_str())
            && !is_container_interface(&name)
            && is_on(&path)
        {
            set(&path, "2")?;
        }
    }
    set(&forwarding, "1")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::NodeSpec;

    fn gateways(plan: &PodNetwork) -> Vec<String> {
        let line = |(to, peer): (_, &Peer)| format!("{to} {}", peer.gateway.unwrap());
        plan.peers.iter().map(line).collect()
    }

    #[test]
    fn only_members_get_routes_and_only_for_addresses_of_other_nodes_pods() {
        let nodes = [
            ("cp-1", "10.244.0.0/24"),
            ("honest", "10.244.1.0/24"),
            ("removed", "10.244.2.0/24"),
            ("outside", "0.0.0.0/1"),
            ("inside", "10.244.0.0/25"),
            ("a-thief", "10.244.1.128/25"),
        ];
        let mut times = 0..9;
        let nodes = nodes.map(|(name, pods)| {
            (
                (String::new(), name.to_owned()),
                KubernetesNode {
                    created: times.next().unwrap().to_string(),
                    pods: vec![pods.parse().unwrap()],
                    addresses: Vec::new(),
                    problem: None,
                    kubelet_version: String::new(),
                    is_cordoned: false,
                    shortage: None,
                    dead_taints: crate::api::dead_taints::DeadTaints::default(),
                    boot: String::new(),
                },
            )
        });
        let address = IpAddr::from([10, 0, 0, 2]);
        let members = ["a-thief", "honest", "outside", "inside"].map(|name| (name, address));
        let plan = PodNetwork::plan_for(
            LocalNetwork::new(&NodeSpec::example(), None),
            &nodes.into(),
            &members.into(),
        );
        assert_eq!(plan.own, ["10.244.0.0/24".parse().unwrap()]);
        assert_eq!(gateways(&plan), ["10.244.1.0/24 10.0.0.2"]);
    }

    #[test]
    fn a_kubelet_names_the_gateway_of_the_second_family_only() {
        let node = crate::api::watch::WatchedResource::read(&json!({
            "spec": {"podCIDRs": ["10.244.1.0/24", "fd00:1:0:1::/64"]},
            "status": {"addresses": [
                {"type": "Hostname", "address": "fd00::9"},
                {"type": "InternalIP", "address": "10.0.0.9"},
                {"type": "InternalIP", "address": "fd00::2"},
            ]},
        }));
        let nodes = [((String::new(), "other".to_owned()), node)].into();
        let members = [("other", [10, 0, 0, 2].into())].into();
        let plan = PodNetwork::plan_for(
            LocalNetwork::new(&NodeSpec::with_dual_stack(), None),
            &nodes,
            &members,
        );
        assert_eq!(gateways(&plan), ["10.244.1.0/24 10.0.0.2", "fd00:1:0:1::/64 fd00::2"]);
    }

    /// The bug: the kernel refuses such a route of IPv6, so the node was not ready.
    #[test]
    fn no_pods_are_routed_to_this_nodes_own_address() {
        let node = crate::api::watch::WatchedResource::read(&json!({
            "spec": {"podCIDRs": ["10.244.1.0/24", "fd00:1:0:1::/64"]},
            "status": {"addresses": [{"type": "InternalIP", "address": "fd00::1"}]},
        }));
        let (spec, nodes) =
            (NodeSpec::with_dual_stack(), [((String::new(), "dead".to_owned()), node)].into());
        let plan = PodNetwork::plan_for(
            LocalNetwork::new(&spec, None),
            &nodes,
            &[("dead", spec.address)].into(),
        );
        assert_eq!(plan.peers, BTreeMap::new());
    }
}
