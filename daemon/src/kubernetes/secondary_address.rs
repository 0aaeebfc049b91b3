//! The address of the second family that a node with dual stack prefers, and when it is written to the disk.

use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Time for which a node returns to its address after using another. Router advertisements, DHCP and the detection of
/// duplicates make a machine's addresses appear one by one.
const GRACE_PERIOD: Duration = Duration::from_mins(5);

/// Interval at which a failed write is repeated.
const WRITE_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(super) struct SecondaryAddressPreference {
    pub(super) address: Option<IpAddr>,
    /// The address on the disk.
    pub(super) stored: Option<IpAddr>,
    /// Time since which the node has used other addresses.
    replaced_since: Option<Instant>,
    last_write: Option<Instant>,
}

impl SecondaryAddressPreference {
    pub(super) const fn new(stored: Option<IpAddr>) -> Self {
        Self { address: stored, stored, replaced_since: None, last_write: None }
    }

    /// Notes the address in use. Returns the address to write, as long as the disk has another.
    pub(super) fn step(&mut self, used: IpAddr, now: Instant) -> Option<IpAddr> {
        let since = *self.replaced_since.get_or_insert(now);
        if self.address.is_none_or(|address| address == used) || now >= since + GRACE_PERIOD {
            (self.address, self.replaced_since) = (Some(used), None);
        }
        let is_due = self.last_write.is_none_or(|last| now >= last + WRITE_INTERVAL);
        let address = self.address.filter(|_| is_due && self.address != self.stored)?;
        self.last_write = Some(now);
        Some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses() -> [IpAddr; 2] {
        ["fd00::1", "2001:db8::1"].map(|address| address.parse().unwrap())
    }

    /// The bug: the address that was usable first at a start replaced the recorded one permanently.
    #[test]
    fn an_address_that_comes_late_stays_preferred() {
        let ([own, other], start) = (addresses(), Instant::now());
        let mut preference = SecondaryAddressPreference::new(Some(own));
        for (used, periods) in [(other, 0), (own, 1), (other, 2)] {
            assert_eq!(preference.step(used, start + GRACE_PERIOD * periods), None);
            assert_eq!(preference.address, Some(own));
        }
        assert_eq!(preference.step(other, start + GRACE_PERIOD * 3), Some(other));
    }

    /// The bug: a failed write was not repeated.
    #[test]
    fn an_address_is_written_until_it_is_stored() {
        let ([own, _], now) = (addresses(), Instant::now());
        let mut preference = SecondaryAddressPreference::new(None);
        let writes = [0, 0, 1].map(|times| preference.step(own, now + WRITE_INTERVAL * times));
        assert_eq!(writes, [Some(own), None, Some(own)]);
        preference.stored = Some(own);
        assert_eq!(preference.step(own, now + WRITE_INTERVAL * 2), None);
    }
}
