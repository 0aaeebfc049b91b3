//! The settings of DNS for pods in the cluster's configuration.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;

use muster_types::dns::DnsSettings;
use muster_types::kubernetes::{ClusterNetwork, CommandLineFlags, KUBELET};

use super::fields::components::KUBELET_CONFIG;
use super::fields::dns::{CACHE_SIZE, CLUSTER_DNS, HOSTS, STUB_DOMAINS, UPSTREAMS};
use super::fields::kubernetes_settings::KUBELET_FLAGS;
use super::tree::{YamlNode, child_path};

/// The flag of kubelet for `machine.kubelet.clusterDNS`. As a flag, a change is checked and rolled out like any other.
const FLAG: &str = "cluster-dns";

/// DNS in the cluster's configuration, for one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodDnsConfig {
    /// Settings of the built-in server.
    pub server: DnsSettings,
    /// The servers of pods, separated by commas; empty for the built-in one.
    cluster_dns: String,
}

impl PodDnsConfig {
    pub(super) fn read(tree: &YamlNode) -> Self {
        let flags = KUBELET_FLAGS.find(tree).unwrap_or_default();
        let field = || KUBELET_CONFIG.find(tree)??["resolvConf"].as_str().map(PathBuf::from);
        let resolv_conf = flags.get("resolv-conf").map(PathBuf::from).or_else(field);
        let server = DnsSettings {
            upstreams: UPSTREAMS.find(tree).unwrap_or_default(),
            resolv_conf: resolv_conf.filter(|path| path.is_absolute()),
            stub_domains: STUB_DOMAINS.find(tree).unwrap_or_default(),
            hosts: HOSTS.find(tree).unwrap_or_default(),
            cache_size: CACHE_SIZE.find(tree).unwrap_or_default(),
        };
        Self { server, cluster_dns: join(&CLUSTER_DNS.find(tree).unwrap_or_default(), ",") }
    }

    /// Returns true if the setting with this path is one of DNS.
    pub(super) fn has(path: &str) -> bool {
        path.starts_with("cluster.network.dns.")
    }

    /// Returns true for a setting that names servers to forward to.
    pub fn has_servers(path: &str) -> bool {
        path == UPSTREAMS.path() || path.starts_with(STUB_DOMAINS.path())
    }

    /// Returns the path of the servers of a stub domain, or of the upstreams for an empty one.
    pub fn path_of_servers(domain: &str) -> String {
        match domain {
            "" => UPSTREAMS.path().to_owned(),
            domain => child_path(STUB_DOMAINS.path(), domain),
        }
    }

    /// Returns the unit that must restart for the setting at this path.
    pub(super) fn unit_of(path: &str) -> Option<&'static str> {
        (path == CLUSTER_DNS.path()).then_some(KUBELET)
    }

    /// Adds the servers of pods to kubelet's flags. They replace those of `extraArgs`.
    pub(super) fn add_flag(&self, flags: &mut BTreeMap<&'static str, CommandLineFlags>) {
        if !self.cluster_dns.is_empty() {
            flags.entry(KUBELET).or_default().insert(FLAG.to_owned(), self.cluster_dns.clone());
        }
    }

    /// Adds each setting that differs from its default, as text, to those of the flags.
    pub(super) fn add_values(&self, values: &mut BTreeMap<String, String>) {
        let DnsSettings { upstreams, stub_domains, hosts, cache_size, .. } = &self.server;
        if !self.cluster_dns.is_empty() {
            values.remove(&child_path(KUBELET_FLAGS.path(), FLAG));
            values.insert(CLUSTER_DNS.path().to_owned(), self.cluster_dns.clone());
        }
        if !upstreams.is_empty() {
            values.insert(UPSTREAMS.path().to_owned(), join(upstreams, ", "));
        }
        for (domain, servers) in stub_domains {
            values.insert(Self::path_of_servers(domain), join(servers, ", "));
        }
        for (name, addresses) in hosts {
            values.insert(child_path(HOSTS.path(), name), join(addresses, ", "));
        }
        if *cache_size != DnsSettings::default().cache_size {
            values.insert(CACHE_SIZE.path().to_owned(), cache_size.to_string());
        }
    }
}

fn join(items: &[impl Display], separator: &str) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(separator)
}

/// Returns the refusal and the value of each setting that would have no effect in this cluster.
pub(super) fn refused_settings(
    tree: &YamlNode,
    network: Option<&ClusterNetwork>,
) -> Vec<(String, String)> {
    let Some(network) = network else { return Vec::new() };
    let mut values = BTreeMap::new();
    PodDnsConfig::read(tree).add_values(&mut values);
    let zone = format!(".{}", network.dns_domain);
    let refusal = |path: &str| {
        let stub = path.strip_prefix(STUB_DOMAINS.path());
        if !network.has_dns && PodDnsConfig::has(path) {
            Some("is for the built-in DNS, which this cluster has disabled; configure your own")
        } else if stub.is_some_and(|domain| domain.ends_with(&zone)) {
            Some("is in the cluster's own zone, which is never forwarded; choose another domain")
        } else {
            None
        }
    };
    let refused = |(path, value): (String, _)| Some((format!("{path} {}", refusal(&path)?), value));
    values.into_iter().filter_map(refused).collect()
}

