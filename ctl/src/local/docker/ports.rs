//! Ports of control-plane nodes on the loopback address. They are fixed when a cluster is created, because contexts and
//! kubeconfigs name them.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

use muster_types::DEFAULT_PORT;
use muster_types::kubernetes::API_SERVER_PORT;
use serde::{Deserialize, Serialize};

/// Below node ports and the ports of outgoing connections, which could take one while the cluster is stopped.
const RANGE: Range<u16> = 20_000..30_000;

/// The ports of 127.0.0.1 that lead to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PublishedPorts {
    pub(super) operator: u16,
    pub(super) kubernetes: u16,
}

impl PublishedPorts {
    /// Returns pairs of ports that are free now, from a random one on.
    pub(super) fn free() -> impl Iterator<Item = Self> {
        let first = rand::random_range(RANGE);
        let all = (first..RANGE.end).chain(RANGE.start..first);
        let mut free = all.filter(|port| probe(*port).is_ok());
        std::iter::from_fn(move || Some(Self { operator: free.next()?, kubernetes: free.next()? }))
    }

    /// Endpoint of the operator API.
    pub(crate) fn endpoint(self) -> String {
        format!("127.0.0.1:{}", self.operator)
    }

    /// URL of the Kubernetes API.
    pub(crate) fn server(self) -> String {
        format!("https://127.0.0.1:{}", self.kubernetes)
    }

    /// Options of `docker create`. The first contact with a cluster is over QUIC.
    pub(super) fn options(self) -> [String; 3] {
        [
            (self.operator, DEFAULT_PORT, "tcp"),
            (self.operator, DEFAULT_PORT, "udp"),
            (self.kubernetes, API_SERVER_PORT, "tcp"),
        ]
        .map(|(outer, inner, protocol)| format!("--publish=127.0.0.1:{outer}:{inner}/{protocol}"))
    }

    /// Returns a port that another program has.
    pub(super) fn taken(self) -> Option<(u16, io::Error)> {
        let ports = [self.operator, self.kubernetes];
        ports.into_iter().find_map(|port| Some((port, probe(port).err()?)))
    }
}

fn probe(port: u16) -> io::Result<()> {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map(drop)
}
