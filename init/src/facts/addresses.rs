//! The machine's addresses, with what their kind says about their use by other machines.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use if_addrs::IfAddr;
use muster_machine::AddressDetails;
use muster_types::Subnet;
use muster_types::error::chain;
use tokio::sync::watch as channel;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// Polling interval of a watch. Addresses change rarely, and the kernel answers in microseconds.
const POLL: Duration = Duration::from_secs(5);

/// An address of an interface.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct InterfaceAddress {
    /// Name of the interface, such as `eth0`.
    pub interface: String,
    pub address: IpAddr,
    pub kind: AddressKind,
}

/// Kind of an address, the most useful one for other machines first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressKind {
    Primary,
    /// An IPv6 address that comes after another of its subnet: a floating one, or the machine's own that was
    /// assigned again. The kernel may prefer it as a source.
    Additional,
    /// Loopback or link-local.
    Local,
    /// One other than the primary address of its subnet or interface. Floating addresses (VRRP) are such ones, but
    /// also those of `DHCPv6`.
    Secondary,
    /// Another program's floating address, in a subnet in which the machine has an address of its own.
    Floating,
    /// A temporary or deprecated address.
    Expiring,
    /// Address of a network of containers or virtual machines, which is often equal on all machines.
    Container,
    /// Address of an interface without a carrier. A member keeps it, but no node chooses it.
    NoCarrier,
}

