//! Disk stall detection: duration of the commit in progress. A disk that hangs returns no error,
//! and openraft waits for it silently.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Commits whose median is the latency. An idle cluster makes few, so a longer history would be old.
const SAMPLES: usize = 7;

/// Duration from which the commit in progress counts as the latency.
const HANGING: Duration = Duration::from_secs(2);

/// Times of the commits. Shared by the writer and the task that watches this node's leadership.
#[derive(Debug, Clone, Default)]
pub struct DiskStall(Arc<Mutex<CommitTimes>>);

impl DiskStall {
    /// Runs `work`, which blocks on the disk, and records its start and its duration.
    pub(super) fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        self.lock().begun = Some(begun);
        let done = work();
        self.lock().finish(begun.elapsed());
        done
    }

    /// Returns the duration of the commit in progress; zero if there is none.
    pub fn elapsed(&self) -> Duration {
        self.lock().begun.map_or(Duration::ZERO, |begun| begun.elapsed())
    }

    /// Returns the median duration of the last commits, or that of one that hangs. `None` before the third commit.
    pub fn latency(&self) -> Option<Duration> {
        let hanging = Some(self.elapsed()).filter(|elapsed| *elapsed >= HANGING);
        hanging.max(self.lock().median())
    }

    fn lock(&self) -> MutexGuard<'_, CommitTimes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
struct CommitTimes {
    /// Start of the commit in progress.
    begun: Option<Instant>,
    /// Newest first.
    recent: VecDeque<Duration>,
}

impl CommitTimes {
    fn finish(&mut self, duration: Duration) {
        self.begun = None;
        self.recent.push_front(duration);
        self.recent.truncate(SAMPLES);
    }

    fn median(&self) -> Option<Duration> {
        let mut sorted = Vec::from(self.recent.clone());
        sorted.sort_unstable();
        (sorted.len() >= 3).then(|| sorted[(sorted.len() - 1) / 2])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latency_ignores_an_outlier_and_follows_a_lasting_change() {
        let stall = DiskStall::default();
        let after = |commits: &[u64]| {
            for millis in commits {
                stall.lock().finish(Duration::from_millis(*millis));
            }
            stall.latency().map(|latency| latency.as_millis())
        };
        assert_eq!(after(&[900, 2]), None);
        assert_eq!(after(&[2]), Some(2));
        assert_eq!(after(&[300; 20]), Some(300));
        assert_eq!(after(&[2; 4]), Some(2));
        stall.lock().begun = Instant::now().checked_sub(HANGING);
        assert!(stall.latency() >= Some(HANGING));
    }
}
