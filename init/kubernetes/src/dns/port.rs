//! Conflicts of the server's port with another DNS server.

use std::io;
use std::net::SocketAddr;

use muster_types::dns::DNS_PORT;
use muster_types::kubernetes::ClusterNetwork;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};

use crate::host::failed;
use crate::spec::dns_address;

/// Returns the problem of a machine on which another program has the port. This node's server must not listen yet.
pub fn port_problem(network: &ClusterNetwork) -> Option<String> {
    network.has_dns.then(|| SocketAddr::new(dns_address(network), DNS_PORT)).and_then(conflict)
}

fn conflict(address: SocketAddr) -> Option<String> {
    let kinds = [SocketType::DGRAM, SocketType::STREAM];
    let is_in_use = kinds.into_iter().any(|kind| try_bind(address, kind) == Err(Errno::ADDRINUSE));
    is_in_use.then(|| format!("DNS for pods: {}", cannot_listen(address, Errno::ADDRINUSE.into())))
}

/// Binds like the server, for a moment. The machine need not have the address yet. All addresses would be wrong: a
/// resolver on another one, such as systemd-resolved, is no conflict.
fn try_bind(address: SocketAddr, kind: SocketType) -> Result<(), Errno> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let socket = socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
    // It applies to IPv6 too.
    sockopt::set_ip_freebind(&socket, true)?;
    sockopt::set_socket_reuseaddr(&socket, kind == SocketType::STREAM)?;
    bind(&socket, &address)
}

/// Adds the address to an error, and the remedy if the port is in use.
pub(super) fn cannot_listen(address: SocketAddr, error: io::Error) -> io::Error {
    let error = failed(format!("listen on {address}"))(error);
    if error.kind() != io::ErrorKind::AddrInUse {
        return error;
    }
    io::Error::new(
        error.kind(),
        format!(
            "{error}: stop the program that `ss -lpn 'sport = {}'` shows, or bind it to its own \
             addresses (dnsmasq: bind-interfaces)",
            address.port()
        ),
    )
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, UdpSocket};

    use super::*;
    use crate::spec::DNS_ADDRESSES;

    #[test]
    fn a_server_on_all_addresses_is_a_conflict_before_the_machine_has_the_address() {
        let udp = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let tcp = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        for taken in [udp.local_addr().unwrap(), tcp.local_addr().unwrap()] {
            let problem = conflict(SocketAddr::new(DNS_ADDRESSES[0], taken.port())).unwrap();
            assert!(problem.contains("stop the program"), "{problem}");
        }
    }

    #[test]
    fn a_server_on_another_address_is_no_conflict() {
        let stub = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = SocketAddr::new(DNS_ADDRESSES[0], stub.local_addr().unwrap().port());
        assert_eq!(try_bind(address, SocketType::DGRAM), Ok(()));
    }
}
