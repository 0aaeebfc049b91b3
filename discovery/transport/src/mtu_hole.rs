//! Search for an MTU hole: a path that loses large packets without an ICMP message (RFC 2923 section
//! 2.1). TCP connects, and hangs as soon as it sends much.
//!
//! A QUIC server answers a long packet of an unknown version with a short one (RFC 9000 section 6.1),
//! without a session. The answer shows that the long packet has arrived.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use rustix::net::sockopt;
use socket2::SockRef;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, interval, sleep_until};

/// Sizes of the probes in bytes, with IP header. Tunnels take up 20 to 100 bytes of the usual 1500;
/// some networks carry jumbo frames on a part of their paths only. The smallest is above 1200 bytes of
/// UDP payload, which a server requires.
const SIZES: [u32; 18] = [
    8000, 4000, 2000, 1500, 1490, 1480, 1470, 1460, 1450, 1440, 1420, 1400, 1380, 1360, 1340, 1320,
    1300, 1280,
];

/// Largest probe: jumbo frames are rarely longer.
const MAX_SIZE: u32 = 9000;

/// Pause before all probes are sent again, because any packet may be lost.
const REPEAT_INTERVAL: Duration = Duration::from_millis(200);

/// Time without an answer to the largest probe after which it is lost because of its size.
const SEARCH_TIME: Duration = Duration::from_millis(1100);

/// Reserved version, which no server supports (RFC 9000 section 15).
const UNKNOWN_VERSION: [u8; 4] = [0x1a, 0x2a, 0x3a, 0x4a];

/// Returns a size that no packet of this connection exceeds, in bytes with IP header.
pub fn largest_packet(connection: &TcpStream) -> io::Result<u32> {
    let tcp_header = 20;
    let segment = SockRef::from(connection).tcp_mss()?;
    Ok(segment + tcp_header + ip_header(connection.peer_addr()?))
}

/// Searches the path to a node's UDP port. Returns the size of the largest packets that arrive if
/// those of size `largest` are lost. `None` if they arrive, if nothing does, or if a router has
/// announced a smaller limit: TCP respects it.
pub async fn find(peer: SocketAddr, largest: u32) -> io::Result<Option<u32>> {
    let local = match peer {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let socket = UdpSocket::bind(local).await?;
    socket.connect(peer).await?;
    let largest = largest.min(MAX_SIZE);
    let end = Instant::now() + SEARCH_TIME;
    let mut rounds = interval(REPEAT_INTERVAL);
    let mut arrived = None;
    let mut answer = [0; 64];
    loop {
        tokio::select! {
            () = sleep_until(end) => break,
            _ = rounds.tick() => {
                let smaller = SIZES.into_iter().filter(|size| *size < largest);
                for size in std::iter::once(largest).chain(smaller) {
                    // An error is that of an earlier packet.
                    socket.send(&probe(size, ip_header(peer))).await.ok();
                }
            }
            received = socket.recv(&mut answer) => {
                let size = received.ok().and_then(|length| answered_size(&answer[..length]));
                arrived = arrived.max(size);
                if arrived >= Some(largest) {
                    return Ok(None);
                }
            }
        }
    }
    Ok(arrived.filter(|_| announced_limit(&socket, peer).is_ok_and(|limit| limit >= largest)))
}

/// Returns the largest packet that the kernel sends on this path.
fn announced_limit(socket: &UdpSocket, peer: SocketAddr) -> io::Result<u32> {
    let limit = if peer.is_ipv4() { sockopt::ip_mtu(socket) } else { sockopt::ipv6_mtu(socket) };
    Ok(limit?)
}

const fn ip_header(peer: SocketAddr) -> u32 {
    if peer.is_ipv4() { 20 } else { 40 }
}

/// Returns the UDP payload of a probe: a long header (RFC 8999 section 5.1) whose destination
/// connection id contains the packet's size, and zeros.
fn probe(size: u32, ip_header: u32) -> Vec<u8> {
    let udp_header = 8;
    let mut payload = vec![0b1100_0000];
    payload.extend(UNKNOWN_VERSION);
    payload.push(8);
    payload.extend(u64::from(size).to_be_bytes());
    payload.resize(size.saturating_sub(ip_header + udp_header) as usize, 0);
    payload
}

/// Returns the size of the probe that this packet answers. It is a Version Negotiation packet (RFC
/// 8999 section 6), which returns the connection ids exchanged.
fn answered_size(packet: &[u8]) -> Option<u32> {
    let [form, 0, 0, 0, 0, 0, 8, rest @ ..] = packet else { return None };
    let id = rest.first_chunk().filter(|_| form & 0x80 != 0)?;
    u32::try_from(u64::from_be_bytes(*id)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_answer_to_a_probe_has_a_size() {
        let answer =
            [&[0x80, 0, 0, 0, 0, 0, 8][..], &1500_u64.to_be_bytes(), &[0, 0, 0, 1]].concat();
        assert_eq!(answered_size(&answer), Some(1500));
        assert_eq!(answered_size(&answer[..14]), None, "too short");
        assert_eq!(answered_size(&probe(1500, 20)), None, "another version");
        assert_eq!(answered_size(&[]), None);
        assert_eq!((probe(1500, 20).len(), probe(1500, 40).len()), (1472, 1452));
    }
}
