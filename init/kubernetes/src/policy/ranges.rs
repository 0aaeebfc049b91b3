//! Sets of addresses and of ports, as ranges.

use std::net::IpAddr;

use muster_types::Subnet;

/// The first and the last number.
pub(super) type Range = (u128, u128);

/// Returns the same numbers as ordered ranges that neither overlap nor touch. nftables refuses overlaps.
pub(super) fn merged(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let joins = next.0 <= kept.1.saturating_add(1);
        if joins {
            kept.1 = kept.1.max(next.1);
        }
        joins
    });
    ranges
}

/// A set of addresses: the merged ranges of IPv4, then those of IPv6.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Addresses(pub(super) [Vec<Range>; 2]);

impl Addresses {
    /// Returns the addresses of a subnet that are in none of the exceptions.
    pub(super) fn of_block(subnet: Subnet, exceptions: &[Subnet]) -> Self {
        let holes = exceptions.iter().filter(|hole| hole.overlaps(&subnet));
        let (first, last) = range_of(subnet);
        let (mut ranges, mut next) = (Vec::new(), Some(first));
        for (start, end) in merged(holes.copied().map(range_of).collect()) {
            ranges.extend(next.filter(|next| *next < start).map(|next| (next, start - 1)));
            next = end.checked_add(1);
        }
        ranges.extend(next.filter(|next| *next <= last).map(|next| (next, last)));
        let mut all = Self::default();
        all.0[usize::from(subnet.is_ipv6())] = ranges;
        all
    }

    pub(super) fn union(sets: &[Self]) -> Self {
        let of = |family: usize| sets.iter().flat_map(|set| &set.0[family]).copied().collect();
        Self([merged(of(0)), merged(of(1))])
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        let (ranges, number) = (&self.0[usize::from(address.is_ipv6())], number_of(address));
        let found = ranges.get(ranges.partition_point(|range| range.1 < number));
        found.is_some_and(|range| range.0 <= number)
    }

    /// Returns the number of its ranges.
    pub(super) fn size(&self) -> usize {
        self.0.iter().map(Vec::len).sum()
    }
}

impl FromIterator<IpAddr> for Addresses {
    fn from_iter<I: IntoIterator<Item = IpAddr>>(addresses: I) -> Self {
        let mut families = [Vec::new(), Vec::new()];
        for address in addresses {
            let number = number_of(address);
            families[usize::from(address.is_ipv6())].push((number, number));
        }
        Self(families.map(merged))
    }
}

fn number_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_bits().into(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

fn range_of(subnet: Subnet) -> Range {
    let all = if subnet.is_ipv6() { u128::MAX } else { u32::MAX.into() };
    let first = number_of(subnet.host(0));
    (first, first | all.checked_shr(subnet.prefix_length().into()).unwrap_or(0))
}
