//! Announces an address on a link, and looks for its owner: by ARP (RFC 5227) and neighbour discovery (RFC 4861).

use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, Socket, Type};

use super::link::Link;

/// Questions for an owner, and the time for the answer to each.
const PROBES: usize = 3;
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);

const ETHER_TYPE_ARP: u16 = 0x0806;

/// Start of ARP for IPv4 on Ethernet: the types, and the lengths of their addresses (RFC 826).
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;

/// Flag of an advertisement that replaces a cached MAC address.
const OVERRIDE: u8 = 0x20;

/// Options with the MAC address of the sender, and of the target.
const SOURCE_OPTION: u8 = 1;
const TARGET_OPTION: u8 = 2;

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

/// Sends a gratuitous ARP request, or an unsolicited neighbour advertisement.
pub(super) fn announce(link: Link, address: IpAddr) -> io::Result<()> {
    let ((socket, to), packet) = match address {
        IpAddr::V4(v4) => (arp_socket(link)?, arp_request(link.mac, v4, v4)),
        IpAddr::V6(v6) => (
            icmp_socket(link, ALL_NODES)?,
            discovery([ADVERTISEMENT, OVERRIDE, TARGET_OPTION], v6, link.mac),
        ),
    };
    socket.send_to_with_flags(&packet, &to, libc::MSG_DONTWAIT).map(drop)
}

/// Returns the MAC address of a machine that answers for the address.
pub(super) fn find_owner(link: Link, address: IpAddr) -> io::Result<Option<String>> {
    let ((socket, to), packet) = match address {
        IpAddr::V4(v4) => (arp_socket(link)?, arp_request(link.mac, Ipv4Addr::UNSPECIFIED, v4)),
        IpAddr::V6(v6) => {
            let group = SOLICITED_NODES | Ipv6Addr::from_bits(v6.to_bits() & 0xff_ffff);
            (icmp_socket(link, group)?, discovery([SOLICITATION, 0, SOURCE_OPTION], v6, link.mac))
        }
    };
    socket.set_read_timeout(Some(PROBE_TIMEOUT))?;
    let mut buffer = [0; 128];
    for _ in 0..PROBES {
        socket.send_to_with_flags(&packet, &to, libc::MSG_DONTWAIT)?;
        let sent = Instant::now();
        while sent.elapsed() < PROBE_TIMEOUT {
            let length = match (&socket).read(&mut buffer) {
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
                {
                    continue;
                }
                read => read?,
            };
            if let Some(owner) = owner_in(&buffer[..length], address) {
                return Ok(Some(owner));
            }
        }
    }
    Ok(None)
}

/// Returns a socket for ARP on the link, and the address of all its machines.
fn arp_socket(link: Link) -> io::Result<(Socket, SockAddr)> {
    let everyone = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET.try_into().map_err(io::Error::other)?,
        sll_protocol: ETHER_TYPE_ARP.to_be(),
        sll_ifindex: link.index.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [0xff; 8],
    };
    let length = size_of_val(&everyone).try_into().map_err(io::Error::other)?;
    let mut storage = SockAddrStorage::zeroed();
    #[expect(
        unsafe_code,
        reason = "no safe crate in the tree makes the address of a packet socket"
    )]
    // SAFETY: `sockaddr_ll` is a socket address of this platform, and family and length are its own.
    let everyone = unsafe {
        *storage.view_as() = everyone;
        SockAddr::new(storage, length)
    };
    let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
    socket.bind(&everyone)?;
    Ok((socket, everyone))
}

/// Returns a socket for neighbour discovery, and the address of the group on the link.
fn icmp_socket(link: Link, group: Ipv6Addr) -> io::Result<(Socket, SockAddr)> {
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    // Receivers drop a message that may have passed a router.
    socket.set_multicast_hops_v6(255)?;
    socket.set_multicast_loop_v6(false)?;
    Ok((socket, SocketAddrV6::new(group, 0, 0, link.index).into()))
}

fn arp_request(mac: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    [&ARP_HEADER[..], &ARP_REQUEST, &mac, &sender.octets(), &[0; 6], &target.octets()].concat()
}

/// The kernel fills in the checksum.
fn discovery([kind, flags, option]: [u8; 3], target: Ipv6Addr, mac: [u8; 6]) -> Vec<u8> {
    [&[kind, 0, 0, 0, flags, 0, 0, 0][..], &target.octets(), &[option, 1], &mac].concat()
}

/// Returns the MAC address of the sender, if the packet claims the address.
fn owner_in(packet: &[u8], address: IpAddr) -> Option<String> {
    let mac = match address {
        IpAddr::V4(v4) if packet.starts_with(&ARP_HEADER) && packet.get(14..18)? == v4.octets() => {
            packet.get(8..14)
        }
        IpAddr::V6(v6)
            if packet.starts_with(&[ADVERTISEMENT, 0]) && packet.get(8..24)? == v6.octets() =>
        {
            packet[24..].strip_prefix(&[TARGET_OPTION, 1]).and_then(|rest| rest.get(..6))
        }
        IpAddr::V4(_) | IpAddr::V6(_) => return None,
    };
    let bytes = mac.map(|mac| mac.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>());
    Some(bytes.map_or_else(|| "unknown".to_owned(), |bytes| bytes.join(":")))
}

#[cfg(test)]
mod tests {
    use muster_fuzz::{FuzzVerdict, refused, target};

    use super::*;

    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 0xab];
    const V4: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 5);
    const V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 5);

    fn claims() -> [Vec<u8>; 2] {
        [arp_request(MAC, V4, V4), discovery([ADVERTISEMENT, OVERRIDE, TARGET_OPTION], V6, MAC)]
    }

    /// All control-plane nodes look for an owner at the same time.
    #[test]
    fn an_announcement_claims_its_address_and_a_probe_none() {
        let [arp, advertisement] = claims();
        assert_eq!(owner_in(&arp, V4.into()).unwrap(), "02:00:00:00:00:ab");
        assert_eq!(owner_in(&advertisement, V6.into()).unwrap(), "02:00:00:00:00:ab");
        assert_eq!(owner_in(&arp, [10, 0, 0, 6].into()), None);
        assert_eq!(owner_in(&arp_request(MAC, Ipv4Addr::UNSPECIFIED, V4), V4.into()), None);
        assert_eq!(
            owner_in(&discovery([SOLICITATION, 0, SOURCE_OPTION], V6, MAC), V6.into()),
            None
        );
    }

    #[test]
    fn neighbour_packet() {
        target("neighbour_packet").seeds(claims()).run(|bytes| {
            let Some(owner) = owner_in(bytes, V4.into()).or_else(|| owner_in(bytes, V6.into()))
            else {
                return refused("no claim");
            };
            assert!(owner.len() == 17 || owner == "unknown");
            FuzzVerdict::Accepted
        });
    }
}
