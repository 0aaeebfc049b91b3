//! Choice of the address at which other machines reach this one.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use super::addresses::{AddressKind, InterfaceAddress};

/// Addresses outside of every network (RFC 5737, RFC 3849): packets to them take the default route.
const ELSEWHERE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Any port: no packet is sent to it.
const ANY_PORT: u16 = 9;

/// Kinds of addresses that may be chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressScope {
    /// Primary addresses only.
    Routable,
    /// All that do not expire: the configuration names their subnet.
    Any,
}

/// Source addresses that the kernel uses on the way to other machines.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RouteSourceAddresses {
    /// One for each known peer that has a route.
    to_peers: Vec<IpAddr>,
    /// Those of the default routes.
    default: Vec<IpAddr>,
}

impl RouteSourceAddresses {
    /// Returns true if the route to a peer begins at this address.
    pub fn leads_to_peer(&self, source: IpAddr) -> bool {
        self.to_peers.contains(&source)
    }

    /// Asks the kernel. Sends nothing.
    pub fn toward(peers: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self {
            to_peers: peers.into_iter().filter_map(source_toward).collect(),
            default: ELSEWHERE
                .into_iter()
                .filter_map(|ip| source_toward(SocketAddr::new(ip, ANY_PORT)))
                .collect(),
        }
    }
}

