//! The built-in pod network: a bridge on each node, and a route to the pods of each other node. Packets between
//! pods are neither encapsulated nor translated, so all nodes must be on one link.

pub(crate) mod kernel;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::{fs, io};

use muster_files::{PRIVATE_MODE, create_private_directory, replace_if_changed};
use muster_init::facts::is_container_interface;
use muster_types::Subnet;
use muster_types::error::chain;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tracing::debug;

use crate::api::nodes::KubernetesNode;
use crate::api::watch::WatchedObjects;
use crate::host::{CNI_CONFIG, KubernetesHost, failed};
use crate::program;
use crate::spec::NodeSpec;

/// Kernel parameters of bridges. With its filter on, services work between the pods of one node.
pub(crate) const BRIDGE: &str = "/proc/sys/net/bridge";

/// Name of the bridge that the pods of a node are on.
const BRIDGE_NAME: &str = "cni0";

/// Kernel parameters of IPv6, in a directory for each interface.
const IPV6: &str = "/proc/sys/net/ipv6/conf";

/// The pod network as one node needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodNetwork {
    address: IpAddr,
    /// Address of DNS for pods, if Muster runs it.
    dns: Option<IpAddr>,
    /// One for each address family.
    all: Vec<Subnet>,
    /// Empty until Kubernetes has assigned them.
    own: Vec<Subnet>,
    /// The node of each other subnet.
    routes: BTreeMap<Subnet, IpAddr>,
    /// The name of the member of each of these gateways.
    gateways: BTreeSet<(IpAddr, String)>,
}

impl PodNetwork {
    /// Plans the network. `members` has the address of each member by its name. A kubelet can register its
    /// Node with any subnet, so one that is outside of the cluster's, or overlaps that of an older Node, is ignored.
    /// The directory has no addresses of the second family, so there a member's kubelet names its own gateway.
    pub fn plan(
        spec: &NodeSpec,
        nodes: &WatchedObjects<KubernetesNode>,
        members: &BTreeMap<&str, IpAddr>,
    ) -> Self {
        let mut plan = Self {
            address: spec.address,
            dns: spec.network.has_dns.then(|| spec.dns_address()),
            all: spec.network.pod_subnets().collect(),
            own: Vec::new(),
            routes: BTreeMap::new(),
            gateways: BTreeSet::new(),
        };
        let (mut nodes, mut taken) = (Vec::from_iter(nodes), BTreeSet::<Subnet>::new());
        nodes.sort_by_key(|(_, node)| &node.created);
        let subnets = nodes.into_iter().flat_map(|((_, name), node)| {
            node.pods.iter().map(move |pods| (name, &node.addresses, *pods))
        });
        for (name, reported, pods) in subnets {
            let neighbours = [taken.range(..pods).next_back(), taken.range(pods..).next()];
            if !plan.all.iter().any(|all| all.covers(&pods))
                || neighbours.into_iter().flatten().any(|other| other.overlaps(&pods))
            {
                continue;
            }
            taken.insert(pods);
            if name == spec.name.as_str() {
                plan.own.push(pods);
            } else if let Some(address) = members.get(name.as_str()) {
                let via = [address]
                    .into_iter()
                    .chain(reported)
                    .find(|via| via.is_ipv6() == pods.is_ipv6());
                // This node may have got the last address of a member that is down.
                let via = via.filter(|via| spec.addresses().all(|own| own != **via));
                plan.routes.extend(via.map(|via| (pods, *via)));
                plan.gateways.extend(via.map(|via| (*via, name.clone())));
            }
        }
        plan
    }

    /// Returns true if the pods of this member are routed to this address.
    pub fn is_gateway(&self, member: &str, address: IpAddr) -> bool {
        self.gateways.contains(&(address, member.to_owned()))
    }

    /// Returns true for an address of the bridge in an IPv6 subnet that this node had before it joined again. The
    /// plugin replaces only an IPv4 address. The old subnet may be another node's by now.
    fn is_stale(&self, address: IpAddr) -> bool {
        let is_in = |subnets: &[Subnet]| subnets.iter().any(|subnet| subnet.contains(address));
        address.is_ipv6() && is_in(&self.all) && !is_in(&self.own)
    }

    /// Returns true if this node has just got its subnets. The plan before has added the same filter rules, and the
    /// configuration of the plugins is urgent: an old kubelet looks for it once at that moment, and then after 10 s.
    fn adds_first_subnet(&self, before: Option<&Self>) -> bool {
        !self.own.is_empty()
            && before.is_some_and(|before| before.own.is_empty() && before.all == self.all)
    }

    /// Makes this machine match the plan. Returns the gateways that the kernel refuses, with the reasons.
    /// `before`: the last plan, if it was applied without an error.
    pub async fn apply(
        &self,
        host: &KubernetesHost,
        before: Option<&Self>,
    ) -> io::Result<Vec<(IpAddr, String)>> {
        if !Path::new(BRIDGE).exists() {
            program::run(&host.program("modprobe"), &["br_netfilter"]).await?;
        }
        if !self.adds_first_subnet(before) {
            for pods in &self.all {
                add_filter_rules(host, *pods).await?;
            }
            // Pods work without this rule, so a kernel that rejects it holds back nothing.
            if let Some(dns) = self.dns
                && let Err(error) = drop_refusals(host, dns).await
            {
                debug!(error = chain(&error), "DNS queries are refused while musterd restarts");
            }
        }
        let (this, dir) = (self.clone(), host.cni_config_dir());
        spawn_blocking(move || {
            this.all.iter().try_for_each(|pods| enable_forwarding(*pods))?;
            if this.own.iter().any(Subnet::is_ipv6) {
                kernel::delete_addresses(BRIDGE_NAME, |address| this.is_stale(address))?;
            }
            let refused = kernel::set_routes(&this.routes)?;
            if !this.own.is_empty() {
                let (_, mtu) = kernel::interface_with(this.address)?;
                let config = cni_config(&this.own, mtu);
                create_private_directory(dir)?;
                replace_if_changed(
                    &dir.join(CNI_CONFIG),
                    config.to_string().as_bytes(),
                    PRIVATE_MODE,
                )?;
            }
            Ok(refused)
        })
        .await?
    }
}

