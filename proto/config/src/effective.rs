//! The effective configuration: the document as it applies to one node. The last of four steps by
//! which a field of `node.yaml` takes effect:
//!
//! 1. The table in `fields` declares it: path, kind, default, patches, what a change disturbs.
//! 2. `check` parses its value, `rules` compares it with other fields.
//! 3. `patches` selects the patches of the node, `document` merges them.
//! 4. [`NodeConfig`] has it as a typed value, with the default filled in. `musterd` reads it there: at the
//!    start in daemon/src/startup/prepare, then in daemon/src/node/compose.rs.
//!
//! Reads checked values only. It reports no problem, and it does not know how a value is written.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::path::PathBuf;

use super::SecretText;
use super::checked::CheckedDocument;
use super::fields::{authorities, cluster, machine};
use super::kubernetes::KubernetesConfig;
use super::os::{HostConfig, InstallConfig};
use super::problem::{ConfigError, ConfigProblem};
use super::value::HostPort;
use muster_types::{ClusterId, NodeName, OperatorKey, OperatorRole, Role, Subnet, UnixMillis};

/// Effective configuration of one node: checked, with defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    pub name: NodeName,
    /// The role of a member. A new machine with `machine.type: auto` may become a founder, so it has that of the control
    /// plane.
    pub role: Role,
    /// The value of `machine.type`; `None` for `auto`.
    pub declared_role: Option<Role>,
    /// The shared bootstrap secret, `id.secret`.
    pub token: SecretText,
    pub cluster: ClusterSection,
    pub network: NetworkConfig,
    pub discovery: DiscoveryConfig,
    pub etcd: EtcdConfig,
    /// `None` for a node without Kubernetes.
    pub kubernetes: Option<KubernetesConfig>,
    pub audit: AuditConfig,
    /// Port for the machine's updater; `None` for no server.
    pub fleet_lock_port: Option<u16>,
    /// Directory for everything that must survive a restart. `--state-dir` overrides it.
    pub state_dir: PathBuf,
    /// Settings that Muster OS applies.
    pub host: HostConfig,
    pub install: InstallConfig,
    /// Blank conditions of selectors and blank values in patches, in the whole document.
    pub blanks: Vec<ConfigProblem>,
    /// On a machine that has no role yet: the disks and interfaces that patches by role set.
    pub devices_by_role: Vec<ConfigProblem>,
}

/// Settings that are the same for every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSection {
    pub name: String,
    /// Number of control-plane nodes that found the cluster: 1, 3, 5 or 7.
    pub expect: u8,
    /// The founders' names, exactly `expect` of them; empty when the document names none.
    pub founders: Vec<NodeName>,
    /// The time in which machines found the cluster without a permit; `None` for never.
    pub bootstrap_window: Option<Range<UnixMillis>>,
    /// The lost cluster whose backup this one waits for.
    pub rebuild_of: Option<ClusterId>,
    /// Never empty; at least one is an admin.
    pub operators: Vec<OperatorConfig>,
    /// Those for machines, etcd, Kubernetes and the front proxy; `None` for one that is generated.
    pub authorities: [Option<ImportedAuthority>; 4],
    /// PEM in base64; `None` for one that is generated.
    pub service_account_key: Option<SecretText>,
}

/// An authority that the cluster is born with. Certificate and key are PEM texts in base64.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedAuthority {
    /// Its path in the document.
    pub section: &'static str,
    pub certificate: SecretText,
    pub key: SecretText,
}

/// A person or program that may use the operator API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperatorConfig {
    pub name: String,
    pub key: OperatorKey,
    pub role: OperatorRole,
}

/// Port and addresses at which other nodes reach this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkConfig {
    /// UDP (QUIC) and TCP (operator API) port.
    pub port: u16,
    /// Restricts the machine's addresses that other nodes use. Empty: all except loopback.
    pub subnets: Vec<Subnet>,
    /// Addresses that other nodes use, instead of those detected on the machine.
    pub addresses: Vec<IpAddr>,
}

/// Sources of other nodes' addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoveryConfig {
    pub mdns: bool,
    pub dns: Option<DnsDiscoveryConfig>,
    /// Static peers as `host:port`, an IPv6 address in brackets.
    pub static_peers: Vec<String>,
}

/// Discovery by DNS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsDiscoveryConfig {
    /// Queried for SRV `_muster._udp.DOMAIN`, and for A and AAAA.
    pub domain: String,
    /// DNS servers; if empty, the system's.
    pub servers: Vec<SocketAddr>,
}

/// The etcd that a control-plane node runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdConfig {
    /// Path of the binary; `None` for `etcd` on the PATH.
    pub binary: Option<PathBuf>,
}

/// Copies of the audit log outside of the cluster's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditConfig {
    /// File to which a control-plane node appends every entry; `None` for no file.
    pub file: Option<PathBuf>,
}

