//! The values of both documents that concern Kubernetes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use muster_types::UnitDocuments;
use muster_types::gate::Gate;
use muster_types::kubernetes::{
    API_SERVER, CONTAINERD, CONTROLLER_MANAGER, ClusterNetwork, CommandLineFlags, HelmChart,
    KUBELET, SecondarySubnets,
};
use muster_types::pod_network::PodNetworkSettings;

use super::SecretText;
use super::api_access::ApiAccess;
use super::charts;
use super::checked::CheckedDocument;
use super::components;
use super::dns::PodDnsConfig;
use super::fields::components::{ANNOTATIONS, TAINTS, is_of_kubernetes, unit_of};
use super::fields::network_policy::ENABLED as NETWORK_POLICY;
use super::fields::pod_network;
use super::fields::registries::REGISTRY_CONFIG;
use super::fields::settings::{GATES, LABELS};
use super::fields::{kubernetes as file, kubernetes_settings as settings};
use super::manifests::{self, Manifest, ManifestSource};
use super::node_metadata::{NodeTaint, is_kubernetes_label};
use super::problem::Problems;
use super::registries::RegistryMirrors;
use super::registry_config::RegistryConfigs;
use super::tree::{Value, YamlNode, child_path};

/// Kubernetes in `node.yaml`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubernetesConfig {
    /// Directory of the programs, or [`BUNDLED`](crate::BUNDLED).
    pub binaries: PathBuf,
    /// Socket of a container runtime that Muster does not run.
    pub cri_socket: Option<PathBuf>,
    pub network: ClusterNetwork,
    /// 32 bytes in base64.
    pub encryption_key: Option<SecretText>,
}

impl KubernetesConfig {
    /// `None` for a node without Kubernetes.
    pub(super) fn read(document: CheckedDocument<'_>) -> Option<Self> {
        let (pods, services) =
            (document.get(&file::POD_SUBNET), document.get(&file::SERVICE_SUBNET));
        let secondary = pods.get(1).zip(services.get(1));
        Some(Self {
            binaries: document.get(&file::BINARIES)?,
            cri_socket: document.get(&file::CRI_SOCKET),
            network: ClusterNetwork {
                pods: *pods.first()?,
                services: *services.first()?,
                secondary: secondary.map(|(&pods, &services)| SecondarySubnets { pods, services }),
                routing: document.get(&file::ROUTING),
                dns_domain: document.get(&file::DNS_DOMAIN),
                has_bridge: document.get(&file::CNI),
                has_dns: !document.get(&file::DNS_DISABLED),
                has_proxy: !document.get(&file::PROXY_DISABLED),
                has_policies_by_default: false,
                confines_pods: false,
            },
            encryption_key: document.get(&file::ENCRYPTION_KEY),
        })
    }
}

/// Kubernetes in the cluster's configuration, for one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KubernetesSettings {
    /// Additional flags by the name of their unit. Units without any are absent.
    pub flags: BTreeMap<&'static str, CommandLineFlags>,
    /// Additional DNS names and IP addresses of the API servers.
    pub cert_sans: Vec<String>,
    pub dns: PodDnsConfig,
    pub api_access: ApiAccess,
    pub taints_control_plane: bool,
    /// A dead node leaves its Services only after the grace period of Kubernetes.
    pub is_failover_off: bool,
    /// The machine resets itself when it has lost its peers.
    pub has_fencing: bool,
    /// `None` leaves it to [`ClusterNetwork::enforces_policies`].
    pub network_policy: Option<bool>,
    pub taints: BTreeMap<String, NodeTaint>,
    pub annotations: BTreeMap<String, String>,
    pub documents: UnitDocuments,
    pub manifests: Vec<Manifest>,
    pub charts: Vec<HelmChart>,
    pub gates: Vec<Gate>,
    pub pod_network: PodNetworkSettings,
    /// By registry, which is a plain file name.
    pub mirrors: BTreeMap<String, RegistryMirrors>,
    pub registries: RegistryConfigs,
}

