//! ICMP echo (RFC 792, RFC 4443 section 4), and the search for the largest packet that arrives.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, set_ip_mtu_discover, set_ipv6_mtu_discover,
};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

/// Size of an ordinary ping in bytes with its IP header: that of ping(8) over IPv4.
pub(super) const DEFAULT_SIZE: u32 = 84;

/// Sizes that networks are known to carry, in bytes with IP header: jumbo frames, Ethernet, tunnels, and the
/// least that IPv6 and IPv4 require.
const SIZES: [u32; 16] =
    [9000, 8000, 4000, 2000, 1500, 1492, 1480, 1460, 1450, 1440, 1420, 1400, 1350, 1300, 1280, 576];

/// Time for answers to all sizes.
const SEARCH_TIME: Duration = Duration::from_secs(2);

/// Length of the header of an echo message.
const HEADER: usize = 8;

/// Socket that sends echo requests to one machine.
#[derive(Debug)]
pub(super) struct Pinger {
    socket: UdpSocket,
    is_ipv4: bool,
    /// Distinguishes its requests from those of others.
    key: [u8; 8],
}

impl Pinger {
    /// Opens a socket. Without privileges the kernel may allow none (`net.ipv4.ping_group_range`).
    pub(super) fn open(target: IpAddr) -> io::Result<Self> {
        let (domain, protocol) = match target {
            IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
            IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
        };
        let socket = Socket::new(domain, Type::DGRAM, Some(protocol))
            .or_else(|_| Socket::new(domain, Type::RAW, Some(protocol)))?;
        socket.connect(&SocketAddr::new(target, 0).into())?;
        socket.set_nonblocking(true)?;
        let socket = UdpSocket::from_std(socket.into())?;
        Ok(Self { socket, is_ipv4: target.is_ipv4(), key: rand::random() })
    }

    /// Sends a request of `size` bytes, IP header included.
    pub(super) async fn send(&self, number: u32, size: u32) -> io::Result<()> {
        let request = request(self.is_ipv4, self.key, number, size);
        self.socket.send(&request).await.map(drop)
    }

    /// Waits for the answer to any request. Returns the request's number. Cancel-safe.
    pub(super) async fn answered(&self) -> io::Result<u32> {
        let mut packet = vec![0; 10_000];
        loop {
            let length = self.socket.recv(&mut packet).await?;
            if let Some(number) = answered_number(self.is_ipv4, self.key, &packet[..length]) {
                return Ok(number);
            }
        }
    }

    /// Sends packets as they are: neither split, nor refused for what the kernel knows of the path.
    fn forbid_fragments(&self) -> io::Result<()> {
        let set = if self.is_ipv4 {
            set_ip_mtu_discover(&self.socket, Ipv4PathMtuDiscovery::PROBE)
        } else {
            set_ipv6_mtu_discover(&self.socket, Ipv6PathMtuDiscovery::PROBE)
        };
        Ok(set?)
    }
}

/// Sends packets of all sizes. Returns the size of the largest that is answered; `None` without an answer.
pub(super) async fn path_mtu(pinger: &Pinger) -> io::Result<Option<u32>> {
    pinger.forbid_fragments()?;
    let end = Instant::now() + SEARCH_TIME;
    let (mut largest, mut sent) = (None, None);
    // Twice, because any packet may be lost.
    for size in SIZES.into_iter().chain(SIZES) {
        // A packet that is too large for the interface is refused.
        if pinger.send(size, size).await.is_ok() {
            sent = sent.max(Some(size));
        }
    }
    while largest < sent {
        let Ok(answer) = timeout_at(end, pinger.answered()).await else { break };
        // An error is that of an earlier packet: a router has reported that it was too large.
        largest = largest.max(answer.ok());
    }
    Ok(largest)
}

/// Returns an echo request. Its number is in the data, because the kernel may change the identifier.
fn request(is_ipv4: bool, key: [u8; 8], number: u32, size: u32) -> Vec<u8> {
    let (kind, ip_header) = if is_ipv4 { (8, 20) } else { (128, 40) };
    let sequence = number.to_be_bytes();
    let mut packet = vec![kind, 0, 0, 0, key[0], key[1], sequence[2], sequence[3]];
    packet.extend(key);
    packet.extend(number.to_be_bytes());
    packet
        .resize(usize::try_from(size.saturating_sub(ip_header)).unwrap_or(0).max(packet.len()), 0);
    // For IPv6 the kernel computes it.
    let checksum = checksum(&packet).to_be_bytes();
    packet[2..4].copy_from_slice(&checksum);
    packet
}

/// Returns the number of the request that a packet answers.
fn answered_number(is_ipv4: bool, key: [u8; 8], packet: &[u8]) -> Option<u32> {
    // A raw socket over IPv4 gets the IP header too. No kind of ICMP message begins like it.
    let is_header = is_ipv4 && packet.first().is_some_and(|first| first >> 4 == 4);
    let header = if is_header { usize::from(packet[0] & 15) * 4 } else { 0 };
    let message = packet.get(header..)?;
    let kind = if is_ipv4 { 0 } else { 129 };
    let data = message.get(HEADER..).filter(|_| message[0] == kind)?;
    let number = data.strip_prefix(&key)?.first_chunk()?;
    Some(u32::from_be_bytes(*number))
}

/// Internet checksum (RFC 1071).
fn checksum(packet: &[u8]) -> u16 {
    let words = packet
        .chunks(2)
        .map(|pair| u32::from(u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)])));
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_recognized_by_its_key() {
        let key = [7; 8];
        let mut packet = request(true, key, 5, 84);
        assert_eq!((packet.len(), checksum(&packet)), (64, 0));
        assert_eq!(answered_number(true, key, &packet), None, "a request");
        packet[0] = 0;
        assert_eq!(answered_number(true, key, &packet), Some(5));
        assert_eq!(answered_number(true, [8; 8], &packet), None, "another's");
        let with_header = [&[0x45; 20][..], &packet].concat();
        assert_eq!(answered_number(true, key, &with_header), Some(5));
        for length in 0..20 {
            assert_eq!(answered_number(true, key, &with_header[..length]), None);
        }
        assert_eq!(request(false, key, 5, 1500).len(), 1460);
    }
}
