//! One run of `musterd`, from its start to its end.

use std::io::{self, ErrorKind};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use muster_boot::{BootEvent, BootSlot, PLANNED_RESTART};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

use crate::kept::KeptItems;
use crate::report::report;
use crate::signals::SignalHandlers;
use crate::watchdog::{CHECK_INTERVAL, ProcessSample, Watchdog};

/// Time between SIGTERM and SIGKILL for a program that was not confirmed.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Time that a trial has at least after a reprieve. It covers one that is lost or late.
const REPRIEVE_TIME: Duration = Duration::from_secs(20);

/// Exit code of a program that is killed by signal N: this and N, as shells have it.
const KILLED: i32 = 128;

/// Exit code of `musterd` when another start cannot help (`EX_CONFIG`).
pub(crate) const UNFIT: u8 = 78;

/// Exit code when `musterd` cannot be started: a later start may succeed (`EX_TEMPFAIL`).
pub(crate) const NOT_STARTED: u8 = 75;

/// End of a run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChildExit {
    /// `muster-init` was asked to stop, and the program has stopped.
    Requested { code: u8 },
    /// The program wants to be started again.
    Restart,
    /// The program has ended without a request, did not start, or was stopped because its time was up.
    Failed { code: u8, event: BootEvent },
}

impl ChildExit {
    /// The system cannot execute the program in the slot.
    pub(crate) fn unusable(slot: BootSlot, reason: String) -> Self {
        Self::Failed { code: NOT_STARTED, event: BootEvent::Unusable { slot, reason } }
    }
}

/// Runs a program to its end. When `limit` is over, `is_confirmed` decides whether it may go on.
pub(crate) fn run(
    command: &mut Command,
    (slot, limit): (BootSlot, Option<Duration>),
    signals: &mut SignalHandlers,
    kept: &mut KeptItems,
    is_confirmed: impl Fn() -> bool,
) -> io::Result<ChildExit> {
    let started = Instant::now();
    // They would be those of the program before.
    signals.take_heartbeat()?;
    signals.take_reprieve()?;
    // `kept` reaps all children.
    let child = match command.spawn() {
        Ok(child) => Pid::from_child(&child),
        Err(error) => return Ok(not_started(slot, command, &error)),
    };
    let mut until = limit.map(|limit| started + limit);
    let mut is_requested = false;
    // `None` until the first heartbeat: version 0.1.0 sends none.
    let mut watchdog = None;
    let mut next_check = started + CHECK_INTERVAL;
    loop {
        if let Some(status) = kept.serve(Some(child))? {
            return Ok(end_of(slot, status, is_requested, started.elapsed()));
        }
        if Instant::now() >= next_check {
            next_check = Instant::now() + CHECK_INTERVAL;
            if signals.take_heartbeat()? {
                watchdog = Some(Watchdog::default());
            } else if !is_requested && watchdog.as_mut().is_some_and(|dog| hangs(dog, child)) {
                report("musterd hangs; killing it");
                let ran = started.elapsed();
                let is_requested = stop(child, Signal::KILL, signals, kept)?;
                return Ok(if is_requested {
                    ChildExit::Requested { code: 0 }
                } else {
                    hung(slot, ran)
                });
            }
        }
        if signals.take_reprieve()? {
            until = until.map(|until| until.max(Instant::now() + REPRIEVE_TIME));
        }
        let pause = next_check.saturating_duration_since(Instant::now());
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        if left.is_some_and(|left| left.is_zero()) {
            if !is_confirmed() {
                let ran = started.elapsed();
                let is_requested = stop(child, Signal::TERM, signals, kept)?;
                return Ok(if is_requested {
                    ChildExit::Requested { code: 0 }
                } else {
                    timed_out(slot, ran)
                });
            }
            until = None;
        } else if let Some(signal) = signals.wait(Some(left.unwrap_or(pause).min(pause)), kept)? {
            // The service manager has a time limit of its own.
            (is_requested, until) = (true, None);
            send(child, signal);
        }
    }
}

fn hangs(watchdog: &mut Watchdog, child: Pid) -> bool {
    let sample = ProcessSample::of(child.as_raw_nonzero().get());
    sample.is_some_and(|sample| watchdog.on_silence(&sample))
}

/// The end of a program that would not handle a signal. That counts as a crash.
fn hung(slot: BootSlot, ran: Duration) -> ChildExit {
    let code = u8::try_from(KILLED + Signal::KILL.as_raw()).unwrap_or(u8::MAX);
    let reason = format!("it hung after {} s", ran.as_secs());
    ChildExit::Failed { code, event: BootEvent::Ended { slot, ran, reason, is_final: false } }
}

/// Ends a program with this signal, and later with SIGKILL. Returns true if `muster-init` was asked to stop meanwhile.
fn stop(
    child: Pid,
    signal: Signal,
    signals: &mut SignalHandlers,
    kept: &mut KeptItems,
) -> io::Result<bool> {
    let until = Instant::now() + GRACE_PERIOD;
    let mut is_requested = false;
    send(child, signal);
    while kept.serve(Some(child))?.is_none() {
        let left = Some(until.saturating_duration_since(Instant::now()));
        let left = left.filter(|left| !left.is_zero());
        if left.is_none() {
            send(child, Signal::KILL);
        }
        is_requested |= signals.wait(left, kept)?.is_some();
    }
    Ok(is_requested)
}

/// Sends a signal. The child was not reaped, so its id belongs to no other process.
fn send(child: Pid, signal: Signal) {
    // It fails only if the child has just ended.
    kill_process(child, signal).ok();
}

/// Returns true for a signal, a panic (101) and a task that has ended (`EX_SOFTWARE`). With any other code `musterd` has
/// stopped itself.
pub(crate) fn is_crash(code: u8) -> bool {
    i32::from(code) > KILLED || matches!(code, 70 | 101)
}

fn timed_out(slot: BootSlot, ran: Duration) -> ChildExit {
    let reason = "the cluster did not confirm it in time".to_owned();
    ChildExit::Failed { code: 0, event: BootEvent::Ended { slot, ran, reason, is_final: true } }
}

fn not_started(slot: BootSlot, command: &Command, error: &io::Error) -> ChildExit {
    let program = Path::new(command.get_program());
    let reason = format!("cannot start {}: {error}", program.display());
    let errno = Errno::from_io_error(error);
    let is_unusable = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied)
        || matches!(errno, Some(Errno::ISDIR | Errno::NOTDIR | Errno::LOOP));
    if is_unusable {
        return ChildExit::unusable(slot, reason);
    }
    let event = BootEvent::Ended { slot, ran: Duration::ZERO, reason, is_final: false };
    ChildExit::Failed { code: NOT_STARTED, event }
}

fn end_of(slot: BootSlot, status: ExitStatus, is_requested: bool, ran: Duration) -> ChildExit {
    let signal = status.signal();
    let code = status.code().unwrap_or_else(|| KILLED + signal.unwrap_or_default());
    let is_final = code == i32::from(UNFIT);
    let code = u8::try_from(code).unwrap_or(u8::MAX);
    if is_requested {
        // The signal may arrive before the program handles it.
        return ChildExit::Requested { code: if signal.is_some() { 0 } else { code } };
    }
    if code == PLANNED_RESTART {
        return ChildExit::Restart;
    }
    let how = match signal {
        Some(signal) => format!("signal {signal}"),
        None => format!("exit code {code}"),
    };
    let reason = format!("it ended with {how} after {} s", ran.as_secs());
    ChildExit::Failed { code, event: BootEvent::Ended { slot, ran, reason, is_final } }
}