/// Flags that name keys or authorities of Muster, next to those that no document may have. Earlier versions accepted
/// them, so a stored configuration with them stays readable.
const KEY_FLAGS: [&str; 12] = [
    "authentication-kubeconfig",
    "authorization-kubeconfig",
    "experimental-encryption-provider-config",
    "kubelet-certificate-authority",
    "kubelet-client-certificate",
    "kubelet-client-key",
    "proxy-client-cert-file",
    "proxy-client-key-file",
    "requestheader-client-ca-file",
    "root-ca-file",
    "service-account-private-key-file",
    "service-account-signing-endpoint",
];

/// Returns the refusal and the value of each label that Kubernetes rejects.
pub(super) fn refused_labels(tree: &YamlNode) -> Vec<(String, String)> {
    let labels = LABELS.find(tree).into_iter().flatten();
    let refusal = |(key, value): (String, String)| {
        let path = child_path(LABELS.path(), &key);
        (
            format!(
                "{path} has a prefix that Kubernetes rejects; use lower case, no '_' and no final dot"
            ),
            value,
        )
    };
    labels.filter(|(key, _)| !is_kubernetes_label(key)).map(refusal).collect()
}

/// Returns the refusal and the value of each flag that replaces a key of Muster, or conflicts with its flags.
pub(super) fn refused_flags(
    tree: &YamlNode,
    network: Option<&ClusterNetwork>,
) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (unit, field) in settings::flag_fields() {
        let flags = field.find_table::<String>(tree);
        found.extend(flags.iter().filter_map(|(flag, value)| {
            let reason = refusal(unit, flag, &flags, network)?;
            Some((format!("{} {reason}", child_path(field.path(), flag)), value.clone()))
        }));
    }
    found
}

/// Returns the reason why a unit cannot have one of its `flags`. The program's own validation does not find these,
/// because it runs without Muster's flags.
fn refusal(
    unit: &str,
    flag: &str,
    flags: &CommandLineFlags,
    network: Option<&ClusterNetwork>,
) -> Option<&'static str> {
    const NO_SUBNETS: &str = "leaves the nodes without the subnets that the network `bridge` needs";
    if KEY_FLAGS.contains(&flag) || flag.starts_with("cluster-signing-") && flag.ends_with("-file")
    {
        return Some("is managed by Muster and cannot be changed");
    }
    let value = flags.get(flag)?.as_str();
    let has_bridge = network.is_some_and(|network| network.has_bridge);
    let (is_refused, reason) = match (unit, flag) {
        (API_SERVER, "disable-admission-plugins") => {
            (lists(value, "NodeRestriction"), "cannot have NodeRestriction, which Muster enables")
        }
        (API_SERVER, "admission-control") => {
            (true, "conflicts with Muster's plugins; use enable-admission-plugins")
        }
        (
            API_SERVER,
            "authorization-config"
            | "authorization-policy-file"
            | "authorization-webhook-config-file",
        ) => (true, "conflicts with Muster's authorization-mode, Node,RBAC"),
        (API_SERVER, "authentication-config") => (
            flags.keys().any(|other| other.starts_with("oidc-")),
            "conflicts with the flags for OIDC",
        ),
        (API_SERVER, "requestheader-allowed-names") => (
            // The API server keeps spaces.
            !value.is_empty()
                && !value.split(',').any(|one| one.trim_matches('"') == "front-proxy-client"),
            "must have front-proxy-client, the name in Muster's certificate",
        ),
        (CONTROLLER_MANAGER, "use-service-account-credentials") => (
            is_false(value),
            "must be true: the unit's own user lacks the rights of its controllers",
        ),
        (CONTROLLER_MANAGER, "allocate-node-cidrs") => (has_bridge && is_false(value), NO_SUBNETS),
        (CONTROLLER_MANAGER, "cidr-allocator-type") => {
            let needs_cloud = value == "CloudAllocator" || value.starts_with("IPAMFrom");
            (has_bridge && needs_cloud, NO_SUBNETS)
        }
        (CONTROLLER_MANAGER, "controllers") => (has_bridge && !has_node_ipam(value), NO_SUBNETS),
        (CONTROLLER_MANAGER, "node-cidr-mask-size") => (
            network.is_some_and(|network| network.secondary.is_some())
                && flags.get("allocate-node-cidrs").is_none_or(|allocates| !is_false(allocates))
                && flags.get("controllers").is_none_or(|controllers| has_node_ipam(controllers)),
            "conflicts with dual stack; use node-cidr-mask-size-ipv4 and node-cidr-mask-size-ipv6",
        ),
        (KUBELET, "container-runtime") => (value != "remote", "can only be remote"),
        _ => return None,
    };
    is_refused.then_some(reason)
}

