//! The addresses of this node: which one to bind, and which ones other nodes use. Does not watch for
//! changes: [`crate::membership::own_addresses`] does.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use muster_config::NodeConfig;
use muster_types::NodeId;
use muster_types::Subnet;
use muster_types::limits::MAX_ADDRESSES;
use muster_units::facts::{
    self, AddressKind, AddressScope, InterfaceAddress, RouteSourceAddresses,
};

use crate::machine::membership_file::NodeMembership;
use crate::status::OwnAddresses;

/// Maximum number of members' addresses whose routes are looked up at the start.
const MAX_PEERS: usize = 64;

/// Maximum number of former addresses that a member remembers.
const MAX_LOST: usize = 64;

/// Address to bind, and the rule for the addresses that other nodes use.
#[derive(Debug, Clone)]
pub struct AddressSelection {
    /// Address to bind, for UDP and TCP.
    pub bind: SocketAddr,
    /// The addresses at the start.
    pub first: OwnAddresses,
    /// The addresses that this member has moved from, the oldest first.
    lost: Vec<IpAddr>,
    rule: Rule,
}

/// Reason why this node has no address.
#[derive(Debug)]
pub(crate) enum AddressError {
    /// The machine's addresses cannot be listed.
    Unreadable(String),
    /// None of them fits yet. Reads well after "waiting for".
    Awaited(String),
}

#[derive(Debug, Clone)]
struct Rule {
    /// `--address`, or `machine.network.addresses`. Empty: this node finds its address.
    configured: Vec<IpAddr>,
    /// Subnets of the machine's addresses to use. Empty: all.
    subnets: Vec<Subnet>,
    port: u16,
}

impl Rule {
    /// Returns this machine's address for other nodes: a configured one if the machine has it.
    fn local(
        &self,
        found: &[InterfaceAddress],
        kept: Option<IpAddr>,
        routes: &RouteSourceAddresses,
    ) -> Option<IpAddr> {
        let here =
            self.configured.iter().filter_map(|ip| found.iter().find(|own| own.address == *ip));
        if let Some(configured) = here.min_by_key(|own| own.kind == AddressKind::NoCarrier) {
            return Some(configured.address);
        }
        let is_chosen = |own: &&InterfaceAddress| {
            self.subnets.is_empty()
                || self.subnets.iter().any(|subnet| subnet.contains(own.address))
        };
        let found: Vec<_> = found.iter().filter(is_chosen).cloned().collect();
        let scope =
            if self.subnets.is_empty() { AddressScope::Routable } else { AddressScope::Any };
        facts::best_address(&found, kept, routes, scope)
    }

    /// Returns an address of the family that this node must use, if that is known. The socket keeps its family, and
    /// the machine may get an address of the other one first.
    fn family(&self, kept: Option<IpAddr>, static_peers: &[IpAddr]) -> Option<IpAddr> {
        let is_allowed = |ip: &IpAddr| {
            if self.configured.is_empty() {
                self.subnets.is_empty()
                    || self.subnets.iter().any(|of| of.is_ipv6() == ip.is_ipv6())
            } else {
                self.configured.iter().any(|of| of.is_ipv6() == ip.is_ipv6())
            }
        };
        let of_all = |all: &[IpAddr]| {
            all.first()
                .copied()
                .filter(|first| all.iter().all(|ip| ip.is_ipv6() == first.is_ipv6()))
        };
        [of_all(&self.configured), kept, of_all(static_peers)]
            .into_iter()
            .flatten()
            .find(is_allowed)
    }

    /// Returns the addresses to announce. While this node looks for a cluster, it also announces the
    /// `former` ones that it still has: other nodes may know only those.
    fn announced(
        &self,
        local: IpAddr,
        found: &[InterfaceAddress],
        former: &[SocketAddr],
    ) -> Vec<SocketAddr> {
        if !self.configured.is_empty() {
            let mut all: Vec<_> =
                self.configured.iter().map(|ip| SocketAddr::new(*ip, self.port)).collect();
            // Other nodes reach etcd and Kubernetes at the first one, and those listen on `local`.
            all.sort_by_key(|of| {
                found.iter().any(|own| own.address == of.ip() && own.kind == AddressKind::NoCarrier)
            });
            return all;
        }
        let is_here = |of: &&SocketAddr| found.iter().any(|own| own.address == of.ip());
        let former = former.iter().filter(|of| of.ip() != local).filter(is_here).copied();
        let first = SocketAddr::new(local, self.port);
        std::iter::once(first).chain(former).take(MAX_ADDRESSES).collect()
    }
}

