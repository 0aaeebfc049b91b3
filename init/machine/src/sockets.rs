//! TCP and UDP sockets of this machine, with their processes.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use muster_messages::operator::Socket;
use muster_messages::operator::socket::Protocol;
use procfs::ProcResult;
use procfs::net::{TcpNetEntry, TcpState, UdpNetEntry, tcp, tcp6, udp, udp6};
use procfs::process::{FDTarget, all_processes};

/// Lists all sockets: TCP first, then UDP.
pub(crate) fn list() -> ProcResult<Vec<Socket>> {
    let owners = owners()?;
    // A kernel without IPv6 has no files for it.
    let tcp = tcp()?.into_iter().chain(tcp6().unwrap_or_default());
    let udp = udp()?.into_iter().chain(udp6().unwrap_or_default());
    let of_tcp = |entry: TcpNetEntry| {
        let addresses = (entry.local_address, entry.remote_address);
        let queues = (entry.rx_queue, entry.tx_queue);
        let state = format!("{:?}", entry.state);
        socket(Protocol::Tcp, addresses, queues, &state, owners.get(&entry.inode))
    };
    let of_udp = |entry: UdpNetEntry| {
        let addresses = (entry.local_address, entry.remote_address);
        let queues = (entry.rx_queue, entry.tx_queue);
        let state = format!("{:?}", entry.state);
        socket(Protocol::Udp, addresses, queues, &state, owners.get(&entry.inode))
    };
    Ok(tcp.map(of_tcp).chain(udp.map(of_udp)).collect())
}

/// Returns true if a TCP connection to this local address is open or being opened, or if that is unknown.
pub fn has_connections(local: SocketAddr) -> bool {
    let is_open = |entry: TcpNetEntry| {
        matches!(entry.state, TcpState::Established | TcpState::SynRecv | TcpState::NewSynRecv)
            && entry.local_address.port() == local.port()
            && entry.local_address.ip().to_canonical() == local.ip()
    };
    tcp().ok().is_none_or(|all| all.into_iter().chain(tcp6().unwrap_or_default()).any(is_open))
}

/// Describes the socket that keeps `address` from being bound: its process, state and peer.
pub fn port_holder(protocol: Protocol, address: SocketAddr) -> Option<String> {
    holder_among(&list().ok()?, protocol, address)
}

fn holder_among(sockets: &[Socket], protocol: Protocol, address: SocketAddr) -> Option<String> {
    // `::` covers both families.
    let covers = |one: IpAddr, other: IpAddr| {
        one == other || (one.is_unspecified() && (one.is_ipv6() || other.is_ipv4()))
    };
    let conflicts = |local: SocketAddr| {
        let ip = local.ip().to_canonical();
        local.port() == address.port() && (covers(ip, address.ip()) || covers(address.ip(), ip))
    };
    // A listener comes before its connections, and an open socket before a closed one.
    let Socket { state, remote, pid, process, .. } = sockets
        .iter()
        .filter(|one| {
            one.protocol() == protocol && one.local.parse::<SocketAddr>().is_ok_and(conflicts)
        })
        .min_by_key(|one| (!one.remote.is_empty(), one.pid == 0))?;
    let parts = [
        Some(if *pid == 0 {
            "a socket".to_owned()
        } else {
            format!("{} (pid {pid})", process.escape_debug())
        }),
        (protocol == Protocol::Tcp).then(|| format!("state {state}")),
        (!remote.is_empty()).then(|| format!("peer {remote}")),
    ];
    Some(parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
}

fn socket(
    protocol: Protocol,
    (local, remote): (SocketAddr, SocketAddr),
    (receive_queue, send_queue): (u32, u32),
    state: &str,
    owner: Option<&(u32, String)>,
) -> Socket {
    let (pid, process) = owner.cloned().unwrap_or_default();
    Socket {
        protocol: protocol.into(),
        local: local.to_string(),
        remote: if remote.port() == 0 { String::new() } else { remote.to_string() },
        state: words(state),
        receive_queue,
        send_queue,
        pid,
        process,
    }
}

/// Converts a state from `CamelCase`: "time-wait".
fn words(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !text.is_empty() {
            text.push('-');
        }
        text.extend(letter.to_lowercase());
    }
    text
}

/// Returns a process for each open socket, by the socket's inode. Sockets of other users are left out
/// unless this process is privileged.
fn owners() -> ProcResult<HashMap<u64, (u32, String)>> {
    let mut owners = HashMap::new();
    for process in all_processes()?.flatten() {
        // The process may have ended meanwhile.
        let (Ok(files), Ok(stat)) = (process.fd(), process.stat()) else { continue };
        for file in files.flatten() {
            if let FDTarget::Socket(inode) = file.target {
                let owner = (u32::try_from(stat.pid).unwrap_or(0), stat.comm.clone());
                owners.entry(inode).or_insert(owner);
            }
        }
    }
    Ok(owners)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::{TcpListener, TcpStream};
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn states_are_words() {
        assert_eq!(words("TimeWait"), "time-wait");
        assert_eq!(words("Listen"), "listen");
    }

    #[test]
    fn a_closed_connection_of_the_kernel_is_named_as_holder() {
        // No other test has this address.
        let listener = TcpListener::bind("127.77.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).unwrap();
        // The side that closes first waits (RFC 9293, section 3.6).
        let (accepted, peer) = listener.accept().unwrap();
        drop(accepted);
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        drop((client, listener));
        let expected = Some(format!("a socket, state time-wait, peer {peer}"));
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let holder = port_holder(Protocol::Tcp, address);
            if holder == expected {
                break;
            }
            assert!(Instant::now() < deadline, "{holder:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    #[test]
    fn the_holder_of_a_port_is_described_also_without_a_process() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let (peer, owner) = (at("10.0.0.2:443"), (7, "etcd".to_owned()));
        let all = [
            socket(Protocol::Tcp, (at("10.0.0.1:50000"), peer), (0, 0), "TimeWait", None),
            socket(Protocol::Tcp, (at("10.0.0.1:2379"), peer), (0, 0), "Established", Some(&owner)),
            socket(Protocol::Tcp, (at("[::]:2379"), at("[::]:0")), (0, 0), "Listen", Some(&owner)),
        ];
        let holder = |address: &str| holder_among(&all, Protocol::Tcp, at(address));
        assert_eq!(
            holder("0.0.0.0:50000").unwrap(),
            "a socket, state time-wait, peer 10.0.0.2:443"
        );
        assert_eq!(holder("10.0.0.1:2379").unwrap(), "etcd (pid 7), state listen");
        assert_eq!(holder("10.0.0.3:50000"), None);
        assert_eq!(holder_among(&all, Protocol::Udp, at("0.0.0.0:50000")), None);
    }
}
