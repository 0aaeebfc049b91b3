//! Muster's pod network on hosts of the lab, without a cluster. The Nodes are given as objects.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Result, ensure};
use muster_kubernetes::api::nodes::KubernetesNode;
use muster_kubernetes::api::watch::{WatchedObjects, WatchedResource as _};
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::network::{
    Firewall, FirewallState, LocalNetwork, MemberAddresses, NetworkPaths, PodNetwork,
};
use muster_types::pod_network::PodNetworkSettings;
use serde_json::json;

use crate::lab::inside;
use crate::{Lab, LabHost};

/// Nodes with dual stack and the routing `auto`. Node N is called `nN`, and has the Nth subnet of each family.
#[derive(Debug)]
pub struct PodNetworkNodes {
    addresses: Vec<IpAddr>,
    objects: WatchedObjects<KubernetesNode>,
    /// False for a cluster below feature level 6.
    pub confines_pods: bool,
}

impl PodNetworkNodes {
    pub fn new(addresses: Vec<IpAddr>) -> Self {
        let objects = (0..addresses.len()).map(|number| {
            let subnets = [
                format!("10.{}.{}.0/24", 240 + number / 256, number % 256),
                format!("fd00:244:0:{number:x}::/64"),
            ];
            let node = KubernetesNode::read(&json!({"spec": {"podCIDRs": subnets}}));
            ((String::new(), format!("n{number}")), node)
        });
        Self { objects: objects.collect(), addresses, confines_pods: true }
    }

    fn local(&self, number: usize) -> Result<LocalNetwork> {
        Ok(LocalNetwork {
            name: format!("n{number}").parse()?,
            address: self.addresses[number],
            secondary_address: None,
            cluster: serde_json::from_value(json!({
                "pods": "10.240.0.0/12", "services": "10.96.0.0/12", "dns_domain": "cluster.local",
                "secondary": {"pods": "fd00:244::/48", "services": "fd00:96::/112"},
                "has_bridge": true, "has_dns": false, "has_proxy": false, "routing": "auto",
                "confines_pods": self.confines_pods,
            }))?,
            started: PodNetworkSettings::default(),
            configured: PodNetworkSettings::default(),
        })
    }

    pub fn plan(&self, number: usize) -> Result<PodNetwork> {
        let names: Vec<_> = (0..self.addresses.len()).map(|number| format!("n{number}")).collect();
        let members: BTreeMap<_, _> =
            names.iter().map(String::as_str).zip(self.addresses.iter().copied()).collect();
        Ok(PodNetwork::plan_for(self.local(number)?, &self.objects, &members))
    }

    /// Makes a host the node with this number, as one pass of `musterd` does.
    pub fn apply(&self, number: usize, host: &LabHost) -> Result<NetworkPaths> {
        inside(host, async || {
            let programs = KubernetesHost::inspect(host.dir(), host.dir());
            let registered = self.addresses.iter().copied().collect();
            let members =
                MemberAddresses { registered, gateways: Some(self.plan(number)?.gateways()) };
            let state = Firewall::default().apply(&programs, &self.local(number)?, &members).await;
            ensure!(state == FirewallState::default(), "{state:?}");
            let applied = self.plan(number)?.configure(&state)?;
            ensure!(applied.unrouted.is_empty(), "{:?}", applied.unrouted);
            Ok(applied.paths)
        })
    }
}

impl Lab {
    /// Makes a host on the bridge `cni0` of a node. It has the address `10.240.NUMBER.2`.
    pub fn pod(&self, node: &LabHost, number: u8) -> Result<LabHost> {
        let pod = self.host(&format!("pod-{number}"))?;
        pod.script("ip link del eth0")?;
        node.script(&format!(
            "ip link add pod mtu 1450 type veth peer name eth0 mtu 1450 netns {}
             ip link set pod master cni0 up",
            pod.namespace_path().display()
        ))?;
        pod.script(&format!(
            "ip address add 10.240.{number}.2/24 dev eth0; ip link set eth0 up
             ip route add default via 10.240.{number}.1"
        ))?;
        Ok(pod)
    }
}
