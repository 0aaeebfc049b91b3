//! Times of the latest handshakes that members' addresses began. If a member does not answer although
//! it dials this node, then only the packets to it are lost.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use tokio::time::Instant;

use crate::endpoint::tls::trust::MemberDirectory;
use crate::limits::SourceAddress;

/// The addresses in the directory, and their latest incoming handshakes.
#[derive(Debug, Default)]
pub(crate) struct IncomingHandshakes {
    /// Canonical, sorted and distinct.
    addresses: Vec<IpAddr>,
    /// Has only keys of `addresses`, which bounds the memory.
    latest: BTreeMap<IpAddr, Instant>,
}

impl IncomingHandshakes {
    /// Replaces the addresses, and keeps the times of those that remain.
    pub(crate) fn set_directory(&mut self, directory: &MemberDirectory) {
        let addresses = directory.values().flat_map(|peer| &peer.addresses);
        let mut addresses: Vec<_> = addresses.map(|address| address.ip().to_canonical()).collect();
        addresses.sort_unstable();
        addresses.dedup();
        addresses.shrink_to_fit();
        self.latest.retain(|ip, _| addresses.binary_search(ip).is_ok());
        self.addresses = addresses;
    }

    /// Returns the source of a peer that has dialled `local`, and true if a member has an address in it.
    ///
    /// A member's address is a source of its own, and so is each one of this node's /64. Otherwise one stranger would use
    /// up the limits of all machines on its link.
    pub(crate) fn source(&self, from: IpAddr, local: Option<IpAddr>) -> (SourceAddress, bool) {
        let network_of = |ip: &IpAddr| SourceAddress::from(SocketAddr::new(*ip, 0));
        let network = network_of(&from);
        let is_member = self.addresses.binary_search(&from.to_canonical()).is_ok();
        if is_member || local.is_some_and(|local| network_of(&local) == network) {
            return (SourceAddress::host(from), is_member);
        }
        // A network is a prefix of its addresses, so both have the same order.
        (network, self.addresses.binary_search_by_key(&network, network_of).is_ok())
    }

    /// Notes the first packet of a handshake.
    pub(crate) fn record(&mut self, from: IpAddr, now: Instant) {
        let from = from.to_canonical();
        if self.addresses.binary_search(&from).is_ok() {
            self.latest.insert(from, now);
        }
    }

    /// Returns the time of the latest handshake from any of these addresses.
    pub(crate) fn latest(&self, from: &[IpAddr]) -> Option<Instant> {
        from.iter().filter_map(|ip| self.latest.get(&ip.to_canonical()).copied()).max()
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{NodeId, PublicKey, Role};

    use super::*;
    use crate::endpoint::tls::trust::DirectoryEntry;

    #[test]
    fn only_addresses_of_the_directory_are_remembered() {
        let ip = |last: u8| IpAddr::from([192, 0, 2, last]);
        let directory = |last: u8| {
            let peer = DirectoryEntry {
                public_key: PublicKey::from_bytes([1; 32]),
                name: "a".parse().unwrap(),
                role: Role::ControlPlane,
                addresses: vec![(ip(1), 50_000).into(), (ip(last), 50_000).into()],
            };
            MemberDirectory::from([(NodeId::from_bytes([1; 32]), peer.into())])
        };
        let (mut incoming, now) = (IncomingHandshakes::default(), Instant::now());
        incoming.record(ip(1), now);
        assert_eq!(incoming.latest(&[ip(1)]), None);
        incoming.set_directory(&directory(2));
        for last in 1..=3 {
            incoming.record(ip(last), now);
        }
        assert_eq!(incoming.latest(&[ip(3)]), None);
        incoming.set_directory(&directory(3));
        assert_eq!(incoming.latest(&[ip(1)]), Some(now));
        assert_eq!(incoming.latest(&[ip(2), ip(3)]), None);
    }

    #[test]
    fn a_members_source_is_its_ipv4_address_or_its_ipv6_network() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let known =
            ["[2001:db8:0:2::9]:1", "[::ffff:192.0.2.7]:1", "[2001:db8::9]:1", "192.0.2.1:1"];
        let peer = DirectoryEntry {
            public_key: PublicKey::from_bytes([1; 32]),
            name: "a".parse().unwrap(),
            role: Role::Worker,
            addresses: known.map(address).to_vec(),
        };
        let mut incoming = IncomingHandshakes::default();
        incoming
            .set_directory(&MemberDirectory::from([(NodeId::from_bytes([1; 32]), peer.into())]));
        let is_member = |text: &str| incoming.source(address(text).ip(), None).1;
        assert!(known.into_iter().all(is_member));
        assert!(is_member("192.0.2.7:2") && is_member("[2001:db8::1]:2"));
        assert!(!is_member("192.0.2.2:1") && !is_member("[2001:db8:0:1::9]:1"));

        // The bug: one stranger on an IPv6 link could take the permits of all others.
        let source = |ip: &str| incoming.source(ip.parse().unwrap(), "2001:db8::1".parse().ok());
        assert_ne!(source("2001:db8::bad"), source("2001:db8::2"));
        assert!(source("2001:db8::9").1 && !source("2001:db8::bad").1);
        assert_ne!(source("2001:db8:0:2::bad"), source("2001:db8:0:2::9"));
        assert_eq!(source("2001:db8:0:2::bad"), source("2001:db8:0:2::2"));
    }
}
