//! Processes of this machine.

use std::collections::HashMap;
use std::time::Duration;

use muster_messages::operator::Process as Described;
use muster_types::UnixMillis;
use procfs::ProcResult;
use procfs::process::{Process, Stat, all_processes};

use crate::permille;

/// Longest command line of a reply, in bytes.
const MAX_COMMAND: usize = 4 << 10;

/// Resources of one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessUsage {
    /// Time of its start.
    pub started: UnixMillis,
    /// Resident memory in bytes.
    pub memory: u64,
}

/// Returns the resources of a process. `None` if it does not run.
pub fn usage(pid: u32) -> Option<ProcessUsage> {
    let stat = Process::new(i32::try_from(pid).ok()?).ok()?.stat().ok()?;
    let started = start_time(procfs::boot_time_secs().ok()?, stat.starttime);
    Some(ProcessUsage { started, memory: memory(&stat) })
}

/// CPU times of all processes in clock ticks, by process and its start.
pub(crate) type ProcessCpuTimes = HashMap<(i32, u64), u64>;

/// Returns the CPU times for a later [`list`].
pub(crate) fn times() -> ProcResult<ProcessCpuTimes> {
    // A process may end while it is read.
    let stats = all_processes()?.filter_map(|process| process.ok()?.stat().ok());
    Ok(stats.map(|stat| ((stat.pid, stat.starttime), ticks(&stat))).collect())
}

/// Lists all processes. Their CPU usage is that since `before`, which is `elapsed` ago.
pub(crate) fn list(before: &ProcessCpuTimes, elapsed: Duration) -> ProcResult<Vec<Described>> {
    let boot = procfs::boot_time_secs()?;
    let described = |process: Process| {
        let stat = process.stat().ok()?;
        let used = before.get(&(stat.pid, stat.starttime));
        let used = used.map_or(0, |before| ticks(&stat).saturating_sub(*before));
        let elapsed = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        Some(Described {
            pid: number(stat.pid),
            parent: number(stat.ppid),
            user: process.uid().unwrap_or(u32::MAX),
            state: stat.state.to_string(),
            cpu_permille: permille(millis(used), elapsed),
            cpu_time_ms: millis(ticks(&stat)),
            memory: memory(&stat),
            threads: u32::try_from(stat.num_threads).unwrap_or(0),
            started_ms: start_time(boot, stat.starttime).as_millis(),
            command: command(&process, &stat),
        })
    };
    Ok(all_processes()?.filter_map(|process| described(process.ok()?)).collect())
}

fn command(process: &Process, stat: &Stat) -> String {
    let arguments = process.cmdline().unwrap_or_default().join(" ");
    if arguments.trim().is_empty() {
        return format!("[{}]", stat.comm);
    }
    let end = arguments.floor_char_boundary(MAX_COMMAND);
    arguments[..end].to_owned()
}

fn number(pid: i32) -> u32 {
    u32::try_from(pid).unwrap_or(0)
}

fn ticks(stat: &Stat) -> u64 {
    stat.utime.saturating_add(stat.stime)
}

/// Converts clock ticks to milliseconds.
pub(crate) fn millis(ticks: u64) -> u64 {
    ticks.saturating_mul(1000) / procfs::ticks_per_second()
}

fn memory(stat: &Stat) -> u64 {
    stat.rss.saturating_mul(procfs::page_size())
}

/// Returns the start time of a process, which /proc has in clock ticks since the boot.
fn start_time(boot_seconds: u64, ticks: u64) -> UnixMillis {
    let boot = i64::try_from(boot_seconds).unwrap_or(0).saturating_mul(1000);
    UnixMillis::from_millis(boot).saturating_add(Duration::from_millis(millis(ticks)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_started_in_the_past_and_uses_memory() {
        let used = usage(std::process::id()).unwrap();
        let boot = i64::try_from(procfs::boot_time_secs().unwrap()).unwrap() * 1000;
        assert!(used.started.as_millis() > boot && used.memory > 100_000, "{used:?}");
        assert_eq!(usage(0), None);
    }
}
