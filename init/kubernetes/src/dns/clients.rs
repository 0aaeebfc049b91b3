//! The sources that the server answers. Other machines on the link can reach its address too.

use std::net::IpAddr;

use muster_init::facts::is_container_interface;

use crate::spec::NodeSpec;

/// Returns true for a pod or this machine.
///
/// Another pod network may have addresses outside of the subnet of pods. Then `interface_to` is asked for the way of
/// the reply. That must be an interface for containers other than `node_interface`, which has the node's address.
/// So a forged source can direct a reply only at a pod or a container; with an overlay, also at one of another node.
pub(super) fn is_client(
    spec: &NodeSpec,
    source: IpAddr,
    node_interface: Option<&str>,
    interface_to: impl FnOnce() -> Option<String>,
) -> bool {
    if spec.network.pods.contains(source) || source == spec.address || source == spec.dns_address()
    {
        return true;
    }
    node_interface.filter(|_| !spec.network.has_bridge).is_some_and(|own| {
        interface_to().is_some_and(|name| name != own && is_container_interface(&name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: the default pools of Calico and Cilium got no answer.
    #[test]
    fn a_pod_of_another_network_is_a_client_and_another_machine_is_not() {
        for (has_bridge, own, route, expected) in [
            (false, Some("eth0"), Some("cali0123"), true),
            (false, Some("eth0"), Some("cilium_host"), true),
            (false, Some("eth0"), Some("eth0"), false),
            (false, Some("eth0"), Some("eth1"), false),
            (false, Some("eth0"), None, false),
            (false, Some("veth0"), Some("veth0"), false),
            (false, None, Some("veth0"), false),
            (true, Some("eth0"), Some("docker0"), false),
        ] {
            let mut spec = NodeSpec::example();
            spec.network.has_bridge = has_bridge;
            let source = [192, 168, 0, 7].into();
            let found = is_client(&spec, source, own, || route.map(str::to_owned));
            assert_eq!(found, expected, "{own:?} {route:?}");
        }
    }
}
