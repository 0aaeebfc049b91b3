//! Interfaces and routes of this machine.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;

use muster_messages::operator::{Interface, Route};
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use crate::netlink::dump;

/// Routing table of addresses that are this machine's own (`RT_TABLE_LOCAL`). It is not listed.
const LOCAL_TABLE: u32 = 255;

/// Lists the interfaces with their addresses.
pub fn interfaces() -> io::Result<Vec<Interface>> {
    let mut found: Vec<(u32, Interface)> = links()?.iter().map(interface).collect();
    for address in addresses()? {
        let owner = found.iter_mut().find(|(index, _)| *index == address.header.index);
        if let (Some((_, owner)), Some(ip)) = (owner, own_address(&address)) {
            owner.addresses.push(format!("{ip}/{}", address.header.prefix_len));
        }
    }
    Ok(found.into_iter().map(|(_, interface)| interface).collect())
}

/// Facts about an address that getifaddrs(3) omits.
#[derive(Debug, Clone, Copy)]
pub struct AddressDetails {
    /// `IFA_F_…` of `linux/if_addr.h`.
    pub flags: u8,
    /// Time of its assignment, in hundredths of a second since the boot. It wraps after 497 days.
    pub created: u32,
    /// It has the form of Muster's floating addresses.
    pub is_floating: bool,
    /// keepalived has marked it, or its link has the MAC address of a virtual router.
    pub is_of_vrrp: bool,
}

/// The protocol with which keepalived marks its addresses, as it does its routes (`RTPROT_KEEPALIVED`).
const KEEPALIVED: u8 = 18;

/// Beginnings of the MAC addresses of virtual routers, for IPv4 and IPv6 (RFC 9568).
const VRRP_MACS: [&str; 2] = ["00:00:5e:00:01:", "00:00:5e:00:02:"];

/// Seconds for which the kernel keeps a floating address that is not renewed: the least that it allows.
pub const FLOATING_LIFETIME: u32 = 1;

/// The same while the `musterd` of the only control-plane node restarts.
pub const FLOATING_RESTART_LIFETIME: u32 = 20;

/// Returns true if this machine has the address as a floating one of Muster.
pub fn is_floating(address: IpAddr) -> bool {
    address_details().is_ok_and(|all| all.get(&address).is_some_and(|one| one.is_floating))
}

/// Returns the addresses that are not floating, each with its prefix length and the index of its link.
pub fn link_addresses() -> io::Result<Vec<(IpAddr, u8, u32)>> {
    let parts =
        |one: &AddressMessage| Some((own_address(one)?, one.header.prefix_len, one.header.index));
    Ok(addresses()?.iter().filter(|one| !has_floating_form(one)).filter_map(parts).collect())
}

/// Returns true for a single deprecated address that is about to expire. So no reader needs the configuration.
fn has_floating_form(message: &AddressMessage) -> bool {
    let bits = if message.header.family == AddressFamily::Inet { 32 } else { 128 };
    message.header.prefix_len == bits
        && message.attributes.iter().any(|attribute| {
            matches!(attribute, AddressAttribute::CacheInfo(times)
                if times.ifa_preferred == 0 && times.ifa_valid <= FLOATING_RESTART_LIFETIME)
        })
}

/// Returns the details of all addresses.
pub fn address_details() -> io::Result<HashMap<IpAddr, AddressDetails>> {
    let mut routers: Vec<_> = links()?.iter().map(interface).collect();
    routers.retain(|(_, link)| VRRP_MACS.iter().any(|mac| link.hardware_address.starts_with(mac)));
    let is_marked = |attribute: &AddressAttribute| matches!(attribute, AddressAttribute::Protocol(of) if u8::from(*of) == KEEPALIVED);
    let details = |message: &AddressMessage| {
        let created = message.attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::CacheInfo(info) => Some(info.cstamp),
            _ => None,
        });
        let flags = message.header.flags.bits();
        let (created, is_floating) = (created.unwrap_or(0), has_floating_form(message));
        let is_of_vrrp = message.attributes.iter().any(is_marked)
            || routers.iter().any(|(index, _)| *index == message.header.index);
        Some((own_address(message)?, AddressDetails { flags, created, is_floating, is_of_vrrp }))
    };
    Ok(addresses()?.iter().filter_map(details).collect())
}

