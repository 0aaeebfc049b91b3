//! Routes and addresses of this machine, by rtnetlink(7).

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use muster_machine::netlink::{change, dump};
use muster_types::Subnet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressMessage, AddressScope};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use crate::host::failed;

/// Marks Muster's routes: `ip route show proto 77`. linux/rtnetlink.h does not assign the number.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(77);

/// Index of the loopback interface in every network namespace.
const LOOPBACK: u32 = 1;

/// Makes these the only routes of Muster. Returns the gateways that the kernel refuses, with the reasons.
pub(super) fn set_routes(routes: &BTreeMap<Subnet, IpAddr>) -> io::Result<Vec<(IpAddr, String)>> {
    let mut missing: Vec<_> = routes.iter().map(|(to, via)| (route(*to, *via), *via)).collect();
    let mut request = RouteMessage::default();
    request.header.address_family = AddressFamily::Inet;
    for message in
        dump(RouteNetlinkMessage::GetRoute(request)).map_err(failed("list the routes"))?
    {
        let RouteNetlinkMessage::NewRoute(found) = message else { continue };
        if found.header.protocol != PROTOCOL {
            continue;
        }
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

fn route(to: Subnet, via: IpAddr) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = AddressFamily::Inet;
    route.header.destination_prefix_length = to.prefix_length();
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.header.protocol = PROTOCOL;
    route.header.kind = RouteType::Unicast;
    route.attributes =
        vec![RouteAttribute::Destination(to.host(0).into()), RouteAttribute::Gateway(via.into())];
    route
}

/// Returns the MTU of the interface that has this address, in bytes.
pub(super) fn mtu(address: IpAddr) -> io::Result<u32> {
    let prefix = format!("{address}/");
    let mut interfaces =
        muster_machine::interfaces().map_err(failed("list the interfaces"))?.into_iter();
    let found =
        interfaces.find(|interface| interface.addresses.iter().any(|own| own.starts_with(&prefix)));
    found
        .map(|interface| interface.mtu)
        .ok_or_else(|| io::Error::other(format!("no interface has the address {address}")))
}

/// Adds an IPv4 address to the loopback interface. It is never the source of an outgoing connection.
pub(crate) fn add_local_address(address: IpAddr) -> io::Result<()> {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.prefix_len = 32;
    message.header.scope = AddressScope::Host;
    message.header.index = LOOPBACK;
    message.attributes = vec![AddressAttribute::Local(address)];
    change(RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE | NLM_F_REPLACE)
        .map_err(failed(format!("add the address {address}")))
}
