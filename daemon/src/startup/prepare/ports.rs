//! Checks of the ports before anything is started. Binds none for longer than a moment, and does not
//! wait for this node's own: [`crate::startup::ports`] does.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

use muster_types::{ETCD_CLIENT_PORT, ETCD_PEER_PORT};

use crate::startup::ports::{holder_of, show_command};

/// A port that cannot be bound now. Its text looks up the holder, which blocks.
#[derive(Debug)]
pub(super) struct PortProblem {
    protocol: &'static str,
    address: SocketAddr,
    error: io::Error,
    is_etcd: bool,
}

impl PortProblem {
    /// Returns true if another program has the port now.
    pub(super) fn is_busy(&self) -> bool {
        self.error.kind() == io::ErrorKind::AddrInUse
    }

    /// Returns true if time can resolve it: an outgoing connection may hold the port for a moment,
    /// and an address may be assigned later.
    pub(super) fn may_pass(&self) -> bool {
        self.is_busy() || self.error.kind() == io::ErrorKind::AddrNotAvailable
    }
}

impl fmt::Display for PortProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { protocol, address, error, is_etcd } = self;
        write!(f, "{protocol} {address}")?;
        if *is_etcd {
            write!(f, ", which etcd needs")?;
        }
        write!(f, ": {error}; ")?;
        if self.error.kind() == io::ErrorKind::AddrNotAvailable {
            return write!(f, "this machine does not have the address {}", address.ip());
        }
        if self.is_busy() {
            write!(f, "held by {}; ", holder_of(protocol, *address))?;
        }
        write!(f, "{} shows more", show_command(*address))?;
        if *is_etcd {
            write!(f, "; to stop an etcd service on Debian: `systemctl disable --now etcd`")?;
        }
        Ok(())
    }
}

/// Returns the problems of this node's own two ports.
pub(super) fn problems(address: SocketAddr) -> impl Iterator<Item = PortProblem> {
    let probes = [
        ("UDP", UdpSocket::bind(address).map(drop)),
        ("TCP", TcpListener::bind(address).map(drop)),
    ];
    probes.into_iter().filter_map(move |(protocol, probe)| {
        Some(PortProblem { protocol, address, error: probe.err()?, is_etcd: false })
    })
}

/// Returns the problems of etcd's ports at this node's address.
pub(super) fn etcd_problems(address: IpAddr) -> impl Iterator<Item = PortProblem> {
    let ports = [ETCD_CLIENT_PORT, ETCD_PEER_PORT].map(|port| SocketAddr::new(address, port));
    ports.into_iter().filter_map(|address| {
        let error = TcpListener::bind(address).err()?;
        Some(PortProblem { protocol: "TCP", address, error, is_etcd: true })
    })
}