/// The kernel did not list the addresses.
#[derive(Debug, thiserror::Error)]
#[error("cannot list the addresses of this machine")]
pub struct AddressesError(#[source] io::Error);

/// All assigned addresses, sorted and without duplicates. The floating ones of Muster are not the machine's.
pub fn addresses() -> Result<Vec<InterfaceAddress>, AddressesError> {
    let mut listed = if_addrs::get_if_addrs().map_err(AddressesError)?;
    // A member keeps its address without them.
    let details = muster_machine::address_details().unwrap_or_else(|error| {
        warn!(error = chain(&error), "flags of this machine's addresses cannot be read");
        HashMap::new()
    });
    // One that has gone between the two lists may have been a floating one.
    listed.retain(|own| details.is_empty() || details.contains_key(&own.ip()));
    let (up, down): (Vec<_>, Vec<_>) =
        listed.into_iter().partition(if_addrs::Interface::is_oper_up);
    let named = |interface: if_addrs::Interface| {
        // An IPv4 address may have a label: `eth0:1`.
        let name = interface.name.split(':').next().unwrap_or_default().to_owned();
        (name, AssignedAddress::of(&interface.addr))
    };
    let flags = AddressFlags(details);
    let mut found = classify(up.into_iter().map(named), &flags);
    let down = classify(down.into_iter().map(named), &flags);
    found.extend(
        down.into_iter().map(|own| InterfaceAddress { kind: AddressKind::NoCarrier, ..own }),
    );
    found.sort();
    found.dedup();
    Ok(found)
}

/// An address with the prefix length of its subnet.
#[derive(Debug, Clone, Copy)]
struct AssignedAddress {
    address: IpAddr,
    prefix: u8,
}

impl AssignedAddress {
    fn of(address: &IfAddr) -> Self {
        match address {
            IfAddr::V4(v4) => Self { address: v4.ip.into(), prefix: v4.prefixlen },
            IfAddr::V6(v6) => Self { address: v6.ip.into(), prefix: v6.prefixlen },
        }
    }

    fn network(&self) -> Option<Subnet> {
        Subnet::containing(self.address, self.prefix)
    }

    fn is_host(&self) -> bool {
        u32::from(self.prefix)
            == if self.address.is_ipv4() { Ipv4Addr::BITS } else { Ipv6Addr::BITS }
    }
}

/// Flags (`IFA_F_…` in `linux/if_addr.h`) and ages of the machine's addresses.
#[derive(Debug)]
struct AddressFlags(HashMap<IpAddr, AddressDetails>);

impl AddressFlags {
    /// For IPv4 this bit means "secondary".
    const TEMPORARY: u8 = 0x01;
    const NO_DUPLICATE_CHECK: u8 = 0x02;
    const DUPLICATE: u8 = 0x08;
    const DEPRECATED: u8 = 0x20;
    const TENTATIVE: u8 = 0x40;
    const PERMANENT: u8 = 0x80;

    fn any(&self, address: IpAddr, flags: u8) -> bool {
        self.0.get(&address).is_some_and(|known| known.flags & flags != 0)
    }

    fn is_expiring(&self, address: IpAddr) -> bool {
        self.any(address, Self::DEPRECATED)
            || address.is_ipv6() && self.any(address, Self::TEMPORARY)
    }

    fn is_of_vrrp(&self, address: IpAddr) -> bool {
        self.0.get(&address).is_some_and(|known| known.is_of_vrrp)
    }

    /// Returns true if the first of two IPv6 addresses is more likely the machine's own. A floating address must work
    /// at once, so its program skips the check for duplicates. Otherwise the older one is.
    fn comes_before(&self, address: IpAddr, than: IpAddr) -> bool {
        let rank = |of: &AddressDetails| (of.flags & Self::NO_DUPLICATE_CHECK, of.created);
        let both = self.0.get(&address).zip(self.0.get(&than));
        both.is_some_and(|(one, other)| rank(one) < rank(other))
    }
}

/// Determines the kind of each address. Omits those that cannot be used yet, or never. The kernel lists
/// the primary address of an IPv4 subnet before the others.
fn classify(
    listed: impl Iterator<Item = (String, AssignedAddress)>,
    flags: &AddressFlags,
) -> Vec<InterfaceAddress> {
    let listed: Vec<_> = listed
        .filter(|(_, own)| {
            !flags.any(own.address, AddressFlags::TENTATIVE | AddressFlags::DUPLICATE)
                && flags.0.get(&own.address).is_none_or(|known| !known.is_floating)
        })
        .collect();
    let kind = |at: usize| {
        let (interface, own) = &listed[at];
        let is_neighbour = |(name, other): &&(String, AssignedAddress)| {
            name == interface
                && other.address.is_ipv4() == own.address.is_ipv4()
                && !flags.is_of_vrrp(other.address)
        };
        let mut before = listed[..at].iter().filter(is_neighbour);
        let mut all = listed.iter().filter(is_neighbour);
        let is_beside_primary =
            own.address.is_ipv4() && before.any(|(_, other)| other.network() == own.network());
        let is_additional = own.address.is_ipv6()
            && all.clone().any(|(_, other)| {
                other.network() == own.network()
                    && !flags.is_expiring(other.address)
                    && flags.comes_before(other.address, own.address)
            });
        let is_single =
            own.is_host() && all.any(|(_, other)| !other.is_host() && !is_local(other.address));
        // IPv6 has no scope "host". Such an address is deprecated instead, as that of DNS for pods is.
        let is_for_this_machine =
            interface == "lo" && flags.any(own.address, AddressFlags::DEPRECATED);
        if is_local(own.address) || is_for_this_machine {
            AddressKind::Local
        } else if is_container_interface(interface) {
            AddressKind::Container
        } else if flags.is_expiring(own.address) {
            AddressKind::Expiring
        } else if floats_in_own_subnet(&listed[at], &listed, flags) {
            AddressKind::Floating
        } else if is_beside_primary || is_single || flags.is_of_vrrp(own.address) {
            AddressKind::Secondary
        } else if is_additional {
            AddressKind::Additional
        } else {
            AddressKind::Primary
        }
    };
    let address = |(at, (interface, own)): (usize, &(String, AssignedAddress))| InterfaceAddress {
        interface: interface.clone(),
        address: own.address,
        kind: kind(at),
    };
    listed.iter().enumerate().map(address).collect()
}

/// Returns true for a floating address in a subnet in which the machine has its own. Unless it is marked, it must be a
/// static /32 beside a lease: a cloud's own /32 beside a floating address has the same form otherwise.
fn floats_in_own_subnet(
    (interface, address): &(String, AssignedAddress),
    listed: &[(String, AssignedAddress)],
    flags: &AddressFlags,
) -> bool {
    let is_static = |address| flags.any(address, AddressFlags::PERMANENT);
    let is_single = address.is_host() && address.address.is_ipv4() && is_static(address.address);
    listed.iter().any(|(name, own)| {
        let is_beside_lease = is_single && name == interface && !is_static(own.address);
        (flags.is_of_vrrp(address.address) || is_beside_lease)
            && !own.is_host()
            && !flags.is_of_vrrp(own.address)
            && own.network().is_some_and(|subnet| subnet.contains(address.address))
    })
}

fn is_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(a) => a.is_loopback() || a.is_link_local(),
        IpAddr::V6(a) => a.is_loopback() || a.is_unicast_link_local(),
    }
}

