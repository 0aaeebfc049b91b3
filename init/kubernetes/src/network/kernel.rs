//! Routes and addresses of this machine, by rtnetlink(7).

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::BorrowedFd;

use muster_machine::netlink::{change, dump, get};
use muster_types::Subnet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::address::{
    AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope, CacheInfo,
};
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rustix::net::netdevice::index_to_name;

use crate::host::failed;

/// Marks Muster's routes: `ip route show proto 77`. linux/rtnetlink.h does not assign the number.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(77);

/// Index of the loopback interface in every network namespace.
const LOOPBACK: u32 = 1;

/// Makes these the only routes of Muster. Returns the gateways that the kernel refuses, with the reasons.
pub(super) fn set_routes(routes: &BTreeMap<Subnet, IpAddr>) -> io::Result<Vec<(IpAddr, String)>> {
    let mut missing: Vec<_> = routes.iter().map(|(to, via)| (route(*to, *via), *via)).collect();
    for found in [own_routes(AddressFamily::Inet)?, own_routes(AddressFamily::Inet6)?].concat() {
        let same = missing.iter().position(|(route, _)| {
            route.header.destination_prefix_length == found.header.destination_prefix_length
                && route.attributes.iter().all(|attribute| found.attributes.contains(attribute))
        });
        match same {
            Some(index) => drop(missing.swap_remove(index)),
            None => {
                change(RouteNetlinkMessage::DelRoute(found), 0)
                    .map_err(failed("delete a route"))?;
            }
        }
    }
    let add = |(route, via)| {
        let error =
            change(RouteNetlinkMessage::NewRoute(route), NLM_F_CREATE | NLM_F_REPLACE).err()?;
        Some((via, error.to_string()))
    };
    Ok(missing.into_iter().filter_map(add).collect())
}

fn own_routes(family: AddressFamily) -> io::Result<Vec<RouteMessage>> {
    let mut request = RouteMessage::default();
    request.header.address_family = family;
    let all = dump(RouteNetlinkMessage::GetRoute(request)).map_err(failed("list the routes"))?;
    let routes = all.into_iter().filter_map(|message| match message {
        RouteNetlinkMessage::NewRoute(route) => Some(route),
        _ => None,
    });
    // A kernel without IPv6 lists the routes of all families.
    let is_own =
        |header: &RouteHeader| header.protocol == PROTOCOL && header.address_family == family;
    Ok(routes.filter(|route| is_own(&route.header)).collect())
}

const fn family_of(address: IpAddr) -> AddressFamily {
    if address.is_ipv6() { AddressFamily::Inet6 } else { AddressFamily::Inet }
}

fn route(to: Subnet, via: IpAddr) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = family_of(via);
    route.header.destination_prefix_length = to.prefix_length();
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.header.protocol = PROTOCOL;
    route.header.kind = RouteType::Unicast;
    route.attributes =
        vec![RouteAttribute::Destination(to.host(0).into()), RouteAttribute::Gateway(via.into())];
    route
}

/// Returns the name of the interface by which packets to this address leave. `socket`: any, for netdevice(7).
pub(crate) fn interface_to(address: IpAddr, socket: BorrowedFd<'_>) -> Option<String> {
    let mut request = RouteMessage::default();
    request.header.address_family = family_of(address);
    request.header.destination_prefix_length = if address.is_ipv6() { 128 } else { 32 };
    request.attributes = vec![RouteAttribute::Destination(address.into())];
    let reply = get(RouteNetlinkMessage::GetRoute(request)).ok()?.pop()?;
    let RouteNetlinkMessage::NewRoute(found) = reply else { return None };
    let index = found.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })?;
    index_to_name(socket, index).ok()
}

/// Returns the name of the interface that has this address, and its MTU in bytes.
pub(crate) fn interface_with(address: IpAddr) -> io::Result<(String, u32)> {
    let prefix = format!("{address}/");
    let mut interfaces =
        muster_machine::interfaces().map_err(failed("list the interfaces"))?.into_iter();
    let found =
        interfaces.find(|interface| interface.addresses.iter().any(|own| own.starts_with(&prefix)));
    found
        .map(|interface| (interface.name, interface.mtu))
        .ok_or_else(|| io::Error::other(format!("no interface has the address {address}")))
}

/// Deletes the stale addresses of an interface, if it exists. The kernel deletes their routes.
pub(super) fn delete_addresses(
    interface: &str,
    is_stale: impl Fn(IpAddr) -> bool,
) -> io::Result<()> {
    let name = LinkAttribute::IfName(interface.to_owned());
    let links = dump(RouteNetlinkMessage::GetLink(LinkMessage::default()));
    let index =
        links.map_err(failed("list the interfaces"))?.into_iter().find_map(
            |message| match message {
                RouteNetlinkMessage::NewLink(link) if link.attributes.contains(&name) => {
                    Some(link.header.index)
                }
                _ => None,
            },
        );
    let Some(index) = index else { return Ok(()) };
    let addresses = dump(RouteNetlinkMessage::GetAddress(AddressMessage::default()));
    for message in addresses.map_err(failed("list the addresses"))? {
        let RouteNetlinkMessage::NewAddress(mut found) = message else { continue };
        found
            .attributes
            .retain(|one| matches!(one, AddressAttribute::Address(ip) if is_stale(*ip)));
        if found.header.index == index && !found.attributes.is_empty() {
            change(RouteNetlinkMessage::DelAddress(found), 0)
                .map_err(failed(format!("delete an address of {interface}")))?;
        }
    }
    Ok(())
}

/// Adds an address to the loopback interface. It is never the source of an outgoing connection.
pub(crate) fn add_local_address(address: IpAddr) -> io::Result<()> {
    let mut message = AddressMessage::default();
    message.header.family = family_of(address);
    message.header.prefix_len = if address.is_ipv6() { 128 } else { 32 };
    message.header.scope = AddressScope::Host;
    message.header.index = LOOPBACK;
    message.attributes = vec![AddressAttribute::Local(address)];
    if address.is_ipv6() {
        // IPv6 ignores the scope, but avoids an address whose preferred lifetime is over (RFC 6724, rule 3).
        let mut lifetimes = CacheInfo::default();
        lifetimes.ifa_valid = u32::MAX;
        message.attributes.push(AddressAttribute::CacheInfo(lifetimes));
        message.header.flags = AddressHeaderFlags::Nodad;
    }
    change(RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE | NLM_F_REPLACE)
        .map_err(failed(format!("add the address {address}")))
}
