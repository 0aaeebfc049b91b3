//! Addresses for one cluster: a block `127.X.Y.0/24`, or a private one with Kubernetes. Linux accepts all of
//! 127.0.0.0/8.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};
use std::time::Duration;

use data_encoding::HEXLOWER;
use muster_types::{DEFAULT_PORT, ETCD_CLIENT_PORT, ETCD_PEER_PORT, Role, Subnet};

/// Range of X to search: far from 127.0.0.0/16, where distributions put their resolvers.
const FIRST: u8 = 64;
const LAST: u8 = 127;

/// Offset of the workers' addresses within a block. Control-plane nodes start at 1.
const WORKERS: u8 = 100;

/// Most control-plane nodes that `cluster create` makes.
const CONTROL_PLANES: u8 = 7;

/// The caller's address within a private block, above those of the workers.
const CALLER: u8 = 254;

/// First address of the /27 from which Docker takes those of other containers, above those of the workers.
const GUESTS: u8 = 224;

/// Ranges of private blocks, in the order of preference. None is in the default subnets of pods and Services.
const PRIVATE: [[u8; 2]; 3] = [[10, 77], [172, 29], [192, 168]];

/// Shortest prefix of a route to a network. A VPN replaces the default route with shorter ones.
const MIN_PREFIX: u8 = 8;

/// Number of blocks to try.
const TRIES: usize = 64;

/// Pause after a block that is in use. 50000 is in Linux's range for outgoing connections, and a
/// socket that is not bound to an address holds it in every block, usually for seconds.
const PAUSE: Duration = Duration::from_millis(500);

/// Error of [`AddressBlock::find_loopback`].
#[derive(Debug, thiserror::Error)]
#[error(
    "no free loopback addresses in {TRIES} tries, the last at {last} (stop the process that \
     listens there, or destroy another local cluster)"
)]
pub(crate) struct AddressError {
    last: IpAddr,
    source: io::Error,
}

/// Parses an IPv4 network as `ip route` writes it: `ADDRESS/PREFIX` or a single address.
pub(super) fn parse_destination(text: &str) -> Option<Subnet> {
    let (address, prefix) = text.split_once('/').unwrap_or((text, "32"));
    Subnet::containing(IpAddr::V4(address.parse().ok()?), prefix.parse().ok()?)
}

/// A block of addresses, `A.B.C.0/24`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AddressBlock([u8; 3]);

impl fmt::Display for AddressBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/24", self.host(0))
    }
}

