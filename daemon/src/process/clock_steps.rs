//! Pauses that end when the wall clock is set, so that certificates are examined at once.

use std::future::pending;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use muster_types::UnixMillis;
use muster_types::error::chain;
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, timeout};
use tracing::info;

/// Interval at which certificates are examined without an event. They expire without one, and a sandbox
/// may hide the steps of the clock. With the longest backoff that may follow, it stays below a minute.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Smallest change of the wall clock that ends a backoff.
const MIN_STEP: Duration = Duration::from_mins(1);

/// The start of a long backoff, by the wall clock and by the monotonic one. It shows steps without a timerfd.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BackoffStart {
    wall: UnixMillis,
    monotonic: Instant,
}

impl BackoffStart {
    pub(crate) fn new(now: UnixMillis) -> Self {
        Self { wall: now, monotonic: Instant::now() }
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.monotonic.elapsed()
    }

    /// Returns true if the wall clock was set since then.
    pub(crate) fn has_stepped(self, now: UnixMillis) -> bool {
        self.wall.saturating_add(self.elapsed()).abs_diff(now) >= MIN_STEP
    }
}

/// Notices steps of the wall clock. The default value notices none, so its pauses never end early.
#[derive(Debug, Default)]
pub(crate) struct ClockStepDetector {
    timer: Option<AsyncFd<OwnedFd>>,
}

impl ClockStepDetector {
    /// Starts to watch the clock. Falls back to the default value if the kernel refuses.
    pub(crate) fn watch() -> Self {
        open_timer().and_then(Self::reported_by).unwrap_or_else(|error| {
            info!(error = chain(&error), "cannot watch for steps of the clock; polling instead");
            Self::default()
        })
    }

    fn reported_by(timer: OwnedFd) -> io::Result<Self> {
        #[expect(unsafe_code, reason = "tokio has no safe way to register a descriptor")]
        // SAFETY: an `OwnedFd` keeps one descriptor open until it is dropped, and nothing replaces it.
        let registered = unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) };
        Ok(Self { timer: Some(registered?) })
    }

    /// Waits until certificates must be examined again.
    pub(crate) async fn next_check(&self) {
        self.pause(POLL_INTERVAL).await;
    }

    /// Waits for this time, or until the clock is set. A step since the last pause counts too.
    pub(crate) async fn pause(&self, longest: Duration) {
        timeout(longest, self.step()).await.ok();
    }

    async fn step(&self) {
        let Some(timer) = &self.timer else { return pending().await };
        let read = |timer: &OwnedFd| {
            let mut ticks = [0_u8; 8];
            as_step(rustix::io::read(timer, &mut ticks))
        };
        if let Err(error) = timer.async_io(Interest::READABLE, read).await {
            info!(error = chain(&error), "cannot watch for steps of the clock; polling instead");
            pending::<()>().await;
        }
    }
}

/// Opens a timer that never expires. After each step of the clock, one read of it fails with `ECANCELED`
/// (`TFD_TIMER_CANCEL_ON_SET`). It need not be set again.
fn open_timer() -> io::Result<OwnedFd> {
    let timer =
        timerfd_create(TimerfdClockId::Realtime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
    let never = Itimerspec {
        it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
        it_value: Timespec { tv_sec: i64::MAX, tv_nsec: 0 },
    };
    timerfd_settime(&timer, TimerfdTimerFlags::ABSTIME | TimerfdTimerFlags::CANCEL_ON_SET, &never)?;
    Ok(timer)
}

/// Returns `Ok` if a read of the timer reports a step.
fn as_step(read: Result<usize, Errno>) -> io::Result<()> {
    match read {
        Ok(_) | Err(Errno::CANCELED) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// No test sets the clock, which belongs to the whole machine.
#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use futures::FutureExt as _;
    use muster_kit::bounded;
    use rustix::event::{EventfdFlags, eventfd};

    use super::*;

    #[test]
    fn the_kernel_cancels_the_timer_when_the_wall_clock_is_set() {
        let timer = open_timer().unwrap();
        let path = format!("/proc/self/fdinfo/{}", timer.as_raw_fd());
        let described = std::fs::read_to_string(path).unwrap();
        // `CLOCK_REALTIME`, and both flags: without `TFD_TIMER_ABSTIME` the kernel ignores the other one.
        assert!(described.contains("clockid: 0\n"), "{described}");
        assert!(described.contains("settime flags: 03\n"), "{described}");
        as_step(Err(Errno::CANCELED)).unwrap();
        assert_eq!(as_step(Err(Errno::AGAIN)).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[tokio::test]
    async fn each_step_ends_one_pause() {
        let kernel = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC).unwrap();
        let steps = ClockStepDetector::reported_by(kernel.try_clone().unwrap()).unwrap();
        let long = Duration::from_hours(1);
        for _ in 0..2 {
            assert!(steps.pause(long).now_or_never().is_none());
            rustix::io::write(&kernel, &1_u64.to_ne_bytes()).unwrap();
            bounded("the end of the pause", steps.pause(long)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_backoff_sees_steps_in_both_directions_and_not_the_passing_of_time() {
        let hour = |number: i64| UnixMillis::from_millis(number * 3_600_000);
        let start = BackoffStart::new(hour(1));
        tokio::time::advance(Duration::from_hours(1)).await;
        assert_eq!([1, 2, 3].map(|number| start.has_stepped(hour(number))), [true, false, true]);
    }
}
