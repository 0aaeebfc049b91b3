//! The methods of [`PodNetwork`] from earlier releases, in which it also kept the packet filter.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use super::{AppliedNetwork, Firewall, LocalNetwork, PodNetwork};
use crate::api::nodes::KubernetesNode;
use crate::api::watch::WatchedObjects;
use crate::host::KubernetesHost;
use crate::spec::NodeSpec;

impl PodNetwork {
    /// Like [`Self::plan_for`], with the bridge and the configured settings.
    pub fn plan(
        spec: &NodeSpec,
        nodes: &WatchedObjects<KubernetesNode>,
        members: &BTreeMap<&str, IpAddr>,
    ) -> Self {
        let mut local = LocalNetwork::new(spec, None);
        local.cluster.has_bridge = true;
        Self::plan_for(local, nodes, members)
    }

    /// Returns true if the pods of this member are routed to this address.
    pub fn is_gateway(&self, member: &str, address: IpAddr) -> bool {
        self.peers.values().any(|peer| peer.name == member && peer.gateway == Some(address))
    }

    /// Makes this machine match the plan, with its packet filter. Returns the gateways without a route, with the
    /// reasons. Everything is compared with the kernel, so the plan before is not needed.
    pub async fn apply(
        &self,
        host: &KubernetesHost,
        _before: Option<&Self>,
    ) -> io::Result<Vec<(IpAddr, String)>> {
        let members = self.peers.values().map(|peer| peer.address).collect();
        let filter = Firewall::default().apply(host, &self.local, &members).await;
        if let Some(problem) = filter.problem {
            return Err(io::Error::other(problem));
        }
        let AppliedNetwork { unrouted, missing, .. } = self.apply_with(host, &filter).await?;
        let refused = missing.iter().filter_map(|pods| {
            let peer = self.peers.get(pods)?;
            Some((peer.gateway.unwrap_or(peer.address), unrouted.get(&peer.name)?.clone()))
        });
        Ok(refused.collect())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::watch::WatchedResource;

    #[test]
    fn a_member_has_a_gateway_for_each_family() {
        let node = WatchedResource::read(&json!({
            "spec": {"podCIDRs": ["10.244.1.0/24", "fd00:1:0:1::/64"]},
            "status": {"addresses": [
                {"type": "InternalIP", "address": "10.0.0.9"},
                {"type": "InternalIP", "address": "fd00::2"},
            ]},
        }));
        let nodes = [((String::new(), "other".to_owned()), node)].into();
        let members = [("other", [10, 0, 0, 2].into())].into();
        let plan = PodNetwork::plan(&NodeSpec::with_dual_stack(), &nodes, &members);
        let asked =
            [("other", "10.0.0.2"), ("other", "fd00::2"), ("other", "10.0.0.9"), ("a", "10.0.0.2")];
        let found = asked.map(|(member, via)| plan.is_gateway(member, via.parse().unwrap()));
        assert_eq!(found, [true, true, false, false]);
    }
}