impl AddressSelection {
    /// Returns the addresses after a change of the machine's, or of the routes. `None` if they stay as
    /// they are: `--address` is the only one, or the machine has none now.
    pub fn after_change(
        &self,
        found: &[InterfaceAddress],
        routes: &RouteSourceAddresses,
        before: &OwnAddresses,
        is_member: bool,
    ) -> Option<OwnAddresses> {
        if !self.bind.ip().is_unspecified() {
            return None;
        }
        let is_ipv6 = self.bind.is_ipv6();
        let found: Vec<_> =
            found.iter().filter(|own| own.address.is_ipv6() == is_ipv6).cloned().collect();
        let kept = is_member.then(|| address_to_keep(&found, before.local, &self.lost, routes));
        let local = self.rule.local(&found, kept, routes)?;
        let former = if is_member { &[] } else { before.announced.as_slice() };
        let mut announced = self.rule.announced(local, &found, former);
        announced.retain(|address| address.is_ipv6() == is_ipv6);
        Some(OwnAddresses { local, announced })
    }

    /// Remembers the address that this member has moved from.
    pub fn record_move(&mut self, from: IpAddr) {
        if !self.lost.contains(&from) {
            self.lost.push(from);
        }
        if self.lost.len() > MAX_LOST {
            self.lost.remove(0);
        }
    }

    /// Returns this node's own addresses: all of the machine, or the one that is bound.
    pub fn bound(&self, found: &[InterfaceAddress]) -> impl Iterator<Item = SocketAddr> {
        let all = found.iter().map(|own| own.address).filter(|_| self.bind.ip().is_unspecified());
        let bound = all.chain([self.bind.ip()].into_iter().filter(|ip| !ip.is_unspecified()));
        bound.map(|ip| SocketAddr::new(ip, self.bind.port()))
    }

    /// Returns true if mDNS uses an interface for the sake of this address.
    pub fn is_for_mdns(&self, interface: &str, address: IpAddr) -> bool {
        let Rule { configured, subnets, .. } = &self.rule;
        let is_chosen = |ip| subnets.iter().any(|subnet| subnet.contains(ip));
        // A router translates configured addresses that this machine does not have.
        let is_configured =
            configured.contains(&address) || !configured.contains(&self.first.local);
        !address.is_loopback()
            && (configured.is_empty() || is_configured)
            && (is_chosen(address)
                || subnets.is_empty() && !facts::is_container_interface(interface))
            && !muster_machine::is_floating(address)
    }
}

/// Returns the address that a member keeps. A floating address looks like the machine's own while that one is
/// absent. So a member that has moved to one returns once a `lost` address is back. From another network it returns
/// to an older address that leads to a peer.
fn address_to_keep(
    found: &[InterfaceAddress],
    current: IpAddr,
    lost: &[IpAddr],
    routes: &RouteSourceAddresses,
) -> IpAddr {
    let is_stable = |ip: IpAddr| {
        found.iter().any(|own| {
            own.address == ip
                && matches!(own.kind, AddressKind::Primary | AddressKind::Additional)
                && own.interface != "lo"
        })
    };
    if found.iter().any(|own| own.address == current && own.kind == AddressKind::NoCarrier) {
        return current;
    }
    let mut lost = lost.iter().copied().filter(|lost| is_stable(*lost));
    let back = if is_stable(current) {
        lost.take_while(|lost| *lost != current).find(|lost| routes.leads_to_peer(*lost))
    } else {
        lost.next()
    };
    back.unwrap_or(current)
}

