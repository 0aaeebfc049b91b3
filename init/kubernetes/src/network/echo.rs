//! ICMP echo requests to several addresses at once (RFC 792, RFC 4443).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rustix::net::{
    AddressFamily, SendFlags, SocketFlags, SocketType, bind, ipproto, sendto, socket_with,
};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

/// Interval at which an unanswered request is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// Size of an echo message without data.
const HEADER: usize = 8;

/// Sends a packet of each size, in bytes, to its address. Returns for each whether a reply came before `end`.
pub(super) async fn ping(
    source: IpAddr,
    targets: &[(IpAddr, usize)],
    end: Instant,
) -> io::Result<Vec<bool>> {
    let (family, protocol) = match source {
        IpAddr::V4(_) => (AddressFamily::INET, ipproto::ICMP),
        IpAddr::V6(_) => (AddressFamily::INET6, ipproto::ICMPV6),
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(family, SocketType::RAW, flags, Some(protocol))?;
    bind(&socket, &SocketAddr::new(source, 0))?;
    // A raw socket takes the same calls.
    let socket = UdpSocket::from_std(socket.into())?;
    let (id, mut answered, mut buffer) = (rand::random(), vec![false; targets.len()], [0; 128]);
    while Instant::now() < end && answered.contains(&false) {
        for ((to, size), number) in targets.iter().zip(0..) {
            if !answered[usize::from(number)] {
                // A packet that cannot be sent gets no reply.
                let (packet, to) = (request(source, id, number, *size), SocketAddr::new(*to, 0));
                sendto(&socket, &packet, SendFlags::empty(), &to).ok();
            }
        }
        let next = end.min(Instant::now() + RETRY_INTERVAL);
        while answered.contains(&false)
            && let Ok(received) = timeout_at(next, socket.recv_from(&mut buffer)).await
        {
            let (length, from) = received?;
            if let Some(number) = reply_number(source, id, &buffer[..length]).map(usize::from)
                && targets.get(number).is_some_and(|(to, _)| *to == from.ip())
            {
                answered[number] = true;
            }
        }
    }
    Ok(answered)
}

fn request(source: IpAddr, id: [u8; 2], number: u16, size: usize) -> Vec<u8> {
    let (kind, ip_header) = if source.is_ipv6() { (128, 40) } else { (8, 20) };
    let mut message = vec![0; size.saturating_sub(ip_header).max(HEADER)];
    // The data is zero, so it adds nothing to the checksum. For IPv6 the kernel replaces that.
    let checksum = [u16::from_be_bytes([kind, 0]), u16::from_be_bytes(id), number]
        .into_iter()
        .fold(0_u16, |sum, word| {
            let (sum, carry) = sum.overflowing_add(word);
            sum + u16::from(carry)
        });
    let header = [[kind, 0], (!checksum).to_be_bytes(), id, number.to_be_bytes()];
    message[..HEADER].copy_from_slice(header.as_flattened());
    message
}

/// Returns the sequence number of a reply with this id. A socket of IPv4 delivers the header of IP too.
fn reply_number(source: IpAddr, id: [u8; 2], packet: &[u8]) -> Option<u16> {
    let (kind, start) =
        if source.is_ipv6() { (129, 0) } else { (0, usize::from(packet.first()? & 0xf) * 4) };
    let message: &[u8; HEADER] = packet.get(start..)?.first_chunk()?;
    (message[0] == kind && message[4..6] == id)
        .then(|| u16::from_be_bytes([message[6], message[7]]))
}
