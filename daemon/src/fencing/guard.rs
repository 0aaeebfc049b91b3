//! The handle of `musterd` to the guard. Its files are in memory, so no call waits for a disk.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use muster_files::create_private_directory;
use muster_state::fencing::lease::Lease;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::guard_process::{ARGUMENT, DIRECTORY, GuardOrder, LOCK};
use crate::process::clock::since_boot;

/// Time limit for the guard to open the watchdog, and to close it. It may have to load a module.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

const STOP_INTERVAL: Duration = Duration::from_millis(20);

/// A guard that has opened the watchdog. Dropping the handle leaves the guard running.
#[derive(Debug)]
pub(super) struct Guard {
    watchdog: Duration,
    /// The deadline that it has.
    deadline: Option<Duration>,
}

impl Guard {
    /// Returns the guard of an earlier `musterd`, with its lease if that one may have promised a reset.
    pub(super) fn find() -> Option<(Self, Option<Lease>)> {
        if !is_locked() {
            return None;
        }
        let order = GuardOrder::read().ok()?;
        let GuardOrder { record, witnesses, deadline, watchdog } = order;
        let lease = deadline
            .zip(watchdog)
            .map(|(deadline, watchdog)| Lease::new(record, witnesses).resume(deadline, watchdog));
        Some((Self { watchdog: watchdog.unwrap_or_default(), deadline }, lease))
    }

    /// Starts a guard with a deadline that no beat may rely on.
    pub(super) async fn start() -> Result<Self> {
        ensure!(!is_locked(), "an earlier guard has not ended");
        create_private_directory(Path::new(DIRECTORY))?;
        let deadline = Some(since_boot() + 2 * START_TIMEOUT);
        GuardOrder { deadline, ..GuardOrder::default() }.write()?;
        match timeout(START_TIMEOUT, spawn()).await.unwrap_or_else(|late| Err(late.into())) {
            Ok(watchdog) => {
                info!(?watchdog, "this machine resets itself if it loses its peers");
                Ok(Self { watchdog, deadline })
            }
            Err(error) => {
                GuardOrder::default().write()?;
                Err(error)
            }
        }
    }

    /// Returns the timeout of its watchdog.
    pub(super) const fn watchdog(&self) -> Duration {
        self.watchdog
    }

    #[expect(clippy::unused_self, reason = "a machine has one guard")]
    pub(super) fn is_running(&self) -> bool {
        is_locked()
    }

    /// Gives it the deadline of a lease that has one.
    pub(super) fn follow(&mut self, lease: &Lease) -> Result<()> {
        let deadline = lease.deadline();
        if deadline != self.deadline {
            let (record, witnesses) = (lease.record(), lease.witnesses().collect());
            GuardOrder { record, witnesses, deadline, watchdog: Some(self.watchdog) }.write()?;
            self.deadline = deadline;
        }
        Ok(())
    }

    /// Lets the watchdog reset the machine.
    pub(super) fn expire(self) -> Result<()> {
        let (deadline, watchdog) = (Some(since_boot()), Some(self.watchdog));
        GuardOrder { deadline, watchdog, ..GuardOrder::default() }.write()
    }

    /// Makes it stop the watchdog and end.
    pub(super) async fn stop(&mut self) -> Result<()> {
        GuardOrder::default().write()?;
        self.deadline = None;
        let ended = async {
            while is_locked() {
                sleep(STOP_INTERVAL).await;
            }
        };
        timeout(STOP_TIMEOUT, ended).await.context("the guard does not end")
    }
}

/// Returns the timeout of the watchdog, once the guard has opened it.
async fn spawn() -> Result<Duration> {
    // The file of this program may have been replaced.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("musterd").arg(ARGUMENT).env_remove("NOTIFY_SOCKET").process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot start the guard")?;
    let mut line = String::new();
    BufReader::new(child.stdout.take().context("no pipe")?).read_line(&mut line).await?;
    let outcome: Result<Duration, String> =
        serde_json::from_str(&line).context("the guard has ended without a reason")?;
    outcome.map_err(|reason| anyhow!(reason))
}

/// In doubt a guard runs.
fn is_locked() -> bool {
    match File::open(Path::new(DIRECTORY).join(LOCK)) {
        Ok(file) => {
            matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock | TryLockError::Error(_)))
        }
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}