fn source_toward(peer: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the address at which other machines reach this one. A `kept` address remains the best one
/// for as long as the machine has it, unless it turns out to be floating. Otherwise the source address of the routes to most peers comes
/// first, then that of the default route, then the lowest one, IPv4 before IPv6.
pub fn best_address(
    found: &[InterfaceAddress],
    kept: Option<IpAddr>,
    routes: &RouteSourceAddresses,
    scope: AddressScope,
) -> Option<IpAddr> {
    let kept = found.iter().find(|own| Some(own.address) == kept);
    if let Some(kept) = kept.filter(|kept| kept.kind != AddressKind::Floating) {
        return Some(kept.address);
    }
    let is_in_scope = |own: &InterfaceAddress| match scope {
        AddressScope::Routable => own.kind == AddressKind::Primary,
        AddressScope::Any => !matches!(own.kind, AddressKind::Expiring | AddressKind::NoCarrier),
    };
    let is_source = |ip: &IpAddr| routes.to_peers.contains(ip) || routes.default.contains(ip);
    // Servers behind a load balancer have its address on `lo`. A routed machine has its own there.
    let is_shared = |own: &InterfaceAddress| {
        scope == AddressScope::Routable && own.interface == "lo" && !is_source(&own.address)
    };
    let allowed = |own: &&InterfaceAddress| is_in_scope(own) && !is_shared(own);
    let interface = |source: &IpAddr| found.iter().find(|own| own.address == *source);
    // The kernel may prefer a temporary address on the same interface as a source.
    let weight = |own: &InterfaceAddress, source: &IpAddr| {
        let is_on_same = interface(source).is_some_and(|of| of.interface == own.interface);
        let is_same_family = source.is_ipv4() == own.address.is_ipv4();
        usize::from(is_on_same && is_same_family) + usize::from(own.address == *source)
    };
    let weights = |own: &InterfaceAddress, sources: &[IpAddr]| {
        sources.iter().map(|source| weight(own, source)).sum::<usize>()
    };
    let best = found.iter().filter(allowed).min_by_key(|own| {
        let (peers, default) = (weights(own, &routes.to_peers), weights(own, &routes.default));
        (own.kind, Reverse(peers), Reverse(default), own.address.is_ipv6(), own.address)
    });
    best.or(kept).map(|own| own.address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn found(listed: &[(&str, &str, AddressKind)]) -> Vec<InterfaceAddress> {
        let own = |(interface, address, kind): &(&str, &str, AddressKind)| InterfaceAddress {
            interface: (*interface).to_owned(),
            address: ip(address),
            kind: *kind,
        };
        listed.iter().map(own).collect()
    }

    /// The lowest address was announced: docker0's on every machine.
    #[test]
    fn the_address_toward_the_peers_is_chosen_and_kept() {
        use AddressKind::{Container, Expiring, Local, Primary, Secondary};
        let machine = found(&[
            ("lo", "127.0.0.1", Local),
            ("docker0", "172.17.0.1", Container),
            ("eth0", "10.9.0.7", Primary),
            ("eth1", "192.168.1.11", Primary),
            ("eth1", "192.168.1.5", Secondary),
            ("eth1", "fd00::1", Primary),
            ("eth1", "fd00::77", Expiring),
        ]);
        let best = |kept: Option<&str>, to_peers: &[&str], default: &[&str]| {
            let sources = |of: &[&str]| of.iter().map(|source| ip(source)).collect();
            let routes =
                RouteSourceAddresses { to_peers: sources(to_peers), default: sources(default) };
            best_address(&machine, kept.map(ip), &routes, AddressScope::Routable)
        };
        assert_eq!(best(None, &[], &[]), Some(ip("10.9.0.7")));
        assert_eq!(best(None, &[], &["192.168.1.11"]), Some(ip("192.168.1.11")));
        let (toward, default) = (["192.168.1.11", "192.168.1.11", "10.9.0.7"], ["10.9.0.7"]);
        assert_eq!(best(None, &toward, &default), Some(ip("192.168.1.11")));
        // A temporary source address stands for the stable one.
        assert_eq!(best(None, &["fd00::77"], &default), Some(ip("fd00::1")));
        assert_eq!(best(None, &["192.168.1.5"], &default), Some(ip("192.168.1.11")));
        // Also a peer that announces a container's address does not change it.
        assert_eq!(best(None, &["172.17.0.1"], &default), Some(ip("10.9.0.7")));
        assert_eq!(best(Some("10.9.0.7"), &toward, &[]), Some(ip("10.9.0.7")));
        assert_eq!(best(Some("10.9.0.8"), &toward, &[]), Some(ip("192.168.1.11")));
    }

    #[test]
    fn loopback_and_containers_are_chosen_only_if_the_configuration_names_them() {
        use AddressKind::{Container, Local};
        let machine = found(&[("lo", "127.0.0.1", Local), ("docker0", "172.17.0.1", Container)]);
        let best = |scope| best_address(&machine, None, &RouteSourceAddresses::default(), scope);
        assert_eq!(best(AddressScope::Routable), None);
        assert_eq!(best(AddressScope::Any), Some(ip("127.0.0.1")));
    }

    #[test]
    fn the_kernel_names_the_source_address_of_a_route() {
        let loopback: SocketAddr = "127.0.0.1:1".parse().unwrap();
        assert_eq!(RouteSourceAddresses::toward([loopback]).to_peers, [ip("127.0.0.1")]);
    }

    #[test]
    fn a_configured_subnet_does_not_allow_an_address_that_may_go() {
        let machine = found(&[("eth0", "fd00::77", AddressKind::Expiring)]);
        let routes = RouteSourceAddresses::default();
        assert_eq!(best_address(&machine, None, &routes, AddressScope::Any), None);
        let leased = found(&[("eth0", "fd00::5", AddressKind::Secondary)]);
        assert_eq!(best_address(&leased, None, &routes, AddressScope::Any), Some(ip("fd00::5")));
    }

    #[test]
    fn an_address_on_the_loopback_interface_needs_a_route_or_a_configured_subnet() {
        let own = ip("10.0.0.5");
        let machine = found(&[("lo", "10.0.0.5", AddressKind::Primary)]);
        let mut routes = RouteSourceAddresses::default();
        assert_eq!(best_address(&machine, None, &routes, AddressScope::Routable), None);
        assert_eq!(best_address(&machine, None, &routes, AddressScope::Any), Some(own));
        routes.default.push(own);
        assert_eq!(best_address(&machine, None, &routes, AddressScope::Routable), Some(own));
    }
}
