//! The guard: a process that feeds the watchdog until the deadline in a file. It runs only while the machine promises a
//! reset, and outlives a crash of `musterd`. `musterd` cannot feed the watchdog itself: closing the device feeds it, so a
//! loop of crashes would keep the machine running.

use std::fs::File;
use std::io::{BufReader, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_types::error::chain;
use muster_types::{LogIndex, NodeId};
use serde::{Deserialize, Serialize};

use super::watchdog::Watchdog;
use crate::process::clock::since_boot;

/// The only argument with which `musterd` is the guard.
pub const ARGUMENT: &str = "fence-guard";

/// Has what holds for one boot.
pub(super) const DIRECTORY: &str = "/run/muster-fencing";

/// The guard holds a lock on this file.
pub(super) const LOCK: &str = "guard.lock";

const ORDER: &str = "guard.json";

/// Bytes of that file, which is filled with spaces. It is one page, so a crash cannot tear a write.
const ORDER_SIZE: usize = 4096;

const FEED_INTERVAL: Duration = Duration::from_millis(200);

/// What the guard is to do, and what the next `musterd` needs to go on with the beats.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct GuardOrder {
    pub(super) record: LogIndex,
    pub(super) witnesses: Vec<NodeId>,
    /// Time since the boot. With `None` the guard stops the watchdog and ends.
    pub(super) deadline: Option<Duration>,
    /// The timeout of the watchdog; `None` before the first promise.
    pub(super) watchdog: Option<Duration>,
}

impl GuardOrder {
    pub(super) fn read() -> Result<Self> {
        let file = File::open(Path::new(DIRECTORY).join(ORDER))?;
        file.lock_shared()?;
        Ok(serde_json::from_reader(BufReader::new(file))?)
    }

    /// Overwrites the file in place, so that a full `/run` cannot reset the machine.
    pub(super) fn write(&self) -> Result<()> {
        let path = Path::new(DIRECTORY).join(ORDER);
        let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
        let text = format!("{:ORDER_SIZE$}", serde_json::to_string(self)?);
        file.lock()?;
        Ok(file.write_all(text.as_bytes())?)
    }
}

/// Prints one line of JSON, with the timeout of the watchdog or with the reason why there is none.
pub fn main() -> ExitCode {
    let opened = open().map_err(|error| chain(&*error));
    let outcome = opened.as_ref().map(|(_, watchdog)| watchdog.timeout());
    // If `musterd` has ended meanwhile, the next one finds this process.
    writeln!(std::io::stdout(), "{}", serde_json::json!(outcome)).ok();
    let Ok((_lock, watchdog)) = opened else { return ExitCode::FAILURE };
    let Err(error) = guard(watchdog) else { return ExitCode::SUCCESS };
    // Only now, because a write to the log may block.
    writeln!(std::io::stderr(), "musterd: the guard of the watchdog has failed: {}", chain(&error))
        .ok();
    ExitCode::FAILURE
}

fn open() -> Result<(File, Watchdog)> {
    let lock = File::create(Path::new(DIRECTORY).join(LOCK))?;
    lock.try_lock().context("another guard runs")?;
    ensure!(GuardOrder::read()?.deadline > Some(since_boot()), "musterd has not asked for a guard");
    let watchdog = Watchdog::open()?;
    take_priority();
    Ok((lock, watchdog))
}

/// A deadline may still move once it has passed, as long as the watchdog has not fired.
fn guard(mut watchdog: Watchdog) -> std::io::Result<()> {
    loop {
        match GuardOrder::read().map(|order| order.deadline) {
            Ok(None) => return watchdog.stop(),
            Ok(Some(deadline)) if since_boot() < deadline => {
                watchdog.feed()?;
                // That was the one late feed which the beats allow for. A kill of this process would add another.
                if since_boot() >= deadline {
                    watchdog.reset_in_its_place()?;
                }
            }
            Ok(Some(deadline)) if since_boot() > deadline + watchdog.timeout() + FEED_INTERVAL => {
                watchdog.reset_in_its_place()?;
            }
            Ok(Some(_)) | Err(_) => {}
        }
        std::thread::sleep(FEED_INTERVAL);
    }
}

/// Keeps a busy machine from resetting. None of this is needed for safety, and a cgroup may forbid real-time priority.
fn take_priority() {
    rustix::thread::set_name(c"muster-guard").ok();
    std::fs::write("/proc/self/oom_score_adj", "-1000").ok();
    rustix::process::setpriority_process(None, -20).ok();
    #[expect(unsafe_code, reason = "rustix has no call for the scheduling policy")]
    // SAFETY: zeros are a valid `sched_param`, and it outlives the call. `mlockall` takes no pointer.
    unsafe {
        let mut parameters: libc::sched_param = std::mem::zeroed();
        parameters.sched_priority = 1;
        libc::sched_setscheduler(0, libc::SCHED_RR, &raw const parameters);
        libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a crash, `musterd` may be of another version than the guard.
    #[test]
    fn an_order_is_read_as_it_was_written() {
        let [deadline, watchdog] = [70, 3].map(|seconds| Some(Duration::from_secs(seconds)));
        let witnesses = vec![muster_state::fixtures::id(2)];
        let order = GuardOrder { record: LogIndex(9), witnesses, deadline, watchdog };
        let sample =
            muster_compat::check("node/fence-guard.json", &serde_json::to_vec(&order).unwrap());
        let read: GuardOrder = serde_json::from_slice(&sample).unwrap();
        assert_eq!(
            (read.record, read.witnesses, read.deadline),
            (order.record, order.witnesses, deadline)
        );
    }
}
