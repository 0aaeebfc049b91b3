//! Signals from `musterd` to `muster-init`. A process without a handler ignores both, as that of version 0.1.0 does.

use std::time::Duration;

use rustix::process::{Signal, getppid, kill_process};

/// `musterd` does not hang. From the first one on, `muster-init` expects them.
pub const HEARTBEAT: Signal = Signal::URG;

/// A release on trial must not be stopped now, even if its time is over: another voter is away.
pub const REPRIEVE: Signal = Signal::WINCH;

/// Interval of both.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Sends one of them to the parent.
pub fn signal_init(signal: Signal) {
    // It fails only if the parent has ended, and then this process ends too.
    getppid().and_then(|parent| kill_process(parent, signal).ok());
}