fn addresses() -> io::Result<Vec<AddressMessage>> {
    let all = dump(RouteNetlinkMessage::GetAddress(AddressMessage::default()))?.into_iter();
    let address = |message| match message {
        RouteNetlinkMessage::NewAddress(address) => Some(address),
        _ => None,
    };
    Ok(all.filter_map(address).collect())
}

fn links() -> io::Result<Vec<LinkMessage>> {
    let links = dump(RouteNetlinkMessage::GetLink(LinkMessage::default()))?.into_iter();
    let link = |message| match message {
        RouteNetlinkMessage::NewLink(link) => Some(link),
        _ => None,
    };
    Ok(links.filter_map(link).collect())
}

fn interface(link: &LinkMessage) -> (u32, Interface) {
    let mut interface = Interface::default();
    for attribute in &link.attributes {
        match attribute {
            LinkAttribute::IfName(name) => interface.name.clone_from(name),
            LinkAttribute::Mtu(mtu) => interface.mtu = *mtu,
            LinkAttribute::OperState(state) => interface.state = word(state),
            LinkAttribute::Address(bytes) if bytes.iter().any(|byte| *byte != 0) => {
                let bytes: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
                interface.hardware_address = bytes.join(":");
            }
            LinkAttribute::Stats64(stats) => {
                interface.bytes_received = stats.rx_bytes;
                interface.bytes_sent = stats.tx_bytes;
                interface.errors = stats.rx_errors.saturating_add(stats.tx_errors);
                interface.dropped = stats.rx_dropped.saturating_add(stats.tx_dropped);
            }
            _ => {}
        }
    }
    (link.header.index, interface)
}

/// Returns this machine's address. On a link between two machines, `Address` is the other's.
fn own_address(message: &AddressMessage) -> Option<IpAddr> {
    let own = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(ip) => Some(ip),
        _ => None,
    });
    let any = || {
        message.attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::Address(ip) => Some(ip),
            _ => None,
        })
    };
    own.or_else(any).copied()
}

/// Lists the routes of all tables but the local one, IPv4 first.
pub(crate) fn routes() -> io::Result<Vec<Route>> {
    let names = links()?.iter().map(interface).map(|(index, link)| (index, link.name)).collect();
    let mut routes = Vec::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let mut request = RouteMessage::default();
        request.header.address_family = family;
        for message in dump(RouteNetlinkMessage::GetRoute(request))? {
            if let RouteNetlinkMessage::NewRoute(message) = message {
                routes.push(route(&message, &names));
            }
        }
    }
    routes.retain(|route| route.table != LOCAL_TABLE);
    Ok(routes)
}

fn route(message: &RouteMessage, names: &HashMap<u32, String>) -> Route {
    let header = &message.header;
    let mut route = Route {
        destination: "default".to_owned(),
        table: header.table.into(),
        r#type: word(&header.kind),
        ..Route::default()
    };
    let name = |index: &u32| names.get(index).cloned().unwrap_or_else(|| index.to_string());
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(to) if header.destination_prefix_length > 0 => {
                route.destination = format!("{}/{}", text(to), header.destination_prefix_length);
            }
            RouteAttribute::Gateway(gateway) => route.gateway = text(gateway),
            RouteAttribute::PrefSource(source) => route.source = text(source),
            RouteAttribute::Oif(index) => route.interface = name(index),
            RouteAttribute::Priority(metric) => route.metric = *metric,
            RouteAttribute::Table(table) => route.table = *table,
            RouteAttribute::MultiPath(hops) => {
                let names: Vec<_> = hops.iter().map(|hop| name(&hop.interface_index)).collect();
                route.interface = names.join(",");
            }
            _ => {}
        }
    }
    route
}

fn text(address: &RouteAddress) -> String {
    match address {
        RouteAddress::Inet(ip) => ip.to_string(),
        RouteAddress::Inet6(ip) => ip.to_string(),
        _ => "?".to_owned(),
    }
}

/// The name of a value of the kernel in lower case, such as "up".
fn word(value: &impl std::fmt::Debug) -> String {
    format!("{value:?}").to_lowercase()
}