#[cfg(test)]
mod tests {
    use muster_types::{FeatureLevel, Role};

    use super::*;
    use crate::{ClusterConfig, KubernetesSettings};

    fn parse(text: &str) -> Result<ClusterConfig, String> {
        let files = [("a.yaml".to_owned(), text.to_owned())].into();
        ClusterConfig::parse(&files).map_err(|error| error.to_string())
    }

    fn with(dns: &str) -> Result<ClusterConfig, String> {
        parse(&format!("cluster: {{network: {{dns: {{{dns}}}}}}}"))
    }

    fn settings(config: &ClusterConfig) -> KubernetesSettings {
        config.settings(&"a".parse().unwrap(), Role::Worker).kubernetes
    }

    #[test]
    fn the_settings_are_read_and_shown_and_need_feature_level_5() {
        assert_eq!(settings(&parse("{}").unwrap()).dns, PodDnsConfig::default());
        let config = with(
            "upstreams: [192.0.2.1, '[fd00::1]:5353'], cacheSize: 0, \
             stubDomains: {Corp.Example.: {servers: [127.0.0.1]}}, \
             hosts: {ads.example: {addresses: [0.0.0.0, '::']}}",
        );
        let config = config.unwrap();
        assert_eq!(config.feature_level(), FeatureLevel(5));
        let values = settings(&config).values().into_iter();
        let lines: Vec<_> = values.map(|(path, value)| format!("{path} {value}")).collect();
        let expected = [
            "cluster.network.dns.cacheSize 0",
            "cluster.network.dns.hosts.ads.example 0.0.0.0, ::",
            "cluster.network.dns.stubDomains.corp.example 127.0.0.1:53",
            "cluster.network.dns.upstreams 192.0.2.1:53, [fd00::1]:5353",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn a_wrong_value_is_refused_with_its_cause() {
        for (dns, expected) in [
            ("upstreams: [169.254.20.10]", "forwarding loop"),
            ("upstreams: ['[::ffff:169.254.20.10]:53']", "forwarding loop"),
            ("stubDomains: {a.example: {servers: ['fda9:fe14::10']}}", "forwarding loop"),
            ("upstreams: [0.0.0.0]", "not the address of one server"),
            ("upstreams: [dns.example]", "not an IP address"),
            ("stubDomains: {'a b': {servers: [192.0.2.1]}}", "not a DNS name"),
            ("stubDomains: {a.example: [192.0.2.1]}", "a mapping with servers"),
            ("hosts: {a.example: {addresses: [b.example]}}", "not an IP address"),
            ("cacheSize: 100001", "from 0 to 100000"),
        ] {
            let error = with(dns).unwrap_err();
            assert!(error.contains(expected), "{dns}: {error}");
        }
    }

    #[test]
    fn a_setting_without_an_effect_cannot_be_added() {
        let check = |domain: &str, has_dns| {
            let network = ClusterNetwork {
                routing: muster_types::pod_network::PodRouting::Auto,
                pods: "10.244.0.0/16".parse().unwrap(),
                services: "10.96.0.0/12".parse().unwrap(),
                secondary: None,
                dns_domain: "cluster.local".to_owned(),
                has_bridge: true,
                has_dns,
                has_proxy: true,
                has_policies_by_default: false,
                confines_pods: false,
            };
            let config = with(&format!("stubDomains: {{{domain}: {{servers: [192.0.2.1]}}}}"));
            config.unwrap().check_additions(&ClusterConfig::default(), Some(&network))
        };
        for domain in ["cluster.local", "svc.cluster.local"] {
            assert!(check(domain, true).unwrap_err().contains("own zone"));
        }
        for domain in ["local", "other-cluster.local"] {
            check(domain, true).unwrap();
        }
        assert!(check("a.example", false).unwrap_err().contains("disabled"));
    }

    #[test]
    fn the_servers_of_pods_are_a_flag_of_kubelet() {
        let config = parse("machine: {kubelet: {clusterDNS: [10.96.0.10, 10.96.0.11]}}").unwrap();
        let settings = settings(&config);
        assert_eq!(settings.flags[KUBELET][FLAG], "10.96.0.10,10.96.0.11");
        let paths: Vec<_> = settings.values().into_keys().collect();
        assert_eq!(paths, [CLUSTER_DNS.path()]);
        assert_eq!(KubernetesSettings::unit_of(&paths[0]), Some(KUBELET));
    }

    /// The bug: the flag was accepted, and had no effect on the cluster's DNS.
    #[test]
    fn the_file_of_kubelet_names_the_upstreams() {
        let config = parse("machine: {kubelet: {extraArgs: {resolv-conf: /etc/pods}}}").unwrap();
        let file = settings(&config).dns.server.resolv_conf;
        assert_eq!(file, Some("/etc/pods".into()));
    }
}
