//! The addresses that the console shows as this machine's own.

use std::net::{IpAddr, Ipv6Addr};

use if_addrs::IfAddr;
use muster_types::Subnet;

use crate::run::read_text;

/// `IFA_F_DEPRECATED` of `linux/if_addr.h`.
const DEPRECATED: u8 = 0x20;

/// An address with its prefix length and its interface.
type Assigned = (IpAddr, u8, String);

/// Returns each with its interface. Omits local addresses, and floating ones.
pub fn console_addresses() -> Vec<String> {
    let all = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
    let all = all.filter(|one| !one.is_loopback() && !one.is_link_local());
    let assigned = all.map(|one| match one.addr {
        IfAddr::V4(v4) => (v4.ip.into(), v4.prefixlen, one.name),
        IfAddr::V6(v6) => (v6.ip.into(), v6.prefixlen, one.name),
    });
    without_floating(&assigned.collect::<Vec<_>>(), &read_text("/proc/net/if_inet6"))
}

/// A floating address of IPv4 is a single one within another's subnet. One of IPv6 is deprecated.
fn without_floating(all: &[Assigned], ipv6_table: &str) -> Vec<String> {
    // The columns: address, index of the link, prefix length, scope, flags.
    let deprecated = |line: &str| {
        let mut columns = line.split_whitespace();
        let address = Ipv6Addr::from_bits(u128::from_str_radix(columns.next()?, 16).ok()?);
        (u8::from_str_radix(columns.nth(3)?, 16).ok()? & DEPRECATED != 0).then_some(address)
    };
    let is_floating = |(address, prefix, _): &&Assigned| match address {
        IpAddr::V4(_) => {
            let wider = all.iter().filter(|(_, other, _)| other < prefix);
            let mut subnets = wider.filter_map(|(own, bits, _)| Subnet::containing(*own, *bits));
            *prefix == 32 && subnets.any(|subnet| subnet.contains(*address))
        }
        IpAddr::V6(v6) => ipv6_table.lines().filter_map(deprecated).any(|one| one == *v6),
    };
    let own = all.iter().filter(|one| !is_floating(one));
    own.map(|(address, _, link)| format!("{address} ({link})")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floating_addresses_are_omitted_and_other_single_ones_are_not() {
        let all = [
            ("10.0.0.11", 24),
            ("10.0.0.5", 32),
            ("192.0.2.1", 32),
            ("fd00::11", 128),
            ("fd00::5", 128),
        ];
        let all =
            all.map(|(address, prefix)| (address.parse().unwrap(), prefix, "eth0".to_owned()));
        let table = "fd000000000000000000000000000005 02 80 00 22     eth0\n\
                     fd000000000000000000000000000011 02 80 00 80     eth0\n";
        let expected = ["10.0.0.11 (eth0)", "192.0.2.1 (eth0)", "fd00::11 (eth0)"];
        assert_eq!(without_floating(&all, table), expected);
    }
}