pub(crate) const fn filter_of(pods: Subnet) -> &'static str {
    if pods.is_ipv6() { "ip6tables" } else { "iptables" }
}

/// Lets the packets of pods pass, and masquerades those that leave the cluster.
async fn add_filter_rules(host: &KubernetesHost, pods: Subnet) -> io::Result<()> {
    let iptables = host.program(filter_of(pods));
    for rule in [
        format!("POSTROUTING -t nat -s {pods} ! -d {pods} -j MASQUERADE"),
        format!("FORWARD -s {pods} -j ACCEPT"),
        format!("FORWARD -d {pods} -j ACCEPT"),
    ] {
        add_rule(&iptables, &rule).await?;
    }
    Ok(())
}

/// Drops the kernel's refusal of a query that arrives while `musterd` restarts. A resolver repeats a query without an
/// answer, but fails at once after a refusal.
async fn drop_refusals(host: &KubernetesHost, dns: IpAddr) -> io::Result<()> {
    let (filter, icmp) = if dns.is_ipv6() { ("ip6tables", "icmpv6") } else { ("iptables", "icmp") };
    let rule = format!("OUTPUT -s {dns} -p {icmp} --{icmp}-type port-unreachable -j DROP");
    add_rule(&host.program(filter), &rule).await
}

/// Appends a rule unless it exists.
async fn add_rule(iptables: &Path, rule: &str) -> io::Result<()> {
    let with = |action| ["-w", action].into_iter().chain(rule.split(' ')).collect::<Vec<_>>();
    if program::run(iptables, &with("-C")).await.is_err() {
        program::run(iptables, &with("-A")).await?;
    }
    Ok(())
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

/// Returns the configuration of the CNI plugins. Leases of addresses are in memory: no pod survives a boot.
fn cni_config(own: &[Subnet], mtu: u32) -> Value {
    let ranges: Vec<_> = own.iter().map(|subnet| json!([{"subnet": subnet}])).collect();
    json!({
        "cniVersion": "0.4.0",
        "name": "muster",
        "plugins": [
            {
                "type": "bridge",
                "bridge": BRIDGE_NAME,
                "mtu": mtu,
                "isDefaultGateway": true,
                // A node that joins again gets another subnet.
                "forceAddress": true,
                "hairpinMode": true,
                "ipam": {"type": "host-local", "ranges": ranges, "dataDir": "/run/muster/ipam"},
            },
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
                },
            )
        });
        let address = IpAddr::from([10, 0, 0, 2]);
        let members = ["a-thief", "honest", "outside", "inside"].map(|name| (name, address));
        let plan = PodNetwork::plan(&NodeSpec::example(), &nodes.into(), &members.into());
        assert_eq!(plan.own, ["10.244.0.0/24".parse().unwrap()]);
        assert_eq!(plan.routes, [("10.244.1.0/24".parse().unwrap(), address)].into());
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
        let plan = PodNetwork::plan(&NodeSpec::with_dual_stack(), &nodes, &members);
        let routes: Vec<_> = plan.routes.iter().map(|(to, via)| format!("{to} {via}")).collect();
        assert_eq!(routes, ["10.244.1.0/24 10.0.0.2", "fd00:1:0:1::/64 fd00::2"]);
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
        let plan = PodNetwork::plan(&spec, &nodes, &[("dead", spec.address)].into());
        assert_eq!((plan.routes, plan.gateways), Default::default());
    }

    #[test]
    fn the_filter_rules_are_checked_except_right_after_a_plan_without_a_subnet() {
        let without =
            PodNetwork::plan(&NodeSpec::example(), &WatchedObjects::new(), &BTreeMap::new());
        let with = PodNetwork { own: vec!["10.244.0.0/24".parse().unwrap()], ..without.clone() };
        assert!(with.adds_first_subnet(Some(&without)));
        assert!(!with.adds_first_subnet(None) && !with.adds_first_subnet(Some(&with)));
        assert!(!without.adds_first_subnet(Some(&without)));
    }

    /// The bug: the bridge kept the old subnet, and with it the route to what became the pods of another node.
    #[test]
    fn only_an_address_of_an_earlier_ipv6_subnet_is_deleted_from_the_bridge() {
        let subnets = |texts: [&str; 2]| texts.map(|text| text.parse::<Subnet>().unwrap()).to_vec();
        let plan = PodNetwork {
            address: [10, 0, 0, 1].into(),
            dns: None,
            all: subnets(["10.244.0.0/16", "fd00:1::/56"]),
            own: subnets(["10.244.2.0/24", "fd00:1:0:2::/64"]),
            routes: BTreeMap::new(),
            gateways: BTreeSet::new(),
        };
        let addresses = ["fd00:1:0:1::1", "fd00:1:0:2::1", "fe80::1", "10.244.2.1"];
        let stale = addresses.map(|text| plan.is_stale(text.parse().unwrap()));
        assert_eq!(stale, [true, false, false, false]);
    }
}
