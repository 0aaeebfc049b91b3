//! A floating address on this machine: its link, its assignment and its announcement. The caller decides when
//! this node may have it.

mod drain;
mod link;
mod neighbours;

use std::io;
use std::net::IpAddr;

use muster_machine::{FLOATING_LIFETIME, FLOATING_RESTART_LIFETIME, netlink};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressFlags, AddressMessage,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rustix::io::Errno;

pub use self::drain::ConnectionDrain;
pub use self::link::FloatingAddressError;
use self::link::Link;

/// An address with the link on which it may float. All methods block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FloatingAddress {
    address: IpAddr,
    link: Link,
}

impl FloatingAddress {
    /// Finds the link whose subnet has the address. `interface` restricts the search.
    pub fn locate(address: IpAddr, interface: Option<&str>) -> Result<Self, FloatingAddressError> {
        Ok(Self { address, link: link::choose(address, interface, &link::subnets()?)? })
    }

    /// Fails if another machine on the link answers for the address. Takes most of a second.
    pub fn check_unused(&self) -> Result<(), FloatingAddressError> {
        match neighbours::find_owner(self.link, self.address)? {
            Some(owner) => Err(FloatingAddressError::InUse { address: self.address, owner }),
            None => Ok(()),
        }
    }

    /// The same for the holder. Its other cards on the link answer for the address too.
    pub fn check_uncontested(&self) -> Result<(), FloatingAddressError> {
        let own = muster_machine::interfaces()?;
        match self.check_unused() {
            Err(FloatingAddressError::InUse { owner, .. })
                if own.iter().any(|card| card.hardware_address == owner) =>
            {
                Ok(())
            }
            checked => checked,
        }
    }

    /// Assigns the address for [`FLOATING_LIFETIME`] from now. The kernel then removes it, whatever this process does.
    pub fn assign(&self) -> io::Result<()> {
        self.assign_for(FLOATING_LIFETIME)
    }

    /// Assigns the address until the next `musterd` renews it. That outlasts the lease, so no other node may want it.
    pub fn leave_assigned(&self) -> io::Result<()> {
        self.assign_for(FLOATING_RESTART_LIFETIME)
    }

    fn assign_for(&self, seconds: u32) -> io::Result<()> {
        // Alone in its subnet and deprecated, it is the source of no connection.
        let mut times = AddressCacheInfo::default();
        times.ifa_valid = seconds;
        let flags =
            if self.address.is_ipv6() { AddressFlags::NoDad } else { AddressFlags::empty() };
        let mut message = self.message();
        message.attributes.extend([
            AddressAttribute::CacheInfo(times),
            AddressAttribute::Flags(flags | AddressFlags::NoPrefixRoute),
        ]);
        netlink::change(RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// Tells the machines on the link that the address is here.
    pub fn announce(&self) -> io::Result<()> {
        neighbours::announce(self.link, self.address)
    }

    /// Removes the address, unless it or its link is gone.
    pub fn remove(&self) -> io::Result<()> {
        match netlink::change(RouteNetlinkMessage::DelAddress(self.message()), 0) {
            Err(error)
                if matches!(
                    Errno::from_io_error(&error),
                    Some(Errno::ADDRNOTAVAIL | Errno::NODEV)
                ) =>
            {
                Ok(())
            }
            other => other,
        }
    }

    fn message(&self) -> AddressMessage {
        let mut message = AddressMessage::default();
        (message.header.family, message.header.prefix_len) = match self.address {
            IpAddr::V4(_) => (AddressFamily::Inet, 32),
            IpAddr::V6(_) => (AddressFamily::Inet6, 128),
        };
        message.header.index = self.link.index;
        message.attributes =
            vec![AddressAttribute::Local(self.address), AddressAttribute::Address(self.address)];
        message
    }
}