/// Returns true for the interfaces that Docker, Podman, CNI plugins, kube-proxy, libvirt, LXC and Incus
/// make, by their default names.
pub fn is_container_interface(name: &str) -> bool {
    const PREFIXES: [&str; 17] = [
        "muster-vxlan",
        "docker",
        "podman",
        "cni",
        "veth",
        "virbr",
        "vnet",
        "lxc",
        "lxdbr",
        "incusbr",
        "flannel",
        "cali",
        "vxlan.calico",
        "cilium",
        "weave",
        "kube-",
        "nodelocaldns",
    ];
    // Docker's own networks: `br-` and twelve hexadecimal digits.
    let is_docker_bridge = |id: &str| id.len() == 12 && id.bytes().all(|b| b.is_ascii_hexdigit());
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || name.strip_prefix("br-").is_some_and(is_docker_bridge)
}

/// Watches the addresses. The caller spawns the future, which ends with `stop`; the receiver holds the
/// addresses found by the last poll.
pub fn watch(
    stop: CancellationToken,
) -> (channel::Receiver<Vec<InterfaceAddress>>, impl Future<Output = ()> + Send) {
    let (publish, addresses_now) = channel::channel(addresses().unwrap_or_default());
    let follow = async move {
        let mut polls = tokio::time::interval(POLL);
        while stop.run_until_cancelled(polls.tick()).await.is_some() {
            match addresses() {
                Ok(found) => {
                    publish.send_if_modified(|known| std::mem::replace(known, found) != *known);
                }
                Err(error) => {
                    warn!(error = chain(&error.0), "addresses of this machine cannot be listed");
                }
            }
        }
    };
    (addresses_now, follow)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `flags` has the oldest address first.
    fn kinds(listed: &[(&str, &str)], flags: &[(&str, u8)]) -> Vec<(String, AddressKind)> {
        let parse = |(name, subnet): &(&str, &str)| {
            let (address, prefix) = subnet.split_once('/').unwrap();
            let subnet = AssignedAddress {
                address: address.parse().unwrap(),
                prefix: prefix.parse().unwrap(),
            };
            ((*name).to_owned(), subnet)
        };
        let details = flags.iter().zip(0..).map(|(&(address, flags), created)| {
            (
                address.parse().unwrap(),
                AddressDetails { flags, created, is_floating: false, is_of_vrrp: false },
            )
        });
        let found = classify(listed.iter().map(parse), &AddressFlags(details.collect()));
        found.into_iter().map(|own| (own.address.to_string(), own.kind)).collect()
    }

    #[test]
    fn floating_addresses_and_those_of_containers_are_told_apart() {
        use AddressKind::{Container, Floating, Local, Primary, Secondary};
        let listed = [
            ("lo", "127.0.0.1/8"),
            ("eth0", "192.0.2.20/24"),
            ("eth0", "192.0.2.5/24"), // keepalived, with the subnet's prefix
            ("eth0", "192.0.2.6/32"), // keepalived and kube-vip
            ("eth0", "198.51.100.1/24"), // another subnet on the same link
            ("eth0", "169.254.7.7/16"),
            ("eth1", "203.0.113.9/32"), // the only address, as some clouds assign it
            ("docker0", "172.17.0.1/16"),
            ("br-0123456789ab", "172.18.0.1/16"),
            ("br0", "10.0.0.1/24"),
        ];
        let expected = [
            Local, Primary, Secondary, Secondary, Primary, Local, Primary, Container, Container,
            Primary,
        ];
        let found = kinds(&listed, &[("192.0.2.5", 0x81)]);
        assert_eq!(found.iter().map(|(_, kind)| *kind).collect::<Vec<_>>(), expected, "{found:?}");
        let found = kinds(&listed[1..3], &[("192.0.2.20", 0xa0)]);
        assert_eq!([found[0].1, found[1].1], [AddressKind::Expiring, Secondary]);
        // A member leaves a /32 only for a lease.
        for (own, expected) in [(0x00, Floating), (0x80, Secondary)] {
            let flags = [("192.0.2.6", 0x80), ("192.0.2.20", own)];
            assert_eq!(kinds(&[listed[3], listed[1]], &flags)[0].1, expected);
        }
    }

    #[test]
    fn a_floating_address_of_muster_is_none_of_the_machine_even_if_it_is_alone() {
        let address: IpAddr = [192, 0, 2, 5].into();
        let details = AddressDetails {
            flags: AddressFlags::DEPRECATED,
            created: 0,
            is_floating: true,
            is_of_vrrp: false,
        };
        let listed = [("eth0".to_owned(), AssignedAddress { address, prefix: 32 })];
        assert_eq!(classify(listed.into_iter(), &AddressFlags([(address, details)].into())), []);
    }

    #[test]
    fn an_address_of_keepalived_is_not_the_machines_own_even_if_it_came_first() {
        let [floating, own] = [[192, 0, 2, 5], [192, 0, 2, 20]].map(IpAddr::from);
        let marked = AddressDetails { flags: 0, created: 0, is_floating: false, is_of_vrrp: true };
        let flags = AddressFlags([(floating, marked)].into());
        let kinds = |addresses: &[IpAddr]| {
            let listed = addresses
                .iter()
                .map(|&address| ("eth0".to_owned(), AssignedAddress { address, prefix: 24 }));
            classify(listed, &flags).into_iter().map(|found| found.kind).collect::<Vec<_>>()
        };
        assert_eq!(kinds(&[floating]), [AddressKind::Secondary]);
        assert_eq!(kinds(&[floating, own]), [AddressKind::Floating, AddressKind::Primary]);
    }

    #[test]
    fn ipv6_addresses_are_told_apart_by_their_flags() {
        // The oldest ones cannot replace the first.
        let flags = [
            ("fd00::2", 0x01),
            ("fd00::3", 0xa0),
            ("fd00::4", 0xc0),
            ("fd00::5", 0x88),
            ("fd00::1", 0x80),
            ("fd00::6", 0x82),
        ];
        let listed = (1..=6).map(|n| ("eth0", format!("fd00::{n}/64"))).collect::<Vec<_>>();
        let listed: Vec<_> = listed.iter().map(|(name, own)| (*name, own.as_str())).collect();
        let found = kinds(&listed, &flags);
        let expected = [
            ("fd00::1".to_owned(), AddressKind::Primary),
            ("fd00::2".to_owned(), AddressKind::Expiring),
            ("fd00::3".to_owned(), AddressKind::Expiring),
            ("fd00::6".to_owned(), AddressKind::Additional),
        ];
        assert_eq!(found, expected);
    }

    #[tokio::test]
    async fn a_watch_knows_the_addresses_from_the_start() {
        let stop = CancellationToken::new();
        let (known, follow) = watch(stop.clone());
        assert!(known.borrow().iter().any(|found| found.address.is_loopback()));
        stop.cancel();
        follow.await;
    }
}
