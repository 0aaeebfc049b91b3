//! One voter's shares of the leases of floating addresses. No I/O.
//!
//! A lease is held with the shares of a majority (Trencseni et al., "Diskless Paxos for Leases", 2012). It needs
//! neither a leader nor a disk. Clocks must run at about the same rate, and need not agree.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use muster_types::NodeId;
use tokio::time::Instant;

/// Time from a request within which its holder may assign the address.
pub(crate) const LEASE_WINDOW: Duration = Duration::from_millis(400);

/// Longest time until Linux removes an address with a lifetime of a second. It usually takes up to 1.3 s. The kernel
/// checks at most once a second, and any change of another address starts that second again (`check_lifetime`).
const KERNEL_EXPIRY: Duration = Duration::from_millis(2100);

/// Time for which a share excludes all other claims.
pub(crate) const LEASE_TIME: Duration = LEASE_WINDOW.saturating_add(KERNEL_EXPIRY);

/// One node's attempt to get a lease, and its tenure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LeaseClaim {
    pub(super) node: NodeId,
    pub(super) number: u64,
}

#[derive(Debug, Clone, Copy)]
struct Share {
    claim: LeaseClaim,
    until: Instant,
    /// The entry stays, so that a delayed request does not revive the claim.
    is_released: bool,
}

#[derive(Debug)]
pub(super) struct LeaseTable {
    shares: BTreeMap<IpAddr, Share>,
    /// Until then the shares of an earlier process may count.
    opens_at: Instant,
}

impl LeaseTable {
    pub(super) fn new(now: Instant) -> Self {
        Self { shares: BTreeMap::new(), opens_at: now + LEASE_TIME }
    }

    /// Returns the time from which a new claim can get the share.
    pub(super) fn free_at(&self, address: IpAddr) -> Instant {
        let share = self.shares.get(&address).filter(|share| !share.is_released);
        share.map_or(self.opens_at, |share| share.until)
    }

    /// Grants or renews the share. Returns false if it is not this claim's.
    pub(super) fn grant(&mut self, address: IpAddr, claim: LeaseClaim, now: Instant) -> bool {
        self.shares.retain(|_, share| now < share.until);
        let is_granted = match self.shares.get(&address) {
            Some(share) if share.is_released => share.claim != claim,
            Some(share) => share.claim == claim,
            None => now >= self.opens_at,
        };
        if is_granted {
            self.shares
                .insert(address, Share { claim, until: now + LEASE_TIME, is_released: false });
        }
        is_granted
    }

    pub(super) fn release(&mut self, address: IpAddr, claim: LeaseClaim) {
        if let Some(share) = self.shares.get_mut(&address).filter(|share| share.claim == claim) {
            share.is_released = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 5));

    fn claim(node: usize, number: u64) -> LeaseClaim {
        LeaseClaim { node: NodeId::from_bytes([node.try_into().unwrap(); 32]), number }
    }

    #[test]
    fn a_share_is_free_after_its_time_or_its_release_and_not_right_after_a_start() {
        let start = Instant::now();
        let (mut table, now) = (LeaseTable::new(start), start + LEASE_TIME);
        assert!(!table.grant(ADDRESS, claim(1, 1), start + LEASE_TIME / 2));
        assert!(table.grant(ADDRESS, claim(1, 1), now));
        assert!(table.grant([10, 0, 0, 6].into(), claim(2, 1), now));
        table.release(ADDRESS, claim(1, 0));
        assert!(!table.grant(ADDRESS, claim(2, 1), now) && !table.grant(ADDRESS, claim(1, 2), now));
        assert_eq!(table.free_at(ADDRESS), now + LEASE_TIME);
        table.release(ADDRESS, claim(1, 1));
        assert!(!table.grant(ADDRESS, claim(1, 1), now), "a delayed request");
        assert!(table.free_at(ADDRESS) <= now && table.grant(ADDRESS, claim(2, 1), now));
        assert!(table.grant(ADDRESS, claim(3, 1), now + LEASE_TIME));
    }

    /// A request or a release on its way to a voter.
    struct Message {
        from: usize,
        to: usize,
        number: u64,
        asked: Instant,
        is_release: bool,
    }

    /// Three nodes ask, release and restart at random. Messages are delayed, reordered and lost. Returns the number
    /// of changes of the holder, or `None` once two kernels may have the address.
    fn simulate(seed: u64, kernel_expiry: Duration) -> Option<usize> {
        let (mut random, mut now) = (StdRng::seed_from_u64(seed), Instant::now());
        let mut tables = [(); 3].map(|()| LeaseTable::new(now));
        let (mut numbers, mut rounds, mut has_until) = ([0; 3], [(now, 0); 3], [now; 3]);
        let (mut messages, mut holder, mut changes) = (Vec::new(), 0, 0);
        for _ in 0..5000 {
            now += Duration::from_millis(random.random_range(1..60));
            let from = random.random_range(0..3);
            let (number, asked) = (numbers[from], now);
            let to_all =
                |is_release| (0..3).map(move |to| Message { from, to, number, asked, is_release });
            match random.random_range(0..200) {
                0 => (tables[from], numbers[from]) = (LeaseTable::new(now), number + 1),
                1..6 => {
                    (has_until[from], numbers[from]) = (now, number + 1);
                    messages.extend(to_all(true));
                }
                6..40 => {
                    rounds[from] = (now, 0);
                    messages.extend(to_all(false));
                }
                _ if messages.is_empty() => {}
                action => {
                    let Message { from, to, number, asked, is_release } =
                        messages.swap_remove(random.random_range(0..messages.len()));
                    if is_release {
                        tables[to].release(ADDRESS, claim(from, number));
                    } else if action > 60
                        && tables[to].grant(ADDRESS, claim(from, number), now)
                        && (asked, number) == (rounds[from].0, numbers[from])
                    {
                        rounds[from].1 += 1;
                        if rounds[from].1 >= 2 && now < asked + LEASE_WINDOW {
                            has_until[from] = now + kernel_expiry;
                            changes += usize::from(std::mem::replace(&mut holder, from) != from);
                        }
                    }
                }
            }
            if has_until.iter().filter(|until| now < **until).count() > 1 {
                return None;
            }
        }
        Some(changes)
    }

    #[test]
    fn two_kernels_never_have_the_address_unless_one_keeps_it_for_too_long() {
        let changes: Option<usize> = (0..50).map(|seed| simulate(seed, KERNEL_EXPIRY)).sum();
        assert!(changes.unwrap() > 100, "{changes:?}");
        assert!((0..50).any(|seed| simulate(seed, LEASE_TIME * 2).is_none()));
    }
}
