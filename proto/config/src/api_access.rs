//! The addresses at which clients reach the API of Kubernetes: floating ones, and the endpoint of a kubeconfig.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use muster_types::kubernetes::API_SERVER_PORT;

use super::fields::api_access::{ENDPOINT, VIP, VLAN_VIP};
use super::fields::os::{INTERFACE_NAME, INTERFACES};
use super::tree::{Value, YamlNode};
use super::value::HostPort;

/// Floating addresses, each with the name of its interface. Without one, the subnet selects the interface.
pub type FloatingAddresses = BTreeMap<IpAddr, Option<String>>;

/// The settings of one node, or of the whole cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ApiAccess {
    endpoint: Option<HostPort>,
    pub floating: FloatingAddresses,
}

impl ApiAccess {
    /// Path of the floating addresses in changes and problems.
    pub const FLOATING_PATH: &str = "machine.network.interfaces.vip";

    pub(super) fn read(tree: &YamlNode) -> Self {
        let mut floating = FloatingAddresses::new();
        for item in tree.at(INTERFACES.path()).map_or(&[][..], YamlNode::items) {
            let name = INTERFACE_NAME.find(item).flatten();
            floating.extend(VIP.find(item).flatten().map(|address| (address, name)));
            // Systems name their VLANs differently.
            let vlans = item.at("vlans").map_or(&[][..], YamlNode::items).iter();
            floating.extend(vlans.filter_map(|vlan| Some((VLAN_VIP.find(vlan)??, None))));
        }
        Self { endpoint: ENDPOINT.find(tree).flatten(), floating }
    }

    /// Returns true if the setting with this path is one of these.
    pub(super) fn has(path: &str) -> bool {
        [ENDPOINT.path(), Self::FLOATING_PATH].contains(&path)
    }

    /// Returns the URL for a kubeconfig: the endpoint, or else the lowest floating address.
    pub fn server(&self) -> Option<String> {
        let floating = self.floating.keys().next();
        let floating =
            floating.map(|ip| format!("https://{}", SocketAddr::new(*ip, API_SERVER_PORT)));
        self.endpoint_url().or(floating)
    }

    /// Returns the DNS names and IP addresses that the certificates of the API servers need.
    pub(super) fn hosts(&self) -> impl Iterator<Item = String> {
        let endpoint = self.endpoint.iter().map(|one| one.host.trim_matches(['[', ']']).to_owned());
        endpoint.chain(self.floating.keys().map(IpAddr::to_string))
    }

    /// Every setting as text, by its path.
    pub(super) fn values(&self) -> impl Iterator<Item = (String, String)> {
        let show = |(address, link): (&IpAddr, &Option<String>)| match link {
            Some(link) => format!("{address} on {link}"),
            None => address.to_string(),
        };
        let floating: Vec<_> = self.floating.iter().map(show).collect();
        let floating = (!floating.is_empty()).then(|| (Self::FLOATING_PATH, floating.join(", ")));
        let endpoint = self.endpoint_url().map(|url| (ENDPOINT.path(), url));
        endpoint.into_iter().chain(floating).map(|(path, value)| (path.to_owned(), value))
    }

    fn endpoint_url(&self) -> Option<String> {
        let HostPort { host, port } = self.endpoint.as_ref()?;
        Some(format!("https://{host}{}", port.map_or_default(|port| format!(":{port}"))))
    }
}

/// Returns true for an item of the interfaces that sets nothing but a floating address.
pub(super) fn is_only_floating(item: &YamlNode) -> bool {
    let others = ["dhcp", "addresses", "mtu", "routes", "vlans", "bond", "bridge"];
    item.at("vip").is_some() && others.iter().all(|key| item.at(key).is_none())
}

