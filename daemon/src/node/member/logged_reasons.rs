//! Decides which reasons to wait are logged.

use std::time::{Duration, Instant};

use muster_types::rate::RateLimiter;

/// Time after which a reason that returns is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_mins(5);

/// Number of reasons that are remembered.
const MAX_REASONS: usize = 64;

pub(super) struct LoggedReasons {
    last: String,
    repeats: RateLimiter<String>,
}

impl LoggedReasons {
    pub(super) fn new() -> Self {
        Self { last: String::new(), repeats: RateLimiter::new(1, REPEAT_INTERVAL, MAX_REASONS) }
    }

    /// Returns true if the reason must be logged: it is neither the last one nor a recent one.
    pub(super) fn insert(&mut self, reason: String, now: Instant) -> bool {
        let is_news = reason != self.last && self.repeats.try_acquire(reason.clone(), now);
        if is_news {
            self.last = reason;
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: each peer that refused the token gave a line every 4 s.
    #[test]
    fn reasons_that_alternate_are_logged_once() {
        let (mut logged, now) = (LoggedReasons::new(), Instant::now());
        let mut round = |now| ["a", "b"].map(|reason| logged.insert(reason.to_owned(), now));
        assert_eq!(round(now), [true, true]);
        assert_eq!(round(now), [false, false]);
        assert_eq!(round(now + REPEAT_INTERVAL), [true, true]);
    }
}