impl NodeConfig {
    /// Reads the (patched) document of the node with that name.
    pub(super) fn read(document: CheckedDocument<'_>, name: NodeName) -> Self {
        let port = document.get(&machine::PORT);
        Self {
            name,
            role: document.get(&machine::ROLE).unwrap_or(Role::ControlPlane),
            declared_role: document.get(&machine::ROLE),
            token: document.get(&machine::TOKEN),
            cluster: ClusterSection::read(document),
            network: NetworkConfig {
                port,
                subnets: document.get(&machine::SUBNETS),
                addresses: document.get(&machine::ADDRESSES),
            },
            discovery: DiscoveryConfig::read(document, port),
            etcd: EtcdConfig { binary: document.get(&machine::ETCD_BINARY) },
            kubernetes: KubernetesConfig::read(document),
            audit: AuditConfig { file: document.get(&machine::AUDIT_FILE) },
            fleet_lock_port: document.get(&machine::FLEET_LOCK_PORT),
            state_dir: document.get(&machine::STATE_DIR),
            host: HostConfig::read(document.tree()),
            install: InstallConfig::read(document.tree()),
            blanks: Vec::new(),
            devices_by_role: Vec::new(),
        }
    }

    /// Refuses the blanks. Only the file that a member already has may keep them.
    pub fn check_blanks(&self) -> Result<(), ConfigError> {
        let problems = self.blanks.clone();
        if problems.is_empty() { Ok(()) } else { Err(ConfigError { problems }) }
    }

    /// Refuses patches by role that choose the disks or the interfaces of a machine that has no role yet.
    pub fn check_devices_by_role(&self) -> Result<(), ConfigError> {
        let problems = self.devices_by_role.clone();
        if problems.is_empty() { Ok(()) } else { Err(ConfigError { problems }) }
    }

    /// Settings that must be equal on every founder, keyed by their path in the document. Only
    /// public values; for the token, its id. At most 20 entries, each below 1,024 bytes.
    pub fn birth_fields(&self) -> BTreeMap<String, String> {
        let ClusterSection { name, expect, founders, operators, rebuild_of, .. } = &self.cluster;
        let mut named: Vec<&str> = founders.iter().map(NodeName::as_str).collect();
        named.sort_unstable();
        let token_id = self.token.expose().split('.').next().unwrap_or_default();
        let mut fields = BTreeMap::from([
            ("cluster.clusterName".to_owned(), name.clone()),
            ("cluster.expect".to_owned(), expect.to_string()),
            ("cluster.founders".to_owned(), named.join(",")),
            ("machine.token".to_owned(), token_id.to_owned()),
        ]);
        fields.extend(rebuild_of.map(|id| ("cluster.rebuildOf".to_owned(), id.to_string())));
        for OperatorConfig { name, key, role } in operators {
            fields.insert(format!("cluster.operators.{name}"), format!("{role} {key}"));
        }
        fields
    }
}

impl ClusterSection {
    fn read(document: CheckedDocument<'_>) -> Self {
        let operator = |item: CheckedDocument<'_>| OperatorConfig {
            name: item.get(&cluster::OPERATOR_NAME),
            key: item.get(&cluster::OPERATOR_KEY),
            role: item.get(&cluster::OPERATOR_ROLE),
        };
        let window = document.get(&cluster::WINDOW_START).zip(document.get(&cluster::WINDOW_END));
        Self {
            bootstrap_window: window.map(|(start, end)| start..end),
            name: document.get(&cluster::CLUSTER_NAME),
            expect: document.get(&cluster::EXPECT),
            founders: document.get(&cluster::FOUNDERS),
            rebuild_of: document.get(&cluster::REBUILD_OF),
            operators: document.items(&cluster::OPERATORS).map(operator).collect(),
            service_account_key: document.get(&authorities::SERVICE_ACCOUNT_KEY),
            authorities: authorities::PAIRS.map(|[certificate, key]| {
                Some(ImportedAuthority {
                    section: key.path().trim_end_matches(".key"),
                    certificate: document.get(certificate)?,
                    key: document.get(key)?,
                })
            }),
        }
    }
}

impl DiscoveryConfig {
    /// `port` is the port of peers that are written without one.
    fn read(document: CheckedDocument<'_>, port: u16) -> Self {
        let peer = |peer: HostPort| format!("{}:{}", peer.host, peer.port.unwrap_or(port));
        Self {
            mdns: document.get(&machine::MDNS),
            dns: document.get(&machine::DNS_DOMAIN).map(|domain| DnsDiscoveryConfig {
                domain,
                servers: document.get(&machine::DNS_SERVERS),
            }),
            static_peers: document.get(&machine::STATIC_PEERS).into_iter().map(peer).collect(),
        }
    }
}