impl AddressBlock {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let IpAddr::V4(network) = parse_destination(text)?.host(0) else { return None };
        let [a, b, c, _] = network.octets();
        Some(Self([a, b, c]))
    }

    /// Returns the block in which `cluster create` would give nodes these addresses. `None` for other machines.
    pub(crate) fn of_nodes(addresses: &[IpAddr]) -> Option<Self> {
        let block = Self::parse(&addresses.first()?.to_string())?;
        let [a, b, _] = block.0;
        let is_ours = a == 127 && (FIRST..=LAST).contains(&b) || PRIVATE.contains(&[a, b]);
        let is_node = |address: &IpAddr| {
            (1..=CONTROL_PLANES).any(|number| block.control_plane(number) == *address)
                || (1..=WORKERS).any(|number| block.worker(number) == *address)
        };
        (is_ours && addresses.iter().all(is_node)).then_some(block)
    }

    pub(crate) fn is_loopback(self) -> bool {
        self.host(0).is_loopback()
    }

    /// Returns true for a loopback block in which all ports of the nodes are free.
    pub(crate) fn is_free_loopback(self, control_planes: u8, workers: u8) -> bool {
        self.is_loopback() && self.probe(control_planes, workers).is_ok()
    }

    /// Address of the n-th control-plane node, from 1.
    pub(crate) fn control_plane(self, number: u8) -> IpAddr {
        self.host(number)
    }

    /// Address of the n-th worker, from 1.
    pub(crate) fn worker(self, number: u8) -> IpAddr {
        self.host(WORKERS.saturating_add(number))
    }

    /// Returns the addresses for nodes of this role, in the order of the nodes' numbers.
    pub(super) fn of_role(self, role: Role) -> Vec<IpAddr> {
        match role {
            Role::ControlPlane => (1..=CONTROL_PLANES).map(|n| self.control_plane(n)).collect(),
            Role::Worker => (1..=WORKERS).map(|n| self.worker(n)).collect(),
        }
    }

    /// Address of the real machine in a private block.
    pub(super) fn caller(self) -> IpAddr {
        self.host(CALLER)
    }

    /// Subnet for other containers in a private block.
    pub(super) fn guests(self) -> String {
        format!("{}/27", self.host(GUESTS))
    }

    /// Name of the real machine's link to a private block, within Linux's limit of 15 bytes.
    pub(super) fn link_name(self) -> String {
        format!("muster-{}", HEXLOWER.encode(&self.0))
    }

    fn host(self, last: u8) -> IpAddr {
        let [a, b, c] = self.0;
        Ipv4Addr::new(a, b, c, last).into()
    }

    pub(super) fn overlaps(self, other: Subnet) -> bool {
        other.prefix_length() >= MIN_PREFIX
            && Subnet::containing(self.host(0), 24).is_some_and(|own| own.overlaps(&other))
    }

    /// Finds a private block outside of `used`. `random` selects the first one to try.
    pub(super) fn find_private(used: &[Subnet], random: u8) -> Option<Self> {
        let blocks =
            |[a, b]: [u8; 2]| (0..=u8::MAX).map(move |c| Self([a, b, c.wrapping_add(random)]));
        let is_free = |block: &Self| !used.iter().any(|subnet| block.overlaps(*subnet));
        PRIVATE.into_iter().flat_map(blocks).find(is_free)
    }

    /// Finds a loopback block in which all ports of the nodes are free. Waits while none is, half a minute at
    /// most. `random` selects the blocks to try.
    pub(crate) fn find_loopback(
        control_planes: u8,
        workers: u8,
        random: impl FnMut() -> u16,
    ) -> Result<Self, AddressError> {
        Self::find_with(control_planes, workers, random, std::thread::sleep)
    }

    fn find_with(
        control_planes: u8,
        workers: u8,
        mut random: impl FnMut() -> u16,
        mut pause: impl FnMut(Duration),
    ) -> Result<Self, AddressError> {
        let mut failure = None;
        for _ in 0..TRIES {
            let [high, low] = random().to_be_bytes();
            let block = Self([127, FIRST + high % (LAST - FIRST + 1), low]);
            match block.probe(control_planes, workers) {
                Ok(()) => return Ok(block),
                Err(error) => failure = Some(error),
            }
            pause(PAUSE);
        }
        Err(failure.unwrap_or_else(|| AddressError {
            last: Ipv4Addr::LOCALHOST.into(),
            source: io::ErrorKind::AddrNotAvailable.into(),
        }))
    }

    fn probe(self, control_planes: u8, workers: u8) -> Result<(), AddressError> {
        let control = (1..=control_planes).map(|n| self.control_plane(n));
        let workers = (1..=workers).map(|n| self.worker(n));
        for address in control.chain(workers) {
            let failed = |source| AddressError { last: address, source };
            UdpSocket::bind((address, DEFAULT_PORT)).map_err(failed)?;
            for port in [DEFAULT_PORT, ETCD_CLIENT_PORT, ETCD_PEER_PORT] {
                TcpListener::bind((address, port)).map_err(failed)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls `find_with` with these numbers, and returns the pauses as well.
    fn find(random: &[[u8; 2]]) -> (Result<AddressBlock, AddressError>, usize) {
        let mut numbers = random.iter().cycle().map(|pair| u16::from_be_bytes(*pair));
        let mut pauses = 0;
        let found = AddressBlock::find_with(3, 1, || numbers.next().unwrap(), |_| pauses += 1);
        (found, pauses)
    }

    #[test]
    fn a_block_in_use_is_passed_over() {
        let taken = AddressBlock([127, 77, 3]);
        let _listener = TcpListener::bind((taken.control_plane(2), DEFAULT_PORT)).unwrap();
        let (found, pauses) = find(&[[13, 3], [13, 4]]);
        assert_eq!((found.unwrap(), pauses), (AddressBlock([127, 77, 4]), 1));
        let (error, pauses) = find(&[[13, 3]]);
        assert_eq!((error.unwrap_err().last, pauses), (taken.control_plane(2), TRIES));
    }

    /// `cluster create` failed because an outgoing connection had been given port 50000.
    #[test]
    fn a_port_that_an_outgoing_connection_holds_is_waited_for() {
        let block = AddressBlock([127, 77, 5]);
        let outgoing = UdpSocket::bind((block.control_plane(3), DEFAULT_PORT)).unwrap();
        outgoing.connect((block.control_plane(1), 9)).unwrap();
        let mut outgoing = Some(outgoing);
        let mut pauses = 0;
        let pause = |_| {
            pauses += 1;
            outgoing = outgoing.take().filter(|_| pauses < 3);
        };
        let found = AddressBlock::find_with(3, 1, || u16::from_be_bytes([13, 5]), pause);
        assert_eq!((found.unwrap(), pauses), (block, 3));
    }

    #[test]
    fn a_private_block_avoids_the_routes_of_the_machine() {
        let find = |routes: &[&str]| {
            let used: Vec<_> = routes.iter().filter_map(|route| parse_destination(route)).collect();
            AddressBlock::find_private(&used, 255).map(|block| block.to_string())
        };
        assert_eq!(find(&["default", "0.0.0.0/1", "10.77.254.0/24"]).unwrap(), "10.77.255.0/24");
        assert_eq!(find(&["10.77.255.9", "10.77.0.0/23"]).unwrap(), "10.77.2.0/24");
        assert_eq!(find(&["10.0.0.0/8"]).unwrap(), "172.29.255.0/24");
        assert_eq!(find(&["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"]), None);
    }

    #[test]
    fn only_the_addresses_of_a_local_cluster_have_a_block() {
        let block = |addresses: &[&str]| {
            let addresses: Vec<_> = addresses.iter().map(|text| text.parse().unwrap()).collect();
            AddressBlock::of_nodes(&addresses).map(|block| block.to_string())
        };
        assert_eq!(block(&["127.70.3.1", "127.70.3.101"]).unwrap(), "127.70.3.0/24");
        assert_eq!(block(&["10.77.9.3"]).unwrap(), "10.77.9.0/24");
        for other in [&["192.168.1.11"][..], &["10.0.0.1"], &["10.77.9.1", "10.77.8.2"], &[]] {
            assert_eq!(block(other), None, "{other:?}");
        }
    }

    #[test]
    fn every_block_is_loopback_and_no_two_nodes_share_an_address() {
        for random in [0, 255, 256, u16::MAX] {
            let [high, low] = u16::to_be_bytes(random);
            let block = AddressBlock([127, FIRST + high % (LAST - FIRST + 1), low]);
            assert!(block.control_plane(7).is_loopback());
            assert_ne!(block.control_plane(99), block.worker(1));
        }
    }
}