/// Removes the floating addresses from a document, and the items that have nothing else.
pub(super) fn remove_floating(document: &mut YamlNode) {
    let Some(Value::List(items)) = document.at_mut(INTERFACES.path()).map(|node| &mut node.value)
    else {
        return;
    };
    items.retain(|item| !is_only_floating(item));
    for item in items {
        item.remove("vip");
        item.items_mut("vlans").iter_mut().for_each(|vlan| vlan.remove("vip"));
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{FeatureLevel, Role};

    use crate::tests::{parse, template_with};
    use crate::{ClusterConfig, NodeSettings};

    fn config(text: &str) -> Result<ClusterConfig, String> {
        ClusterConfig::parse(&[("a.yaml".to_owned(), text.to_owned())].into())
            .map_err(|error| error.to_string())
    }

    fn settings(items: &str, role: Role) -> NodeSettings {
        let text = format!("machine: {{network: {{interfaces: [{items}]}}}}");
        config(&text).unwrap().settings(&"a".parse().unwrap(), role)
    }

    #[test]
    fn only_control_plane_nodes_have_floating_addresses() {
        let items = "{interface: eth0, vip: {ip: 10.0.0.5}, vlans: [{vlanId: 7, vip: {ip: 'FD00::0:5'}}]}, \
                     {vip: {ip: 10.1.0.5}}";
        let shown = |role| settings(items, role).values().remove("machine.network.interfaces.vip");
        assert_eq!(shown(Role::ControlPlane).unwrap(), "10.0.0.5 on eth0, 10.1.0.5, fd00::5");
        assert_eq!(shown(Role::Worker), None);
    }

    /// On Muster OS the list would replace that of `node.yaml`, and with it the static addresses.
    #[test]
    fn an_item_with_only_a_floating_address_configures_no_interface() {
        let links =
            |items| settings(items, Role::ControlPlane).host.interfaces.map(|all| all.len());
        assert_eq!(links("{interface: eth0, vip: {ip: 10.0.0.5}}"), None);
        assert_eq!(links("{vip: {ip: 10.0.0.5}}, {interface: eth0, dhcp: true}"), Some(1));
        assert_eq!(links("{interface: eth0, dhcp: true, vip: {ip: 10.0.0.5}}"), Some(1));
        assert_eq!(links(""), Some(0));
    }

    #[test]
    fn a_patch_with_only_a_floating_address_keeps_the_shared_interfaces_and_counts_for_its_node() {
        let text = "machine: {network: {interfaces: [{interface: eth0, mtu: 9000}]}}
patches: [{match: {name: a}, patch: {machine: {network: {interfaces: [{vip: {ip: 10.0.0.5}}]}}}}]";
        let (config, role) = (config(text).unwrap(), Role::ControlPlane);
        let [a, b] = ["a", "b"].map(|name| name.parse().unwrap());
        for rule in [crate::ListRule::Merge, crate::ListRule::Replace] {
            let interfaces =
                |name| config.clone().with_rule(rule).settings(name, role).host.interfaces;
            assert_eq!(interfaces(&a), interfaces(&b));
        }
        assert!(config.api_access_of([(&a, role)]).server().is_some());
        assert_eq!(config.api_access_of([(&b, role)]).server(), None);
    }

    #[test]
    fn certificates_have_the_endpoint_and_the_addresses_of_all_patches() {
        let patches = "patches: [{match: {name: a}, patch: {machine: {network: {interfaces: [{vip: {ip: 'fd00::5'}}]}}}}]";
        let floating = config(patches).unwrap();
        assert_eq!(floating.api_access().server().unwrap(), "https://[fd00::5]:6443");
        assert_eq!(floating.feature_level(), FeatureLevel(5));
        for (url, server, hosts) in [
            ("https://API.example/", "https://api.example", &["b", "api.example", "fd00::5"][..]),
            ("https://[fd00::5]:6443", "https://[fd00::5]:6443", &["b", "fd00::5"]),
        ] {
            let cluster =
                format!("{{controlPlane: {{endpoint: '{url}'}}, apiServer: {{certSANs: [b]}}}}");
            let all = config(&format!("cluster: {cluster}\n{patches}")).unwrap();
            assert_eq!(all.api_access().server().unwrap(), server);
            assert_eq!(all.cert_sans(), hosts);
        }
        assert_eq!(ClusterConfig::default().api_access().server(), None);
    }

    #[test]
    fn wrong_addresses_and_urls_are_refused_with_the_cause() {
        for (item, cause) in [
            ("{vip: {ip: 10.0.0.5/24}}", "without a prefix length"),
            ("{vip: {ip: 127.0.0.2}}", "cannot float"),
            ("{vip: {ip: 'fe80::1'}}", "cannot float"),
            ("{vip: {ip: '::ffff:10.0.0.5'}}", "cannot float"),
            ("{interface: eth0, vip: {}}", "needs `ip`"),
            ("{dhcp: true, vip: {ip: 10.0.0.5}}", "needs `interface`"),
        ] {
            let error =
                config(&format!("machine: {{network: {{interfaces: [{item}]}}}}")).unwrap_err();
            assert!(error.contains(cause), "{item}: {error}");
        }
        for url in ["10.0.0.5", "http://a", "https://a/b", "https://u:pw@a", "https://fd00::5:6443"]
        {
            let error =
                config(&format!("cluster: {{controlPlane: {{endpoint: '{url}'}}}}")).unwrap_err();
            assert!(error.contains("https://HOST[:PORT]") && !error.contains("pw"), "{error}");
        }
    }

    #[test]
    fn a_floating_address_in_the_file_of_a_node_names_its_place() {
        let text = template_with(
            "\nmachine:\n",
            "\nmachine:\n  network: {interfaces: [{interface: a, vip: {ip: 10.0.0.5}}]}\n",
        );
        let error = parse(&text).unwrap_err().to_string();
        assert!(error.contains("musterctl config apply"), "{error}");
    }
}
