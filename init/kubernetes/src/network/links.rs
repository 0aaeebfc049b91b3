//! Links of this machine and their addresses, by rtnetlink(7). Everything blocks.

use std::io;
use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use muster_machine::netlink::{change, dump, get};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage};
use rustix::io::Errno;

use super::kernel::family_of;
use crate::host::failed;

pub(super) type MacAddress = [u8; 6];

/// An address of a link, and its prefix length.
pub(super) type LinkAddress = (IpAddr, u8);

/// Returns a locally administered unicast address that depends only on these names.
pub(super) fn mac_address(node: &str, link: &str) -> MacAddress {
    let mut mac = [2; 6];
    mac[1..].copy_from_slice(&digest(&SHA256, format!("{node}/{link}").as_bytes()).as_ref()[..5]);
    mac
}

#[derive(Debug, Clone, Default)]
pub(super) struct Link {
    pub(super) index: u32,
    pub(super) name: String,
    pub(super) mtu: u32,
    pub(super) mac: Vec<u8>,
    pub(super) is_up: bool,
    pub(super) is_ethernet: bool,
    /// Index of its bridge.
    pub(super) controller: Option<u32>,
    pub(super) info: Vec<LinkInfo>,
}

impl Link {
    pub(super) fn all() -> io::Result<Vec<Self>> {
        let all = dump(RouteNetlinkMessage::GetLink(LinkMessage::default()));
        Ok(all.map_err(failed("list the interfaces"))?.into_iter().filter_map(Self::read).collect())
    }

    pub(super) fn find(name: &str) -> io::Result<Option<Self>> {
        let mut request = LinkMessage::default();
        request.attributes.push(LinkAttribute::IfName(name.to_owned()));
        match get(RouteNetlinkMessage::GetLink(request)) {
            Ok(found) => Ok(found.into_iter().find_map(Self::read)),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) => Ok(None),
            Err(error) => Err(failed(format!("read the interface {name}"))(error)),
        }
    }

    /// Creates a link that is down. Returns the existing one if another program was faster.
    pub(super) fn create(name: &str, mac: MacAddress, info: Vec<LinkInfo>) -> io::Result<Self> {
        let mut link = LinkMessage::default();
        link.attributes = vec![
            LinkAttribute::IfName(name.to_owned()),
            LinkAttribute::Address(mac.into()),
            LinkAttribute::LinkInfo(info),
        ];
        let created = change(RouteNetlinkMessage::NewLink(link), NLM_F_CREATE | NLM_F_EXCL);
        let error = created.err().unwrap_or_else(|| io::ErrorKind::NotFound.into());
        Self::find(name)?.ok_or_else(|| failed(format!("create the interface {name}"))(error))
    }

    fn read(message: RouteNetlinkMessage) -> Option<Self> {
        let RouteNetlinkMessage::NewLink(found) = message else { return None };
        let mut link = Self {
            index: found.header.index,
            is_up: found.header.flags.contains(LinkFlags::Up),
            is_ethernet: found.header.link_layer_type == LinkLayerType::Ether,
            ..Self::default()
        };
        for attribute in found.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Mtu(mtu) => link.mtu = mtu,
                LinkAttribute::Address(mac) => link.mac = mac,
                LinkAttribute::Controller(index) => link.controller = Some(index),
                LinkAttribute::LinkInfo(info) => link.info = info,
                _ => {}
            }
        }
        Some(link)
    }

    fn message(&self) -> LinkMessage {
        let mut message = LinkMessage::default();
        message.header.index = self.index;
        message
    }

    /// Sets an attribute, and brings the link up.
    pub(super) fn set(&self, attribute: LinkAttribute) -> io::Result<()> {
        let mut message = self.message();
        (message.header.flags, message.header.change_mask) = (LinkFlags::Up, LinkFlags::Up);
        message.attributes.push(attribute);
        change(RouteNetlinkMessage::NewLink(message), 0)
            .map_err(failed(format!("configure the interface {}", self.name)))
    }

    /// Brings the link up with this MTU, unless it is.
    pub(super) fn keep_up(&self, mtu: u32) -> io::Result<()> {
        if self.is_up && self.mtu == mtu { Ok(()) } else { self.set(LinkAttribute::Mtu(mtu)) }
    }

    pub(super) fn delete(&self) -> io::Result<()> {
        change(RouteNetlinkMessage::DelLink(self.message()), 0)
            .map_err(failed(format!("delete the interface {}", self.name)))
    }

    /// Adds the `wanted` addresses. Deletes any other for which `is_own` holds; the kernel deletes its routes.
    pub(super) fn set_addresses(
        &self,
        wanted: &[LinkAddress],
        is_own: impl Fn(IpAddr) -> bool,
    ) -> io::Result<()> {
        let all = dump(RouteNetlinkMessage::GetAddress(AddressMessage::default()));
        let mut missing = wanted.to_vec();
        for message in all.map_err(failed("list the addresses"))? {
            let RouteNetlinkMessage::NewAddress(found) = message else { continue };
            let address = found.attributes.iter().find_map(|attribute| match attribute {
                AddressAttribute::Address(address) => Some((*address, found.header.prefix_len)),
                _ => None,
            });
            let Some(address) = address.filter(|_| found.header.index == self.index) else {
                continue;
            };
            missing.retain(|other| *other != address);
            if is_own(address.0) && !wanted.contains(&address) {
                change(RouteNetlinkMessage::DelAddress(self.address_message(address)), 0)
                    .map_err(failed(format!("delete an address of {}", self.name)))?;
            }
        }
        for address in missing {
            let message = RouteNetlinkMessage::NewAddress(self.address_message(address));
            match change(message, NLM_F_CREATE) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(failed(format!("add {} to {}", address.0, self.name))(error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn address_message(&self, (address, bits): LinkAddress) -> AddressMessage {
        let mut message = AddressMessage::default();
        message.header.family = family_of(address);
        (message.header.prefix_len, message.header.index) = (bits, self.index);
        message.attributes = vec![AddressAttribute::Local(address)];
        if address.is_ipv6() {
            message.header.flags = AddressHeaderFlags::NoDad;
        }
        message
    }
}
