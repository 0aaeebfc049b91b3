//! Tells a `musterd` that hangs from one that waits for a slow disk or for a processor.

use std::time::Duration;

use muster_boot::HEARTBEAT_INTERVAL;
use procfs::process::Process;

/// Interval of the checks for a heartbeat.
pub(crate) const CHECK_INTERVAL: Duration = HEARTBEAT_INTERVAL.saturating_mul(2);

/// Checks without a heartbeat and without an excuse after which the process hangs. Counting them, and not the time,
/// leaves out a pause of the whole machine.
const MAX_STRIKES: u32 = 3;

/// Processor time between two checks below which a runnable process was starved.
const MIN_SHARE: Duration = Duration::from_secs(1);

/// What the kernel says about a process.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProcessSample {
    /// The state of each thread, as in `proc_pid_stat(5)`.
    states: Vec<char>,
    processor_time: Duration,
}

impl ProcessSample {
    pub(crate) fn of(pid: i32) -> Option<Self> {
        let process = Process::new(pid).ok()?;
        let (stat, threads) = (process.stat().ok()?, process.tasks().ok()?);
        let states = threads.filter_map(|thread| Some(thread.ok()?.stat().ok()?.state)).collect();
        let millis = (stat.utime + stat.stime) * 1000 / procfs::ticks_per_second();
        Some(Self { states, processor_time: Duration::from_millis(millis) })
    }
}

/// The checks since the last heartbeat.
#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    strikes: u32,
    processor_time: Option<Duration>,
}

impl Watchdog {
    /// Counts a check without a heartbeat. Returns true if the process hangs.
    pub(crate) fn on_silence(&mut self, sample: &ProcessSample) -> bool {
        let before = self.processor_time.replace(sample.processor_time);
        let is_starved = sample.states.contains(&'R')
            && before.is_none_or(|before| sample.processor_time < before + MIN_SHARE);
        // It waits for a disk, or a debugger has stopped it.
        let is_held = sample.states.iter().any(|state| matches!(state, 'D' | 't'));
        self.strikes += u32::from(!is_starved && !is_held);
        self.strikes >= MAX_STRIKES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the check at which a process hangs whose threads have these states, and use this time for each check.
    fn verdict(states: &str, millis: u64) -> Option<u64> {
        let mut watchdog = Watchdog::default();
        (1..100).find(|check| {
            let processor_time = Duration::from_millis(check * millis);
            watchdog.on_silence(&ProcessSample { states: states.chars().collect(), processor_time })
        })
    }

    #[test]
    fn a_deadlock_a_stop_and_a_spin_are_hangs_and_a_slow_machine_is_none() {
        assert_eq!(
            [verdict("SSS", 0), verdict("TTT", 0), verdict("SRR", 15_000)],
            [3, 3, 4].map(Some)
        );
        assert_eq!([verdict("SDS", 0), verdict("SRR", 200), verdict("ttt", 0)], [None; 3]);
    }
}