fn lists(value: &str, item: &str) -> bool {
    value.split(',').any(|one| one.trim_matches([' ', '"']) == item)
}

/// Knows the forms of Go's `strconv.ParseBool`.
fn is_false(value: &str) -> bool {
    ["0", "f", "false"].contains(&value.to_ascii_lowercase().as_str())
}

/// Returns true if this value of the flag `controllers` has the controller that gives subnets to nodes.
fn has_node_ipam(controllers: &str) -> bool {
    let has = |sign: &str| {
        ["nodeipam", "node-ipam-controller"]
            .iter()
            .any(|name| lists(controllers, &format!("{sign}{name}")))
    };
    !has("-") && (has("") || lists(controllers, "*"))
}

/// Reports an address at which `musterd` or the other nodes could not reach a unit.
pub(super) fn check_bind_addresses(root: &YamlNode, problems: &mut Problems) {
    for (_, field) in settings::flag_fields() {
        if field
            .find_table::<String>(root)
            .get("bind-address")
            .is_some_and(|value| value != "0.0.0.0")
        {
            problems.add(
                root.line_of(field.path()),
                field.path(),
                "bind-address can only be 0.0.0.0",
            );
        }
    }
}

/// Leaves out the registries without a mirror.
fn read_mirrors(tree: &YamlNode) -> BTreeMap<String, RegistryMirrors> {
    let Some(Value::Map(pairs)) = tree.at(settings::MIRRORS.path()).map(|node| &node.value) else {
        return BTreeMap::new();
    };
    let read = |node| {
        Some(RegistryMirrors {
            urls: settings::ENDPOINTS.find(node).filter(|urls| !urls.is_empty())?,
            overrides_path: settings::OVERRIDE_PATH.find(node)?,
            skips_fallback: settings::SKIP_FALLBACK.find(node)?,
        })
    };
    pairs.iter().filter_map(|pair| Some((pair.key.clone(), read(&pair.node)?))).collect()
}

impl KubernetesSettings {
    /// Returns true if the setting with this path is one of Kubernetes.
    pub fn has(path: &str) -> bool {
        is_of_kubernetes(path)
            || charts::has(path)
            || path == GATES.path()
            || pod_network::has(path)
            || settings::flag_fields().any(|(_, field)| path.starts_with(field.path()))
            || PodDnsConfig::has(path)
            || path == NETWORK_POLICY.path()
            || path == settings::FAST_FAILOVER.path()
            || path == settings::FENCING.path()
            || ApiAccess::has(path)
            || [settings::CERT_SANS.path(), settings::SCHEDULING_ON_CONTROL_PLANES.path()]
                .contains(&path)
            || [
                settings::INLINE_MANIFESTS.path(),
                settings::MANIFEST_FILES.path(),
                settings::MIRRORS.path(),
                REGISTRY_CONFIG.path(),
            ]
            .iter()
            .any(|list| path.starts_with(list))
    }

    pub(super) fn read(tree: &YamlNode) -> Self {
        let flags =
            settings::flag_fields().map(|(unit, field)| (unit, field.find_table::<String>(tree)));
        let mut flags = flags.filter(|(_, flags)| !flags.is_empty()).collect();
        let dns = PodDnsConfig::read(tree);
        dns.add_flag(&mut flags);
        Self {
            flags,
            dns,
            cert_sans: settings::CERT_SANS.find(tree).unwrap_or_default(),
            api_access: ApiAccess::read(tree),
            taints_control_plane: settings::SCHEDULING_ON_CONTROL_PLANES.find(tree) == Some(false),
            is_failover_off: settings::FAST_FAILOVER.find(tree) == Some(false),
            has_fencing: settings::FENCING.find(tree) == Some(true),
            pod_network: pod_network::read(tree),
            network_policy: NETWORK_POLICY.find(tree).flatten(),
            taints: TAINTS.find(tree).unwrap_or_default(),
            annotations: ANNOTATIONS.find(tree).unwrap_or_default(),
            documents: components::documents(tree),
            manifests: manifests::read(tree)
                .map(|(manifest, _)| manifest)
                .chain(charts::address_pool(tree))
                .collect(),
            charts: charts::read(tree),
            gates: GATES.find(tree).unwrap_or_default(),
            mirrors: read_mirrors(tree),
            registries: RegistryConfigs::read(tree),
        }
    }

