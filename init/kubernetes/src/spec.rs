//! The inputs of Kubernetes on one node, which the cluster decides.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

pub(crate) use muster_types::dns::DNS_ADDRESSES;
use muster_types::dns::DnsSettings;
use muster_types::kubernetes::{
    CONTAINERD, ClusterNetwork, CommandLineFlags, KUBELET, UnitDescriptor,
};
use muster_types::pod_network::PodNetworkSettings;
use muster_types::{ClusterId, NodeId, NodeName, Role, UnitDocuments};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::registry_logins::RegistryLogins;

/// The API endpoint of every node. Talos has the same one, so charts that are set up for it work.
pub const LOCAL_ENDPOINT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7445);

/// Name that the API servers of every cluster have. No node can have it.
pub const API_SERVER_NAME: &str = "kubernetes.default.svc";

/// Name in the certificates of the controller manager and of the scheduler.
pub const CONTROLLER_NAME: &str = "controller.muster.internal";

/// Returns the name that only the API servers of this cluster have. A rebuilt cluster has the CA of the lost one, and may
/// have its addresses. A label of DNS has no room for the whole id.
pub fn cluster_api_name(cluster: ClusterId) -> String {
    format!("{:.32}.cluster.muster.internal", cluster.to_string())
}

/// A kind of server that `musterd` calls over TLS.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ServerKind {
    Api,
    Controller,
}

/// Beginning of the group that the certificates of a node's kubelet and kube-proxy have. The node's id follows.
pub const NODE_GROUP_PREFIX: &str = "muster:node:";

/// Certificates with which the API server authorises no request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RevokedClient {
    /// Those with the group of this node.
    Node(NodeId),
    /// Those of this user that have no node's group, as version 0.1 issued them.
    UserWithoutNode(String),
}

/// The current spec.
pub type SpecReceiver = watch::Receiver<Arc<NodeSpec>>;

/// Everything that the units of a node are rendered from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSpec {
    pub name: NodeName,
    pub role: Role,
    /// Its cluster, once all API servers have [`cluster_api_name`]. The node then uses no other server.
    pub cluster: Option<ClusterId>,
    /// Address of this machine at which other nodes reach it.
    pub address: IpAddr,
    /// Its address of the other family, with dual stack.
    pub secondary_address: Option<IpAddr>,
    pub network: ClusterNetwork,
    /// `None` until the cluster's configuration is known. The DNS server then uses the last settings.
    pub dns: Option<DnsSettings>,
    /// Its Node is to have a taint: that of the control plane, or one of the operator.
    pub is_tainted: bool,
    /// It filters the packets of its pods as the network policies say.
    pub enforces_policies: bool,
    /// The operator's flags, by the name of their unit.
    pub flags: BTreeMap<&'static str, CommandLineFlags>,
    pub pod_network: PodNetworkSettings,
    pub documents: UnitDocuments,
    /// Empty on a worker.
    pub revoked: Vec<RevokedClient>,
    pub keys: KubernetesKeyFiles,
    pub registry_logins: RegistryLogins,
}

/// The operator's settings that one unit reads at its start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnitSettings {
    pub flags: CommandLineFlags,
    /// Only its own, with its files.
    pub documents: UnitDocuments,
    /// Only kubelet has them.
    pub pod_network: PodNetworkSettings,
    /// Only containerd has them.
    pub registry_logins: RegistryLogins,
}

impl UnitSettings {
    /// Selects the settings of a unit from those of its node.
    pub fn select(
        unit: &str,
        flags: &BTreeMap<&'static str, CommandLineFlags>,
        documents: &UnitDocuments,
        pod_network: PodNetworkSettings,
        registry_logins: &RegistryLogins,
    ) -> Self {
        let mut own = Self {
            flags: flags.get(unit).cloned().unwrap_or_default(),
            documents: documents.of_unit(unit),
            ..Self::default()
        };
        match unit {
            KUBELET => own.pod_network = pod_network,
            CONTAINERD => own.registry_logins.clone_from(registry_logins),
            _ => {}
        }
        own
    }
}

/// Decides with which settings a unit starts. They may be earlier ones than those of the current spec.
pub trait UnitSettingsSource: fmt::Debug + Send + Sync {
    /// Returns the settings for a start that follows at once. Blocks until their files are on the disk.
    fn for_next_start(&self) -> UnitSettings;
}

/// Every start has the same settings.
impl UnitSettingsSource for UnitSettings {
    fn for_next_start(&self) -> Self {
        self.clone()
    }
}

impl NodeSpec {
    pub fn settings_of(&self, unit: &str) -> UnitSettings {
        let Self { flags, documents, pod_network, registry_logins, .. } = self;
        UnitSettings::select(unit, flags, documents, *pod_network, registry_logins)
    }

    /// Returns the spec from which one unit is rendered. It lacks the operator's settings of all other units.
    pub(crate) fn with_settings(&self, unit: &'static str, settings: UnitSettings) -> Self {
        let UnitSettings { flags, documents, pod_network, registry_logins } = settings;
        let flags = [(unit, flags)].into();
        Self { flags, pod_network, documents, registry_logins, ..self.clone() }
    }

