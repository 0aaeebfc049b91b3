//! Exponential backoff. The caller keeps the state, and adds its own jitter.

use std::time::Duration;

/// A delay that doubles with each failure, up to a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// Delay after the first failure.
    pub first: Duration,
    /// Longest delay.
    pub max: Duration,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// Returns the delay after a failure that follows `earlier_failures` others.
    pub fn delay(self, earlier_failures: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(earlier_failures)).min(self.max)
    }

    /// Returns the delay that follows `previous`.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(20));

    #[test]
    fn a_delay_doubles_up_to_the_maximum() {
        let delays = [0, 1, 2, 3, 4].map(|failures| BACKOFF.delay(failures));
        assert_eq!(delays.map(|delay| delay.as_secs()), [3, 6, 12, 20, 20]);
        assert_eq!(delays.map(|delay| BACKOFF.after(delay).as_secs()), [6, 12, 20, 20, 20]);
    }

    #[test]
    fn no_number_of_failures_overflows() {
        assert_eq!(BACKOFF.delay(u32::MAX), BACKOFF.max);
        assert_eq!(BACKOFF.after(Duration::MAX), BACKOFF.max);
    }
}
