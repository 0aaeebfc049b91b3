//! Sockets that stay open while `musterd` restarts. Their clients wait in them for the next one.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use muster_units::supervisor::keeper;
use tokio::net::{TcpListener, TcpSocket};

/// Connections that the kernel queues.
const BACKLOG: u32 = 4096;

pub(crate) fn udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let open = || Ok((UdpSocket::bind(address)?, String::new()));
    Ok(keeper::socket(&format!("UDP {address}"), open)?.0)
}

pub(crate) fn tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let open = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok((socket.listen(BACKLOG)?.into_std()?, String::new()))
    };
    TcpListener::from_std(keeper::socket(&tcp_name(address), open)?.0)
}

/// Returns true if the port is in use only because it is kept for this `musterd`.
pub(crate) fn is_waiting(address: SocketAddr) -> bool {
    keeper::is_unclaimed(&tcp_name(address))
}

fn tcp_name(address: SocketAddr) -> String {
    format!("TCP {address}")
}
