//! Requests to the kernel's routing netlink (rtnetlink(7)). It sees the network namespace of this process,
//! which /sys may not.

use std::io;

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::RouteNetlinkMessage;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};

/// Largest datagram of a reply: the kernel fills at most 32 KiB (`netlink_dump` in Linux).
const MAX_DATAGRAM: usize = 64 << 10;

/// Sends a request for a list, and returns all messages of the reply.
pub fn dump(request: RouteNetlinkMessage) -> io::Result<Vec<RouteNetlinkMessage>> {
    exchange(request, NLM_F_DUMP)
}

/// Sends a request for one object, and returns the messages of the reply.
pub fn get(request: RouteNetlinkMessage) -> io::Result<Vec<RouteNetlinkMessage>> {
    exchange(request, NLM_F_ACK)
}

/// Sends a request for a change with these flags (`NLM_F_…`), and waits for its result.
pub fn change(request: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
    exchange(request, NLM_F_ACK | flags).map(drop)
}

fn exchange(request: RouteNetlinkMessage, flags: u16) -> io::Result<Vec<RouteNetlinkMessage>> {
    // `NETLINK_ROUTE` is protocol 0, the default one.
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    let mut packet = NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::from(request));
    packet.header.flags = flags | NLM_F_REQUEST;
    packet.finalize();
    let mut bytes = vec![0; packet.buffer_len()];
    packet.serialize(&mut bytes);
    send(&socket, &bytes, SendFlags::empty())?;
    let (mut all, mut buffer) = (Vec::new(), vec![0; MAX_DATAGRAM]);
    loop {
        let (length, _) = recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        if read_datagram(&buffer[..length], &mut all)? {
            return Ok(all);
        }
    }
}

/// Adds the messages of a datagram to `all`. Returns true if it has the end of the list.
pub(crate) fn read_datagram(
    datagram: &[u8],
    all: &mut Vec<RouteNetlinkMessage>,
) -> io::Result<bool> {
    let mut rest = datagram;
    while !rest.is_empty() {
        let message = NetlinkMessage::<RouteNetlinkMessage>::deserialize(rest);
        let message = message.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        match message.payload {
            NetlinkPayload::InnerMessage(inner) => all.push(inner),
            NetlinkPayload::Done(_) => return Ok(true),
            // An acknowledgement.
            NetlinkPayload::Error(error) if error.code.is_none() => return Ok(true),
            // `to_io` overflows for the lowest code.
            NetlinkPayload::Error(error) => {
                return Err(io::Error::from_raw_os_error(error.raw_code().saturating_abs()));
            }
            _ => {}
        }
        // Messages begin at multiples of four bytes (netlink(7), `NLMSG_ALIGN`).
        let length = usize::try_from(message.header.length).unwrap_or(usize::MAX);
        let next = length.max(1).checked_next_multiple_of(4).unwrap_or(usize::MAX);
        rest = rest.get(next..).unwrap_or_default();
    }
    Ok(false)
}
