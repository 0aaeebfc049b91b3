//! Description of an etcd member: the words that the replicated plan and the etcd unit share. Knows
//! neither the plan nor the process.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{ETCD_PEER_PORT, NodeId, NodeName};

/// Counts the etcd members that a node has been. A member that lost its data or was removed never
/// comes back: its node becomes a new member with the next generation. Encoded as the bare number.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct EtcdGeneration(pub u32);

impl EtcdGeneration {
    /// The generation of a node's first member.
    pub const FIRST: Self = Self(0);

    /// The next generation; `None` after the last representable one.
    pub const fn next(self) -> Option<Self> {
        match self.0.checked_add(1) {
            Some(next) => Some(Self(next)),
            None => None,
        }
    }
}

impl fmt::Display for EtcdGeneration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// etcd's id of a member. Text has it in hexadecimal, like `etcdctl`; encoded as the bare number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EtcdMemberId(pub u64);

impl fmt::Display for EtcdMemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl FromStr for EtcdMemberId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// A member in etcd's member list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdMember {
    pub id: EtcdMemberId,
    /// Empty until the member has started once.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// Empty until the member has started once.
    pub client_urls: Vec<String>,
    pub learner: bool,
}

/// etcd's `--initial-cluster-state`: bootstrap a cluster or join one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum InitialClusterState {
    /// A founder; all founders start with the same members and token.
    New,
    /// Already added to a running cluster.
    Existing,
}

/// State of the data directory of one generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EtcdDataState {
    /// Never started on this node.
    Absent,
    /// Started at least once, and still there.
    Present,
    /// Started once, and now missing or incomplete.
    Lost,
}

/// Name and peer URL of an etcd member: an item of `--initial-cluster`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EtcdPeer {
    pub name: NodeName,
    #[serde(rename = "peer_url")]
    pub url: String,
}

impl EtcdPeer {
    /// The peer of this generation of a node's member.
    pub fn new(name: NodeName, node: &NodeId, generation: EtcdGeneration) -> Self {
        Self { name, url: peer_url(node, generation) }
    }

    /// Host and port of the URL. `None` for a URL that Muster has not made.
    pub fn host(&self) -> Option<SocketAddr> {
        self.url.strip_prefix(SCHEME)?.parse().ok()
    }
}

impl fmt::Display for EtcdPeer {
    /// `name=url`, as `--initial-cluster` takes it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, url } = self;
        write!(f, "{name}={url}")
    }
}

/// The list as `--initial-cluster` takes it.
pub fn initial_cluster(peers: &[EtcdPeer]) -> String {
    peers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

const SCHEME: &str = "https://";

/// The URL of an etcd client or peer address.
pub fn url(address: SocketAddr) -> String {
    format!("{SCHEME}{address}")
}

/// The peer URL of this generation of a node's member, wherever the node is.
///
/// Its host is a name in the form of an address, because etcd would ask DNS for any other name. No
/// machine has an address in `100::/64`, which is reserved for discarding traffic (RFC 6666). 48
/// bits of the node id distinguish the few control-plane nodes that a cluster ever has.
fn peer_url(node: &NodeId, generation: EtcdGeneration) -> String {
    let mut host = [0; 16];
    host[0] = 1;
    host[8..14].copy_from_slice(&node.as_bytes()[..6]);
    host[14..].copy_from_slice(&generation.0.to_be_bytes()[2..]);
    url(SocketAddr::new(Ipv6Addr::from(host).into(), ETCD_PEER_PORT))
}

/// Returns true for the peer URL of any generation of this node's member.
pub fn is_peer_url_of(url: &str, node: &NodeId) -> bool {
    let host = url.strip_prefix(SCHEME).and_then(|host| host.parse::<SocketAddrV6>().ok());
    host.is_some_and(|host| url == peer_url(node, EtcdGeneration(host.ip().segments()[7].into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_id_reads_back_what_it_prints() {
        let id = EtcdMemberId(0x8e9e_05c5_2164_694d);
        assert_eq!(id.to_string(), "8e9e05c52164694d");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(serde_json::to_string(&EtcdMemberId(10)).unwrap(), "10");
    }

    #[test]
    fn peers_are_listed_as_etcd_takes_them() {
        let peer = |name: &str, node: u8, generation| {
            let node = NodeId::from_bytes([node; 32]);
            EtcdPeer::new(name.parse().unwrap(), &node, EtcdGeneration(generation))
        };
        let peers = [peer("cp-1", 0x11, 0), peer("cp-2", 0xab, 0x1_0002)];
        let listed = "cp-1=https://[100::1111:1111:1111:0]:2380,\
                      cp-2=https://[100::abab:abab:abab:2]:2380";
        assert_eq!(initial_cluster(&peers), listed);
        assert_eq!(peers[1].host(), Some("[100::abab:abab:abab:2]:2380".parse().unwrap()));
    }

    #[test]
    fn generations_end() {
        assert_eq!(EtcdGeneration::FIRST.next(), Some(EtcdGeneration(1)));
        assert_eq!(EtcdGeneration(u32::MAX).next(), None);
    }
}
