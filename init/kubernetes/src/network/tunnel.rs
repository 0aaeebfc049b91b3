//! The VXLAN device. It learns nothing from packets: each peer has fixed entries. Everything blocks.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::{fs, io};

use muster_machine::netlink::{change, dump};
use muster_types::Subnet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::link::{InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkInfo};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::kernel::family_of;
use super::links::{Link, MacAddress, mac_address};
use super::local::{LocalNetwork, TUNNEL_NAME, TUNNEL_PORT};
use super::routes::NextHop;
use crate::host::failed;

/// The VXLAN network identifier.
const VNI: u32 = 77;

/// The device, and the entries that it is to have.
#[derive(Debug)]
pub(super) struct Tunnel {
    index: u32,
    entries: BTreeSet<Entry>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Entry {
    /// The address of the node that has a MAC address.
    Forwarding(MacAddress, IpAddr),
    /// The MAC address of a route's gateway.
    Neighbour(MacAddress, IpAddr),
}

impl Tunnel {
    /// Creates or repairs the device. It gets the node's gateway address in each of its `own` subnets, which is
    /// then the source of the node's packets. So replies return through the tunnel.
    pub(super) fn ensure(local: &LocalNetwork, own: &[Subnet], link_mtu: u32) -> io::Result<Self> {
        let source = match local.address {
            IpAddr::V4(address) => InfoVxlan::Local(address),
            IpAddr::V6(address) => InfoVxlan::Local6(address),
        };
        let options =
            [InfoVxlan::Id(VNI), InfoVxlan::Port(TUNNEL_PORT), InfoVxlan::Learning(false), source];
        let fits = |info: &LinkInfo| matches!(info, LinkInfo::Data(InfoData::Vxlan(has)) if options.iter().all(|one| has.contains(one)));
        let mac = mac_address(local.name.as_str(), TUNNEL_NAME);
        let link = match Link::find(TUNNEL_NAME)? {
            Some(link) if link.info.iter().any(fits) => link,
            other => {
                other.as_ref().map_or(Ok(()), Link::delete)?;
                let data = LinkInfo::Data(InfoData::Vxlan(options.into()));
                Link::create(TUNNEL_NAME, mac, vec![LinkInfo::Kind(InfoKind::Vxlan), data])?
            }
        };
        if link.mac != mac {
            link.set(LinkAttribute::Address(mac.into()))?;
        }
        link.keep_up(local.tunnel_mtu(link_mtu))?;
        // A peer may send through the tunnel while this node's route to it is direct.
        let filter = format!("/proc/sys/net/ipv4/conf/{TUNNEL_NAME}/rp_filter");
        fs::write(&filter, "2").map_err(failed(format!("set {filter}")))?;
        let gateways: Vec<_> =
            own.iter().map(|pods| (pods.host(1), if pods.is_ipv6() { 128 } else { 32 })).collect();
        let is_own = |address| local.cluster.pod_subnets().any(|pods| pods.contains(address));
        link.set_addresses(&gateways, is_own)?;
        Ok(Self { index: link.index, entries: BTreeSet::new() })
    }

    /// Notes the entries for the pods of the node with this name and address. Returns the next hop of their route.
    pub(super) fn add_peer(&mut self, pods: Subnet, name: &str, address: IpAddr) -> NextHop {
        let mac = mac_address(name, TUNNEL_NAME);
        // IPv6 refuses a global gateway that another route covers.
        let gateway = if pods.is_ipv6() {
            let mut octets = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0).octets();
            octets[10..].copy_from_slice(&mac);
            octets.into()
        } else {
            pods.host(1)
        };
        self.entries.extend([Entry::Forwarding(mac, address), Entry::Neighbour(mac, gateway)]);
        NextHop { gateway: Some(gateway), link: Some(self.index), source: None }
    }

    /// Makes the noted entries the only ones of the device.
    pub(super) fn set_entries(&self) -> io::Result<()> {
        let mut found = BTreeSet::new();
        for family in [AddressFamily::Bridge, AddressFamily::Inet, AddressFamily::Inet6] {
            let mut request = NeighbourMessage::default();
            request.header.family = family;
            let all = dump(RouteNetlinkMessage::GetNeighbour(request));
            let all = all.map_err(failed("list the neighbours"))?;
            found.extend(all.iter().filter_map(|message| self.read(message)));
        }
        for stale in found.difference(&self.entries) {
            change(RouteNetlinkMessage::DelNeighbour(self.message(*stale)), 0)
                .map_err(failed(format!("delete a peer of {TUNNEL_NAME}")))?;
        }
        for missing in self.entries.difference(&found) {
            let entry = RouteNetlinkMessage::NewNeighbour(self.message(*missing));
            change(entry, NLM_F_CREATE | NLM_F_REPLACE)
                .map_err(failed(format!("add a peer to {TUNNEL_NAME}")))?;
        }
        Ok(())
    }

    fn read(&self, message: &RouteNetlinkMessage) -> Option<Entry> {
        let RouteNetlinkMessage::NewNeighbour(found) = message else { return None };
        let (mut mac, mut address) = (None, None);
        for attribute in found.attributes.iter().filter(|_| found.header.ifindex == self.index) {
            match attribute {
                NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes[..].try_into().ok(),
                NeighbourAttribute::Destination(to) => address = ip_of(to),
                _ => {}
            }
        }
        if found.header.family == AddressFamily::Bridge {
            return Some(Entry::Forwarding(mac?, address?));
        }
        let is_fixed = found.header.state == NeighbourState::Permanent;
        is_fixed.then_some(Entry::Neighbour(mac?, address?))
    }

    fn message(&self, entry: Entry) -> NeighbourMessage {
        let mut message = NeighbourMessage::default();
        let (Entry::Forwarding(mac, address) | Entry::Neighbour(mac, address)) = entry;
        (message.header.family, message.header.flags) = match entry {
            Entry::Forwarding(..) => (AddressFamily::Bridge, NeighbourFlags::Own),
            Entry::Neighbour(..) => (family_of(address), NeighbourFlags::empty()),
        };
        (message.header.ifindex, message.header.state) = (self.index, NeighbourState::Permanent);
        message.attributes = vec![
            NeighbourAttribute::Destination(address.into()),
            NeighbourAttribute::LinkLayerAddress(mac.into()),
        ];
        message
    }
}

fn ip_of(address: &NeighbourAddress) -> Option<IpAddr> {
    match address {
        NeighbourAddress::Inet(address) => Some((*address).into()),
        NeighbourAddress::Inet6(address) => Some((*address).into()),
        NeighbourAddress::Other(bytes) => {
            let short = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
            short.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()
        }
        _ => None,
    }
}

/// Deletes the device, if it exists.
pub(crate) fn delete() -> io::Result<()> {
    Link::find(TUNNEL_NAME)?.as_ref().map_or(Ok(()), Link::delete)
}
