//! The built-in pod network: a bridge on each node, and a route to the pods of each other node. Packets between
//! pods are neither encapsulated nor translated, so all nodes must be on one link.

pub(crate) mod kernel;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::{fs, io};

use muster_files::{PRIVATE_MODE, create_private_directory, replace_if_changed};
use muster_types::Subnet;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use crate::api::nodes::KubernetesNode;
use crate::api::watch::Objects;
use crate::host::{CNI_CONFIG_DIR, Host, failed};
use crate::program;
use crate::spec::NodeSpec;

/// Kernel parameters that must be 1. With the second, services work between the pods of one node.
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
const BRIDGE_FILTER: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";

/// The pod network as one node needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodNetwork {
    address: IpAddr,
    all: Subnet,
    /// `None` until Kubernetes has assigned it.
    own: Option<Subnet>,
    /// The node of each other subnet.
    routes: BTreeMap<Subnet, IpAddr>,
}

impl PodNetwork {
    /// Plans the network. `members` has the address of each member by its name. A kubelet can register its
    /// Node with any subnet, so one that is outside of the cluster's, or overlaps that of an older Node, is ignored.
    pub fn plan(
        spec: &NodeSpec,
        nodes: &Objects<KubernetesNode>,
        members: &BTreeMap<&str, IpAddr>,
    ) -> Self {
        let mut plan = Self {
            address: spec.address,
            all: spec.network.pods,
            own: None,
            routes: BTreeMap::new(),
        };
        let (mut nodes, mut taken) = (Vec::from_iter(nodes), BTreeSet::<Subnet>::new());
        nodes.sort_by_key(|(_, node)| &node.created);
        for ((_, name), node) in nodes {
            let Some(pods) = node.pods.filter(|pods| plan.all.covers(pods)) else { continue };
            let neighbours = [taken.range(..pods).next_back(), taken.range(pods..).next()];
            if neighbours.into_iter().flatten().any(|other| other.overlaps(&pods)) {
                continue;
            }
            taken.insert(pods);
            if name == spec.name.as_str() {
                plan.own = Some(pods);
            } else if let Some(address) = members.get(name.as_str()) {
                plan.routes.insert(pods, *address);
            }
        }
        plan
    }

    /// Makes this machine match the plan. Returns the gateways that the kernel refuses, with the reasons.
    pub async fn apply(&self, host: &Host) -> io::Result<Vec<(IpAddr, String)>> {
        if !Path::new(BRIDGE_FILTER).exists() {
            program::run(&host.program("modprobe"), &["br_netfilter"]).await?;
        }
        self.add_filter_rules(host).await?;
        let this = self.clone();
        spawn_blocking(move || {
            for path in [FORWARDING, BRIDGE_FILTER] {
                fs::write(path, "1").map_err(failed(format!("set {path}")))?;
            }
            let refused = kernel::set_routes(&this.routes)?;
            if let Some(own) = this.own {
                let (dir, config) =
                    (Path::new(CNI_CONFIG_DIR), cni_config(own, kernel::mtu(this.address)?));
                create_private_directory(dir)?;
                replace_if_changed(
                    &dir.join("10-muster.conflist"),
                    config.to_string().as_bytes(),
                    PRIVATE_MODE,
                )?;
            }
            Ok(refused)
        })
        .await?
    }

    /// Lets the packets of pods pass, and masquerades those that leave the cluster.
    async fn add_filter_rules(&self, host: &Host) -> io::Result<()> {
        let (iptables, pods) = (host.program("iptables"), self.all);
        for rule in [
            format!("POSTROUTING -t nat -s {pods} ! -d {pods} -j MASQUERADE"),
            format!("FORWARD -s {pods} -j ACCEPT"),
            format!("FORWARD -d {pods} -j ACCEPT"),
        ] {
            let with =
                |action| ["-w", action].into_iter().chain(rule.split(' ')).collect::<Vec<_>>();
            if program::run(&iptables, &with("-C")).await.is_err() {
                program::run(&iptables, &with("-A")).await?;
            }
        }
        Ok(())
    }
}

/// Returns the configuration of the CNI plugins. Leases of addresses are in memory: no pod survives a boot.
fn cni_config(own: Subnet, mtu: u32) -> Value {
    json!({
        "cniVersion": "0.4.0",
        "name": "muster",
        "plugins": [
            {
                "type": "bridge",
                "bridge": "cni0",
                "mtu": mtu,
                "isDefaultGateway": true,
                // A node that joins again gets another subnet.
                "forceAddress": true,
                "hairpinMode": true,
                "ipam": {"type": "host-local", "ranges": [[{"subnet": own}]], "dataDir": "/run/muster/ipam"},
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
                    pods: pods.parse().ok(),
                    problem: None,
                    is_cordoned: false,
                },
            )
        });
        let address = IpAddr::from([10, 0, 0, 2]);
        let members = ["a-thief", "honest", "outside", "inside"].map(|name| (name, address));
        let plan = PodNetwork::plan(&NodeSpec::example(), &nodes.into(), &members.into());
        assert_eq!(plan.own, "10.244.0.0/24".parse().ok());
        assert_eq!(plan.routes, [("10.244.1.0/24".parse().unwrap(), address)].into());
    }
}
