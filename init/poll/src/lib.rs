//! Polling with a deadline. The caller checks its condition and words the error; this crate keeps the time.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Paces the attempts of a loop that gives up at a deadline.
///
/// The loop makes an attempt, and then calls [`Self::next_attempt`]. So there is always one attempt, none is cut
/// off, and the last one ends after the deadline.
#[derive(Debug, Clone, Copy)]
pub struct Poller {
    interval: Duration,
    deadline: Instant,
}

impl Poller {
    /// Polls for `limit` from now on, with a pause of `interval` between two attempts.
    pub fn new(interval: Duration, limit: Duration) -> Self {
        Self::until(interval, Instant::now() + limit)
    }

    /// Polls until a deadline that several waits share.
    pub const fn until(interval: Duration, deadline: Instant) -> Self {
        Self { interval, deadline }
    }

    /// Waits for the time of the next attempt. Returns false at once if the deadline has passed.
    #[must_use = "false means that the time is over"]
    pub async fn next_attempt(self) -> bool {
        if Instant::now() >= self.deadline {
            return false;
        }
        sleep(self.interval).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which the attempts begin, and the second at which the loop gives up.
    async fn attempts(limit: u64, duration_of_attempt: u64) -> (Vec<u64>, u64) {
        let start = Instant::now();
        let poller = Poller::new(Duration::from_secs(2), Duration::from_secs(limit));
        let mut begun = Vec::new();
        loop {
            begun.push(start.elapsed().as_secs());
            sleep(Duration::from_secs(duration_of_attempt)).await;
            if !poller.next_attempt().await {
                return (begun, start.elapsed().as_secs());
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_attempt_ends_after_the_deadline_and_no_pause_follows_it() {
        assert_eq!(attempts(5, 0).await, (vec![0, 2, 4, 6], 6));
        assert_eq!(attempts(5, 4).await, (vec![0, 6], 10));
        assert_eq!(attempts(0, 0).await, (vec![0], 0));
    }
}
