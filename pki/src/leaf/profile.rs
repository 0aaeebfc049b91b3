//! Profiles of leaf certificates: usage, names and lifetime of each kind.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use muster_types::{NodeId, NodeName, Role};
use rcgen::ExtendedKeyUsagePurpose;

use super::{ETCD_LIFETIME, NODE_LIFETIME};
use crate::authority::AuthorityKind;

/// DNS name in every control-plane node's certificate, and in no worker's.
pub const CONTROL_PLANE_NAME: &str = "control-plane.muster.internal";

/// DNS name of a node in its certificate.
pub fn node_dns_name(id: &NodeId) -> String {
    format!("{id}.nodes.muster.internal")
}

/// Purpose and content of a leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificateProfile {
    /// A member, as client and server of `muster-node/1`. A server shows its certificate before it knows the
    /// client. So this one contains only the key and the names that peers check: no node name, no address, no
    /// cluster.
    Node { id: NodeId, role: Role },
    /// A control-plane node towards operators. Their clients check the one name in it, at any address that they
    /// dial: it may be a worker's, which relays.
    OperatorApi,
    /// An etcd member towards its clients. Also a client certificate, because etcd's gateway dials
    /// the server with the server's certificate.
    EtcdServer { name: NodeName, addresses: Vec<IpAddr> },
    /// An etcd member towards the other members.
    EtcdPeer { name: NodeName, addresses: Vec<IpAddr> },
    /// A client of etcd. etcd takes the common name as the user name.
    EtcdClient { common_name: String, lifetime: Duration },
    /// A component of Kubernetes towards its clients. `names` are ASCII.
    KubernetesServer {
        common_name: String,
        names: Vec<String>,
        addresses: Vec<IpAddr>,
        lifetime: Duration,
    },
    /// A user of Kubernetes. The API server takes the common name as the user, each organisation as a group.
    KubernetesClient {
        user: String,
        group: Option<&'static str>,
        /// A second group, by which the certificates of one node are revoked.
        node_group: Option<String>,
        lifetime: Duration,
    },
    /// The API server towards aggregated API servers.
    FrontProxyClient,
}

impl CertificateProfile {
    /// Name of the profile in listings.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Node { .. } => "node",
            Self::OperatorApi => "operator-api",
            Self::EtcdServer { .. } => "etcd-server",
            Self::EtcdPeer { .. } => "etcd-peer",
            Self::EtcdClient { .. } => "etcd-client",
            Self::KubernetesServer { .. } => "kubernetes-server",
            Self::KubernetesClient { .. } => "kubernetes-client",
            Self::FrontProxyClient => "front-proxy-client",
        }
    }

    /// The authority that issues it.
    pub const fn authority(&self) -> AuthorityKind {
        match self {
            Self::Node { .. } | Self::OperatorApi => AuthorityKind::Machine,
            Self::KubernetesServer { .. } | Self::KubernetesClient { .. } => {
                AuthorityKind::Kubernetes
            }
            Self::FrontProxyClient => AuthorityKind::FrontProxy,
            Self::EtcdServer { .. } | Self::EtcdPeer { .. } | Self::EtcdClient { .. } => {
                AuthorityKind::Etcd
            }
        }
    }

    pub(super) fn lifetime(&self) -> Duration {
        match self {
            Self::Node { .. } | Self::OperatorApi | Self::FrontProxyClient => NODE_LIFETIME,
            Self::EtcdServer { .. } | Self::EtcdPeer { .. } => ETCD_LIFETIME,
            Self::EtcdClient { lifetime, .. }
            | Self::KubernetesClient { lifetime, .. }
            | Self::KubernetesServer { lifetime, .. } => *lifetime,
        }
    }

    pub(super) fn common_name(&self) -> String {
        match self {
            Self::Node { id, .. } => id.to_string(),
            Self::OperatorApi => CONTROL_PLANE_NAME.to_owned(),
            Self::EtcdServer { name, .. } | Self::EtcdPeer { name, .. } => name.to_string(),
            Self::EtcdClient { common_name, .. } | Self::KubernetesServer { common_name, .. } => {
                common_name.clone()
            }
            Self::KubernetesClient { user, .. } => user.clone(),
            Self::FrontProxyClient => self.as_str().to_owned(),
        }
    }

    /// The node's own addresses.
    pub(super) fn node_addresses(&self) -> &[IpAddr] {
        match self {
            Self::EtcdServer { addresses, .. } | Self::EtcdPeer { addresses, .. } => addresses,
            Self::Node { .. }
            | Self::OperatorApi
            | Self::EtcdClient { .. }
            | Self::KubernetesServer { .. }
            | Self::KubernetesClient { .. }
            | Self::FrontProxyClient => &[],
        }
    }

    /// The addresses that the certificate names: etcd's also name the loopback ones.
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        match self {
            Self::EtcdServer { addresses, .. } | Self::EtcdPeer { addresses, .. } => {
                let mut all = addresses.clone();
                for loopback in [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()] {
                    if !all.contains(&loopback) {
                        all.push(loopback);
                    }
                }
                all
            }
            Self::Node { .. }
            | Self::OperatorApi
            | Self::EtcdClient { .. }
            | Self::KubernetesClient { .. }
            | Self::FrontProxyClient => Vec::new(),
            Self::KubernetesServer { addresses, .. } => addresses.clone(),
        }
    }

    pub(super) fn names(&self) -> Vec<String> {
        match self {
            Self::Node { id, role } => {
                let mut names = vec![node_dns_name(id)];
                if *role == Role::ControlPlane {
                    names.push(CONTROL_PLANE_NAME.to_owned());
                }
                names
            }
            Self::OperatorApi => vec![CONTROL_PLANE_NAME.to_owned()],
            Self::EtcdServer { name, .. } | Self::EtcdPeer { name, .. } => {
                vec![name.to_string(), "localhost".to_owned()]
            }
            Self::EtcdClient { .. } | Self::KubernetesClient { .. } | Self::FrontProxyClient => {
                Vec::new()
            }
            Self::KubernetesServer { names, .. } => names.clone(),
        }
    }

    pub(super) fn usages(&self) -> Vec<ExtendedKeyUsagePurpose> {
        match self {
            Self::Node { .. } | Self::EtcdServer { .. } | Self::EtcdPeer { .. } => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            Self::OperatorApi | Self::KubernetesServer { .. } => {
                vec![ExtendedKeyUsagePurpose::ServerAuth]
            }
            Self::EtcdClient { .. } | Self::KubernetesClient { .. } | Self::FrontProxyClient => {
                vec![ExtendedKeyUsagePurpose::ClientAuth]
            }
        }
    }
}
