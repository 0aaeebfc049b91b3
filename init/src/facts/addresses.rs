//! The machine's addresses, with what their kind says about their use by other machines.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use if_addrs::IfAddr;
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
    /// Loopback or link-local.
    Local,
    /// One other than the primary address of its subnet or interface. Floating addresses (VRRP) are such ones, but
    /// also those of `DHCPv6`.
    Secondary,
    /// A temporary or deprecated IPv6 address.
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

/// All assigned addresses, sorted and without duplicates.
pub fn addresses() -> Result<Vec<InterfaceAddress>, AddressesError> {
    let listed = if_addrs::get_if_addrs().map_err(AddressesError)?;
    // The kernel has no such file without IPv6.
    let flags = fs::read_to_string("/proc/self/net/if_inet6").unwrap_or_default();
    let (up, down): (Vec<_>, Vec<_>) =
        listed.into_iter().partition(if_addrs::Interface::is_oper_up);
    let named = |interface: if_addrs::Interface| {
        // An IPv4 address may have a label: `eth0:1`.
        let name = interface.name.split(':').next().unwrap_or_default().to_owned();
        (name, AssignedAddress::of(&interface.addr))
    };
    let flags = Ipv6Flags::parse(&flags);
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

/// Flags of the machine's IPv6 addresses, from `/proc/net/if_inet6`: address, interface, prefix, scope,
/// flags (`IFA_F_…` in `linux/if_addr.h`) in hexadecimal, and the interface's name.
#[derive(Debug, Default)]
struct Ipv6Flags(BTreeMap<Ipv6Addr, u8>);

impl Ipv6Flags {
    const TEMPORARY: u8 = 0x01;
    const DUPLICATE: u8 = 0x08;
    const DEPRECATED: u8 = 0x20;
    const TENTATIVE: u8 = 0x40;

    fn parse(listed: &str) -> Self {
        let line = |line: &str| {
            let mut fields = line.split_ascii_whitespace();
            let address = u128::from_str_radix(fields.next()?, 16).ok()?;
            let flags = u8::from_str_radix(fields.nth(3)?, 16).ok()?;
            Some((Ipv6Addr::from_bits(address), flags))
        };
        Self(listed.lines().filter_map(line).collect())
    }

    fn any(&self, address: IpAddr, flags: u8) -> bool {
        let IpAddr::V6(address) = address else { return false };
        self.0.get(&address).is_some_and(|known| known & flags != 0)
    }
}

/// Determines the kind of each address. Omits those that cannot be used yet, or never. The kernel lists
/// the primary address of a subnet before the others.
fn classify(
    listed: impl Iterator<Item = (String, AssignedAddress)>,
    flags: &Ipv6Flags,
) -> Vec<InterfaceAddress> {
    let listed: Vec<_> = listed
        .filter(|(_, own)| !flags.any(own.address, Ipv6Flags::TENTATIVE | Ipv6Flags::DUPLICATE))
        .collect();
    let kind = |at: usize| {
        let (interface, own) = &listed[at];
        let is_neighbour = |(name, other): &&(String, AssignedAddress)| {
            name == interface && other.address.is_ipv4() == own.address.is_ipv4()
        };
        let mut before = listed[..at].iter().filter(is_neighbour);
        let mut all = listed.iter().filter(is_neighbour);
        // Addresses of one IPv6 subnet are equal, except for their flags.
        let is_beside_primary =
            own.address.is_ipv4() && before.any(|(_, other)| other.network() == own.network());
        let is_floating =
            own.is_host() && all.any(|(_, other)| !other.is_host() && !is_local(other.address));
        // IPv6 has no scope "host". Such an address is deprecated instead, as that of DNS for pods is.
        let is_for_this_machine =
            interface == "lo" && flags.any(own.address, Ipv6Flags::DEPRECATED);
        if is_local(own.address) || is_for_this_machine {
            AddressKind::Local
        } else if is_container_interface(interface) {
            AddressKind::Container
        } else if flags.any(own.address, Ipv6Flags::TEMPORARY | Ipv6Flags::DEPRECATED) {
            AddressKind::Expiring
        } else if is_beside_primary || is_floating {
            AddressKind::Secondary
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

fn is_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(a) => a.is_loopback() || a.is_link_local(),
        IpAddr::V6(a) => a.is_loopback() || a.is_unicast_link_local(),
    }
}

/// Returns true for the interfaces that Docker, Podman, CNI plugins, kube-proxy, libvirt, LXC and Incus
/// make, by their default names.
pub fn is_container_interface(name: &str) -> bool {
    const PREFIXES: [&str; 16] = [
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

    fn kinds(listed: &[(&str, &str)], flags: &str) -> Vec<(String, AddressKind)> {
        let parse = |(name, subnet): &(&str, &str)| {
            let (address, prefix) = subnet.split_once('/').unwrap();
            let subnet = AssignedAddress {
                address: address.parse().unwrap(),
                prefix: prefix.parse().unwrap(),
            };
            ((*name).to_owned(), subnet)
        };
        let found = classify(listed.iter().map(parse), &Ipv6Flags::parse(flags));
        found.into_iter().map(|own| (own.address.to_string(), own.kind)).collect()
    }

    #[test]
    fn floating_addresses_and_those_of_containers_are_told_apart() {
        use AddressKind::{Container, Local, Primary, Secondary};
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
        let found = kinds(&listed, "");
        assert_eq!(found.iter().map(|(_, kind)| *kind).collect::<Vec<_>>(), expected, "{found:?}");
    }

    #[test]
    fn ipv6_addresses_are_told_apart_by_their_flags() {
        let flags = "\
            fd000000000000000000000000000001 02 40 00 80     eth0\n\
            fd000000000000000000000000000002 02 40 00 01     eth0\n\
            fd000000000000000000000000000003 02 40 00 a0     eth0\n\
            fd000000000000000000000000000004 02 40 00 c0     eth0\n\
            fd000000000000000000000000000005 02 40 00 88     eth0\n";
        let listed = (1..=5).map(|n| ("eth0", format!("fd00::{n}/64"))).collect::<Vec<_>>();
        let listed: Vec<_> = listed.iter().map(|(name, own)| (*name, own.as_str())).collect();
        let found = kinds(&listed, flags);
        let expected = [
            ("fd00::1".to_owned(), AddressKind::Primary),
            ("fd00::2".to_owned(), AddressKind::Expiring),
            ("fd00::3".to_owned(), AddressKind::Expiring),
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
