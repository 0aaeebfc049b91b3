//! Signals that end a program, for commands that must clean up first.

use std::fs;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Name of the signal of Ctrl-C.
pub(crate) const SIGINT: &str = "SIGINT";

/// Handlers of SIGINT, SIGTERM, SIGHUP and SIGQUIT. Once they are installed, none of these ends this process by itself.
pub(crate) struct TerminationSignals([Option<Signal>; 4]);

impl TerminationSignals {
    /// Except for SIGINT, a signal that was ignored when this program started stays ignored, as `nohup` demands.
    pub(crate) fn install() -> Self {
        let handler = |kind| if is_ignored(kind) { None } else { signal(kind).ok() };
        let interrupt = signal(SignalKind::interrupt()).ok();
        let [terminate, hangup, quit] =
            [SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()].map(handler);
        Self([interrupt, terminate, hangup, quit])
    }

    /// Waits for one of them, and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        let [interrupt, terminate, hangup, quit] = &mut self.0;
        tokio::select! {
            () = received(interrupt) => SIGINT,
            () = received(terminate) => "SIGTERM",
            () = received(hangup) => "SIGHUP",
            () = received(quit) => "SIGQUIT",
        }
    }
}

async fn received(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => drop(signal.recv().await),
        None => std::future::pending().await,
    }
}

/// Returns true if this process ignores the signal: `SigIgn` in `proc_pid_status(5)`.
fn is_ignored(kind: SignalKind) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default();
    u32::try_from(kind.as_raw_value() - 1)
        .is_ok_and(|bit| mask.checked_shr(bit).unwrap_or(0) & 1 == 1)
}