/// Chooses the addresses. `given` is the only one to use, if there is one. A member keeps its own.
pub(crate) fn choose(
    given: Option<IpAddr>,
    config: &NodeConfig,
    member: Option<(NodeId, &NodeMembership)>,
) -> Result<AddressSelection, AddressError> {
    let network = &config.network;
    let configured = given.map_or_else(|| network.addresses.clone(), |address| vec![address]);
    let rule = Rule { configured, subnets: network.subnets.clone(), port: network.port };
    let mut found = facts::addresses()
        .map_err(|error| AddressError::Unreadable(muster_types::error::chain(&error)))?;
    let directory = member.map(|(me, membership)| (me, membership.directory()));
    let own = directory.as_ref().and_then(|(me, directory)| directory.get(me));
    let kept = own.and_then(|own| own.addresses.first()).map(SocketAddr::ip);
    let members = directory.iter().flat_map(|(me, directory)| {
        directory.iter().filter(move |(id, _)| *id != me).flat_map(|(_, peer)| &peer.addresses)
    });
    let configured_peers = config.discovery.static_peers.iter().filter_map(|peer| {
        let ip = || peer.parse().ok().map(|ip| SocketAddr::new(ip, network.port));
        peer.parse().ok().or_else(ip)
    });
    let static_peers: Vec<_> = configured_peers.clone().map(|peer: SocketAddr| peer.ip()).collect();
    let family = rule.family(kept, &static_peers);
    found.retain(|own| family.is_none_or(|family| family.is_ipv6() == own.address.is_ipv6()));
    let peers = members.copied().take(MAX_PEERS).chain(configured_peers);
    // Another machine may announce an address that this one has, too.
    let peers = peers.filter(|peer| !found.iter().any(|own| own.address == peer.ip()));
    let local = match given {
        Some(address) => Some(address),
        None => rule.local(&found, kept, &RouteSourceAddresses::toward(peers)),
    };
    let local = local.ok_or_else(|| {
        let over = match family {
            Some(IpAddr::V4(_)) => " over IPv4 (machine.network can select IPv6 instead)",
            Some(IpAddr::V6(_)) => " over IPv6 (machine.network can select IPv4 instead)",
            None => "",
        };
        AddressError::Awaited(format!(
            "an address that other nodes can reach{over}: this machine has only local, floating and deprecated \
             ones and those of containers, or none in machine.network.subnets; configure one, \
             connect a link that has no carrier, or give --address"
        ))
    })?;
    let bind = match (given, local) {
        (Some(address), _) => address,
        (None, IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
        (None, IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let mut announced = rule.announced(local, &found, &[]);
    announced.retain(|address| address.is_ipv6() == bind.is_ipv6());
    let first = OwnAddresses { local, announced };
    let lost =
        kept.into_iter().filter(|kept| !found.iter().any(|own| own.address == *kept)).collect();
    Ok(AddressSelection { bind: SocketAddr::new(bind, network.port), first, lost, rule })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(addresses: &[&str]) -> Vec<InterfaceAddress> {
        let own = |address: &&str| InterfaceAddress {
            interface: "eth0".to_owned(),
            address: address.parse().unwrap(),
            kind: AddressKind::Primary,
        };
        addresses.iter().map(own).collect()
    }

    fn addresses(configured: &[&str], found: &[InterfaceAddress]) -> AddressSelection {
        let configured = configured.iter().map(|ip| ip.parse().unwrap()).collect();
        let rule = Rule { configured, subnets: Vec::new(), port: 50_000 };
        let local = rule.local(found, None, &RouteSourceAddresses::default()).unwrap();
        let announced = rule.announced(local, found, &[]);
        AddressSelection {
            bind: "0.0.0.0:50000".parse().unwrap(),
            first: OwnAddresses { local, announced },
            lost: Vec::new(),
            rule,
        }
    }

    fn socket(address: &str) -> SocketAddr {
        address.parse().unwrap()
    }

    /// Each restart moved a node to the lowest address: a bridge's or a floating one.
    #[test]
    fn a_member_keeps_its_address_and_a_candidate_announces_both() {
        let addresses = addresses(&[], &machine(&["10.0.0.9"]));
        let first = &addresses.first;
        assert_eq!(first.announced, [socket("10.0.0.9:50000")]);
        let more = machine(&["10.0.0.9", "10.0.0.5"]);
        let after = |is_member| {
            addresses
                .after_change(&more, &RouteSourceAddresses::default(), first, is_member)
                .unwrap()
        };
        assert_eq!(after(true), *first);
        assert_eq!(after(false).announced, [socket("10.0.0.5:50000"), socket("10.0.0.9:50000")]);
        let moved = machine(&["10.0.0.5"]);
        let moved =
            addresses.after_change(&moved, &RouteSourceAddresses::default(), first, true).unwrap();
        assert_eq!(moved.announced, [socket("10.0.0.5:50000")]);
        assert_eq!(
            addresses.after_change(&[], &RouteSourceAddresses::default(), first, true),
            None
        );
    }

    /// A router translates the configured address. The start failed with "does another etcd run?".
    #[test]
    fn a_translated_address_is_announced_and_the_machines_own_is_bound() {
        let found = machine(&["10.0.0.9"]);
        let addresses = addresses(&["203.0.113.7"], &found);
        let first = &addresses.first;
        assert_eq!(first.local, "10.0.0.9".parse::<IpAddr>().unwrap());
        assert_eq!(first.announced, [socket("203.0.113.7:50000")]);
        assert!(addresses.is_for_mdns("eth0", first.local));
        // The machine may get the address later.
        let late = machine(&["10.0.0.9", "203.0.113.7"]);
        let late =
            addresses.after_change(&late, &RouteSourceAddresses::default(), first, true).unwrap();
        assert_eq!(late.local, "203.0.113.7".parse::<IpAddr>().unwrap());
    }

    #[test]
    fn the_family_is_that_of_the_configuration_then_the_own_then_that_of_the_peers() {
        let [v4, v6] = ["10.0.0.9", "fd00::9"].map(|ip| ip.parse::<IpAddr>().unwrap());
        let rule = |configured: &[IpAddr], subnets: &[&str]| Rule {
            configured: configured.to_vec(),
            subnets: subnets.iter().map(|subnet| subnet.parse().unwrap()).collect(),
            port: 50_000,
        };
        assert_eq!(rule(&[v6], &[]).family(Some(v4), &[v4]), Some(v6));
        assert_eq!(rule(&[v6, v4], &[]).family(Some(v4), &[]), Some(v4));
        assert_eq!(rule(&[], &["fd00::/64"]).family(Some(v4), &[v4]), None);
        assert_eq!(rule(&[], &["fd00::/64", "10.0.0.0/8"]).family(Some(v4), &[]), Some(v4));
        assert_eq!(rule(&[v6, v4], &[]).family(None, &[v4]), Some(v4));
        assert_eq!(rule(&[], &[]).family(Some(v4), &[v6]), Some(v4));
        assert_eq!(rule(&[], &[]).family(None, &[v6]), Some(v6));
        assert_eq!(rule(&[], &[]).family(None, &[v4, v6]), None);
    }

    /// DHCP was late, and the member stayed at the floating address.
    #[test]
    fn a_member_returns_from_a_floating_address_to_the_one_that_it_lost() {
        let after = |interface: &str, kind: AddressKind, lost: Option<&str>| {
            let mut found = machine(&["10.0.0.5", "10.0.0.9"]);
            let mut selection = addresses(&[], &found[..1]);
            selection.lost.extend(lost.map(|ip| ip.parse::<IpAddr>().unwrap()));
            found[0] = InterfaceAddress {
                interface: interface.to_owned(),
                address: found[0].address,
                kind,
            };
            let routes = RouteSourceAddresses::default();
            selection
                .after_change(&found, &routes, &selection.first, true)
                .unwrap()
                .local
                .to_string()
        };
        assert_eq!(after("eth0", AddressKind::Secondary, Some("10.0.0.9")), "10.0.0.9");
        assert_eq!(after("lo", AddressKind::Primary, Some("10.0.0.9")), "10.0.0.9");
        assert_eq!(after("eth1", AddressKind::Primary, Some("10.0.0.9")), "10.0.0.5");
        // A cloud's /32 looks floating once its interface gets an address with a subnet.
        assert_eq!(after("eth0", AddressKind::Secondary, None), "10.0.0.5");
    }

    /// The second move made the member forget its own address.
    #[test]
    fn a_member_returns_to_its_address_after_several_floating_ones() {
        let mut selection = addresses(&[], &machine(&["10.0.0.9"]));
        let (mut own, routes) = (selection.first.clone(), RouteSourceAddresses::default());
        for floating in ["10.0.0.5", "10.0.0.6"].repeat(MAX_LOST) {
            let before = own.local;
            own = selection.after_change(&machine(&[floating]), &routes, &own, true).unwrap();
            selection.record_move(before);
        }
        let mut found = machine(&["10.0.0.6", "10.0.0.9"]);
        assert_eq!(own.local, found[0].address);
        found[0].kind = AddressKind::Secondary;
        assert_eq!(selection.after_change(&found, &routes, &own, true).unwrap(), selection.first);
    }

    /// DHCP was late, and the member stayed on its management network.
    #[test]
    fn a_member_returns_once_to_a_lost_address_that_leads_to_its_peers() {
        let mut found = machine(&["127.0.0.1", "10.0.0.5"]);
        let (former, other) = (found[0].address, found[1].address);
        let routes = RouteSourceAddresses::toward([socket("127.0.0.1:1")]);
        assert_eq!(address_to_keep(&found, other, &[former], &routes), former);
        assert_eq!(address_to_keep(&found, other, &[other, former], &routes), other);
        // An IPv6 address that is back is newer than the floating one.
        found[0].kind = AddressKind::Additional;
        assert_eq!(address_to_keep(&found, other, &[former], &routes), former);
        found[1].kind = AddressKind::NoCarrier;
        assert_eq!(address_to_keep(&found, other, &[other, former], &routes), other);
        assert_eq!(addresses(&["10.0.0.5", "127.0.0.1"], &found).first.local, former);
    }

    /// The bug: etcd moved to the second address, and its peers still dialled the first.
    #[test]
    fn a_configured_address_without_a_carrier_is_announced_last() {
        let configured = ["10.0.0.5", "10.0.1.5"];
        let mut found = machine(&configured);
        found[0].kind = AddressKind::NoCarrier;
        let OwnAddresses { local, announced } = addresses(&configured, &found).first;
        assert_eq!(announced, [(local, 50_000).into(), socket("10.0.0.5:50000")]);
    }
}
