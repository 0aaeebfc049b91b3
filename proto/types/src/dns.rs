//! The addresses and the settings of the DNS server for pods.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The DNS server of pods on every node. With IPv4 it has the address that Kubernetes documents for a node-local cache.
/// With IPv6 a link-local one would need an interface, so it is a unique local one.
pub const DNS_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 20, 10)),
    IpAddr::V6(Ipv6Addr::new(0xfda9, 0xfe14, 0, 0, 0, 0, 0, 0x10)),
];

pub const DNS_PORT: u16 = 53;

/// Returns true for the server of pods itself. A query that it forwarded there would return.
pub fn is_cluster_dns(server: SocketAddr) -> bool {
    server.port() == DNS_PORT && DNS_ADDRESSES.contains(&server.ip().to_canonical())
}

/// The operator's settings for one node. Names are in lower case, without a final dot. Also a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DnsSettings {
    /// Servers for all other names. If empty, those of `resolv_conf` or else of the machine.
    pub upstreams: Vec<SocketAddr>,
    /// The file that the operator has given to kubelet.
    pub resolv_conf: Option<PathBuf>,
    /// Servers by domain.
    pub stub_domains: BTreeMap<String, Vec<SocketAddr>>,
    /// Addresses by name.
    pub hosts: BTreeMap<String, Vec<IpAddr>>,
    /// Most cached answers.
    pub cache_size: u32,
}

impl Default for DnsSettings {
    fn default() -> Self {
        Self {
            upstreams: Vec::new(),
            resolv_conf: None,
            stub_domains: BTreeMap::new(),
            hosts: BTreeMap::new(),
            cache_size: 4096,
        }
    }
}

impl DnsSettings {
    /// Returns each configured server with its domain. The domain of an upstream is empty.
    pub fn servers(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        let stubs = self.stub_domains.iter().map(|(domain, servers)| (domain.as_str(), servers));
        let all = [("", &self.upstreams)].into_iter().chain(stubs);
        all.flat_map(|(domain, servers)| servers.iter().map(move |server| (domain, *server)))
    }
}