    /// Returns the name that the certificate of a server must have.
    pub(crate) fn name_of(&self, server: ServerKind) -> String {
        match (server, self.cluster) {
            (ServerKind::Api, Some(cluster)) => cluster_api_name(cluster),
            (ServerKind::Api, None) => API_SERVER_NAME.to_owned(),
            (ServerKind::Controller, _) => CONTROLLER_NAME.to_owned(),
        }
    }

    /// Returns false for the spec of a restarted node that waits for its certificates.
    pub(crate) fn has_keys(&self) -> bool {
        !self.keys.0.is_empty()
    }

    /// One address for each family, the primary one first.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [self.address].into_iter().chain(self.secondary_address)
    }

    pub(crate) fn dns_address(&self) -> IpAddr {
        dns_address(&self.network)
    }
}

/// Returns the one of [`DNS_ADDRESSES`] that the pods of this network ask.
pub(crate) fn dns_address(network: &ClusterNetwork) -> IpAddr {
    DNS_ADDRESSES[usize::from(network.pods.is_ipv6())]
}

/// A file with certificates or keys. A certificate and its key share one, so that a renewal is atomic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyFile {
    /// Every trusted one: two during a rotation.
    Authority,
    /// The one that `AuthorityKey` belongs to.
    SigningAuthority,
    AuthorityKey,
    EtcdAuthority,
    FrontProxyAuthority,
    ServiceAccountKey,
    ServiceAccountPublicKey,
    /// The keys for Secrets: a line each with its name, a space, and the key in base64. The first one encrypts.
    EncryptionKeys,
    ApiServer,
    ApiServerToEtcd,
    ApiServerToKubelet,
    FrontProxyClient,
    /// A certificate of a controller, by the name of the file in its [`UnitDescriptor`].
    Controller(&'static str),
    KubeletServer,
    KubeletClient,
    ProxyClient,
    /// For the calls of `musterd` on a control-plane node. No unit gets it.
    AdminClient,
}

impl KeyFile {
    /// Returns the server's and the client's certificate of a controller, for constants.
    pub(crate) const fn of_controller(unit: &str) -> [Self; 2] {
        let identity =
            UnitDescriptor::of(unit).identity.expect("a controller's row needs `controller`");
        [Self::Controller(identity.server_file), Self::Controller(identity.client_file)]
    }

    /// Name of the file, without `.pem`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Authority => "ca",
            Self::SigningAuthority => "signing-ca",
            Self::AuthorityKey => "ca-key",
            Self::EtcdAuthority => "etcd-ca",
            Self::FrontProxyAuthority => "front-proxy-ca",
            Self::ServiceAccountKey => "service-account-key",
            Self::ServiceAccountPublicKey => "service-account-public-key",
            Self::EncryptionKeys => "encryption-keys",
            Self::ApiServer => "apiserver",
            Self::ApiServerToEtcd => "apiserver-etcd-client",
            Self::ApiServerToKubelet => "apiserver-kubelet-client",
            Self::FrontProxyClient => "front-proxy-client",
            Self::Controller(name) => name,
            Self::KubeletServer => "kubelet-server",
            Self::KubeletClient => "kubelet-client",
            Self::ProxyClient => "proxy-client",
            Self::AdminClient => "admin-client",
        }
    }
}

/// The certificates and keys of a node, as PEM. Never printed.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KubernetesKeyFiles(BTreeMap<KeyFile, Zeroizing<String>>);

impl KubernetesKeyFiles {
    pub fn insert(&mut self, file: KeyFile, text: impl Into<Zeroizing<String>>) {
        self.0.insert(file, text.into());
    }

    /// Returns the text of a file; empty if this node has none.
    pub fn get(&self, file: KeyFile) -> &str {
        self.0.get(&file).map_or("", |text| text)
    }
}

impl fmt::Debug for KubernetesKeyFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

#[cfg(any(test, feature = "testing"))]
impl NodeSpec {
    /// Returns the spec of a control-plane node without keys, for tests.
    pub fn example() -> Self {
        let network = ClusterNetwork {
            pods: "10.244.0.0/16".parse().expect("a subnet"),
            services: "10.96.0.0/12".parse().expect("a subnet"),
            routing: muster_types::pod_network::PodRouting::Direct,
            dns_domain: "cluster.local".to_owned(),
            has_bridge: true,
            has_dns: true,
            has_proxy: true,
            has_policies_by_default: false,
            confines_pods: false,
            secondary: None,
        };
        let (name, address) = ("cp-1".parse().expect("a name"), [10, 0, 0, 1].into());
        Self {
            name,
            role: Role::ControlPlane,
            cluster: None,
            address,
            secondary_address: None,
            network,
            dns: None,
            is_tainted: false,
            enforces_policies: false,
            flags: BTreeMap::new(),
            pod_network: PodNetworkSettings::default(),
            documents: UnitDocuments::default(),
            revoked: Vec::new(),
            keys: KubernetesKeyFiles::default(),
            registry_logins: RegistryLogins::default(),
        }
    }

    /// The example with IPv6 as its second family.
    #[cfg(test)]
    pub(crate) fn with_dual_stack() -> Self {
        let mut spec = Self { secondary_address: "fd00::1".parse().ok(), ..Self::example() };
        let (pods, services) = ("fd00:1::/56".parse().unwrap(), "fd00:2::/112".parse().unwrap());
        spec.network.secondary =
            Some(muster_types::kubernetes::SecondarySubnets { pods, services });
        spec
    }
}