    /// Returns the unit that must restart for the setting at this path; `None` for one that needs no restart.
    pub fn unit_of(path: &str) -> Option<&'static str> {
        if RegistryConfigs::is_credential(path) {
            return Some(CONTAINERD);
        }
        settings::flag_fields()
            .find(|(_, field)| path.starts_with(field.path()))
            .map(|(unit, _)| unit)
            .or_else(|| PodDnsConfig::unit_of(path))
            .or_else(|| pod_network::has(path).then_some(KUBELET))
            .or_else(|| unit_of(path))
    }

    /// Every setting that differs from its default, as text, by its path in the document.
    pub fn values(&self) -> BTreeMap<String, String> {
        let mut values = pod_network::values(self.pod_network);
        values.extend(components::values(&self.documents));
        for (key, taint) in &self.taints {
            values.insert(child_path(TAINTS.path(), key), taint.to_string());
        }
        for (key, value) in &self.annotations {
            values.insert(child_path(ANNOTATIONS.path(), key), value.clone());
        }
        for (unit, field) in settings::flag_fields() {
            let flags = self.flags.get(unit).into_iter().flatten();
            values
                .extend(flags.map(|(flag, value)| (child_path(field.path(), flag), value.clone())));
        }
        self.dns.add_values(&mut values);
        if !self.cert_sans.is_empty() {
            values.insert(settings::CERT_SANS.path().to_owned(), self.cert_sans.join(", "));
        }
        values.extend(self.api_access.values());
        if self.taints_control_plane {
            values.insert(
                settings::SCHEDULING_ON_CONTROL_PLANES.path().to_owned(),
                "false".to_owned(),
            );
        }
        if self.has_fencing {
            values.insert(settings::FENCING.path().to_owned(), "true".to_owned());
        }
        if self.is_failover_off {
            values.insert(settings::FAST_FAILOVER.path().to_owned(), "false".to_owned());
        }
        values.extend(
            self.network_policy.map(|on| (NETWORK_POLICY.path().to_owned(), on.to_string())),
        );
        for (registry, mirrors) in &self.mirrors {
            values.insert(child_path(settings::MIRRORS.path(), registry), mirrors.to_string());
        }
        values.extend(charts::values(&self.charts));
        let gates: Vec<_> = self.gates.iter().map(Gate::to_string).collect();
        values.extend((!gates.is_empty()).then(|| (GATES.path().to_owned(), gates.join("\n"))));
        values.extend(self.registries.values());
        for Manifest { setting, source } in &self.manifests {
            let text = match source {
                ManifestSource::Inline(text) => text.to_string(),
                ManifestSource::File { sha256, .. } => format!("sha256 {sha256}"),
                ManifestSource::Upload(digest) => digest.clone(),
            };
            values.insert(setting.clone(), text);
        }
        values
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterNetwork, SecondarySubnets};
    use crate::ClusterConfig;
    use crate::tests::{parse, template_with};

    #[test]
    fn wrong_networks_and_keys_are_refused_and_no_key_is_repeated() {
        for (line, expected) in [
            ("network: {podSubnet: 10.100.0.0/16}", "overlaps cluster.network.serviceSubnet"),
            (
                "network: {podSubnet: 'fd00::/16'}",
                "too large: the prefix length must be /48 to /64",
            ),
            (
                "network: {podSubnet: 'fd00::/56'}",
                "is IPv6, but cluster.network.serviceSubnet is IPv4",
            ),
            ("network: {podSubnet: '10.1.0.0/16,fd00::/56'}", "is IPv4,IPv6, but"),
            (
                "network: {podSubnet: '10.1.0.0/16,10.2.0.0/16'}",
                "two subnets of one address family",
            ),
            ("network: {serviceSubnet: 11.0.0.0/8}", "the prefix length must be /12 to /28"),
            ("network: {podSubnet: 169.254.0.0/16}", "has link-local addresses"),
            ("network: {podSubnet: 'fe80::/56'}", "has link-local addresses"),
            ("network: {serviceSubnet: 239.1.0.0/16}", "has multicast addresses"),
            ("network: {serviceSubnet: 'ff05::/112'}", "has multicast addresses"),
            ("network: {serviceSubnet: 127.1.0.0/16}", "has loopback addresses"),
            ("network: {routing: bgp}", "not one of auto, direct, vxlan"),
            ("network: {cni: {name: flannel}}", "not one of bridge, none"),
            ("secretboxEncryptionSecret: hunter2", "not 32 bytes in base64"),
        ] {
            let text = template_with("\ncluster:\n", &format!("\ncluster:\n  {line}\n"));
            let error = parse(&text).err().unwrap().in_file("node.yaml");
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn flags_that_muster_depends_on_are_refused() {
        let with = |flag: &str| {
            let text = format!("cluster: {{apiServer: {{extraArgs: {{{flag}: x}}}}}}");
            ClusterConfig::parse(&[("a.yaml".to_owned(), text)].into())
                .map_err(|error| error.to_string())
        };
        assert!(with("etcd-servers").unwrap_err().contains("managed by Muster"));
        // Kubernetes reads `_` as `-`.
        assert!(with("etcd_servers").is_err() && with("--v").is_err());
        assert!(with("bind-address").unwrap_err().contains("0.0.0.0"));
        assert!(with("event-ttl").is_ok());
    }

    #[test]
    fn a_flag_for_a_key_is_readable_but_cannot_be_added() {
        let parse = |text: &str| {
            ClusterConfig::parse(&[("a.yaml".to_owned(), text.to_owned())].into()).unwrap()
        };
        let with =
            |flags: &str| format!("cluster: {{controllerManager: {{extraArgs: {{{flags}}}}}}}");
        let none = ClusterConfig::default();
        for flag in ["root-ca-file", "cluster-signing-kubelet-client-key-file"] {
            let stored = parse(&with(&format!("{flag}: /a")));
            assert!(stored.check_additions(&none, None).unwrap_err().contains(flag));
            parse(&with(&format!("{flag}: /a, v: 2"))).check_additions(&stored, None).unwrap();
            parse(&with(&format!("{flag}: /b"))).check_additions(&stored, None).unwrap_err();
        }
        parse(&with("cluster-signing-duration: 1h")).check_additions(&none, None).unwrap();
        let change = "{machine: {kubelet: {extraArgs: {root-ca-file: /a}}}}";
        let patched = parse(&format!("patches: [{{match: {{name: later}}, patch: {change}}}]"));
        patched.check_additions(&none, None).unwrap_err();
    }

    /// `check_additions` judges each patch alone, and only `config apply` and `config validate` call it.
    #[test]
    fn the_flags_of_the_api_server_are_judged_together_and_have_no_other_source() {
        let with = |flag: &str| format!("{{apiServer: {{extraArgs: {{{flag}: a}}}}}}");
        let two_files = |second: String| {
            let first = format!("cluster: {}", with("authentication-config"));
            ClusterConfig::parse(
                &[("a.yaml".to_owned(), first), ("b.yaml".to_owned(), second)].into(),
            )
        };
        let oidc = format!("cluster: {}", with("oidc-client-id"));
        let patch = format!("patches: [{{match: {{name: a}}, patch: {{{oidc}}}}}]");
        let refused = two_files(patch).unwrap_err().to_string();
        assert!(refused.contains("patch.cluster"), "{refused}");
        let merged = two_files(oidc).unwrap();
        assert!(
            merged.check_additions(&ClusterConfig::default(), None).unwrap_err().contains("OIDC")
        );
        let founder =
            template_with("\ncluster:\n", "\ncluster:\n  apiServer: {extraArgs: {v: 2}}\n");
        assert!(parse(&founder).err().unwrap().in_file("node.yaml").contains("apiServer"));
    }

    /// The bug: the programs judged these without Muster's flags and accepted them. Then a unit did not start, or no
    /// new node became ready.
    #[test]
    fn a_flag_that_conflicts_with_those_of_muster_is_readable_but_cannot_be_added() {
        let subnet = |text: &str| text.parse().unwrap();
        let network = ClusterNetwork {
            pods: subnet("10.244.0.0/16"),
            services: subnet("10.96.0.0/12"),
            secondary: Some(SecondarySubnets {
                pods: subnet("fd00::/56"),
                services: subnet("fd01::/112"),
            }),
            routing: muster_types::pod_network::PodRouting::Auto,
            dns_domain: "cluster.local".to_owned(),
            has_bridge: true,
            has_dns: true,
            has_proxy: true,
            has_policies_by_default: false,
            confines_pods: false,
        };
        let check = |unit: &str, flags: &str, network: &ClusterNetwork| {
            let section = if unit == "kubelet" { "machine" } else { "cluster" };
            let text = format!("{section}: {{{unit}: {{extraArgs: {{{flags}}}}}}}");
            let config = ClusterConfig::parse(&[("a.yaml".to_owned(), text)].into()).unwrap();
            config.check_additions(&config, Some(network)).unwrap();
            config.check_additions(&ClusterConfig::default(), Some(network))
        };
        let (api, manager) = ("apiServer", "controllerManager");
        for (unit, flag, refused, accepted) in [
            (api, "disable-admission-plugins", "'A,NodeRestriction'", Some("Priority")),
            (api, "admission-control", "Priority", None),
            (api, "authorization-config", "/a", None),
            (api, "authorization-webhook-config-file", "/a", None),
            (api, "authentication-config", "/a, oidc-client-id: a", Some("/a")),
            (api, "requestheader-allowed-names", "'a, front-proxy-client'", None),
            (api, "requestheader-allowed-names", "a", Some("'a,front-proxy-client'")),
            (manager, "use-service-account-credentials", "false", Some("true")),
            (manager, "allocate-node-cidrs", "'0'", Some("true")),
            (manager, "cidr-allocator-type", "CloudAllocator", Some("RangeAllocator")),
            (manager, "cidr-allocator-type", "IPAMFromCluster", Some("MultiCIDRRangeAllocator")),
            (manager, "controllers", "'*,-node-ipam-controller'", Some("'*,-ttl'")),
            (manager, "controllers", "job", Some("'job,nodeipam'")),
            (manager, "node-cidr-mask-size", "25", None),
            ("kubelet", "container-runtime", "docker", Some("remote")),
        ] {
            let with = |value: &str| check(unit, &format!("{flag}: {value}"), &network);
            assert!(with(refused).unwrap_err().contains(flag), "{flag}");
            accepted.map(with).transpose().unwrap();
        }
        let other = ClusterNetwork { has_bridge: false, ..network };
        for off in ["allocate-node-cidrs: false", "controllers: '*,-nodeipam'"] {
            check(manager, &format!("{off}, node-cidr-mask-size: 25"), &other).unwrap();
        }
        check(manager, "node-cidr-mask-size: 25", &other).unwrap_err();
        let single = ClusterNetwork { secondary: None, ..other };
        check(manager, "node-cidr-mask-size: 25", &single).unwrap();
    }

    /// The bug: the API server rejected the whole patch of the Node, so no rollout could cordon it.
    #[test]
    fn a_label_that_kubernetes_rejects_is_readable_but_cannot_be_added() {
        for (key, is_valid) in
            [("Example.com/a", false), ("a_b/a", false), ("a./a", false), ("a.b/A_b", true)]
        {
            let text = format!("machine: {{nodeLabels: {{{key}: a}}}}");
            let config = ClusterConfig::parse(&[("a.yaml".to_owned(), text)].into()).unwrap();
            let added = config.check_additions(&ClusterConfig::default(), None);
            assert_eq!(added.is_ok(), is_valid, "{key}");
            config.check_additions(&config, None).unwrap();
        }
    }
}
