//! One process, spawned and waited for by its own operating system thread.
//!
//! A process must not outlive its parent, however that ends: a left-over etcd would block the ports and the data of the
//! next one. So the kernel kills it then (`PR_SET_PDEATHSIG`). The parent is `muster-init` if that keeps units.
//! Otherwise it is the spawning *thread*, and the runtime's threads come and go. Therefore that thread also waits for the
//! child. Signals go through a pidfd, which cannot refer to another process that reuses the pid.

use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{self, ExitStatus};
use std::sync::mpsc::Receiver;
use std::thread;
use std::time::Duration;

use muster_boot::keeper::{self, Keeper, KeptProcess};
use muster_boot::kill_with_parent;
use muster_types::error::chain;
use rustix::process::{Pid, PidfdFlags, Signal};
use tokio::sync::mpsc;
use tracing::warn;

use super::command::{CommandSpec, StartCheck, StartRefusal, TakeoverCheck};
use super::lifeline::Lifeline;
use super::start_note::StartNote;
use super::step::ProcessExit;
use super::{kept, output};
use crate::logs::{LogWriter, ProcessLog};

/// Time limit for draining the log after the process exited: a grandchild may hold the other end
/// of the pipe open indefinitely.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Events from the child's thread, in this order: one of the first three, then `Exited` after
/// `Spawned`. An inherited process has only the last two, in any order.
pub(super) enum ChildEvent {
    Spawned(Child),
    NotSpawned(io::Error),
    Refused(StartRefusal),
    /// What has changed since its start.
    Compared(Vec<String>),
    Exited {
        exit: ProcessExit,
        last_lines: Vec<String>,
    },
}

/// A running process. Dropping it kills the process, unless `muster-init` keeps that.
pub(super) struct Child {
    pub(super) pid: u32,
    fd: OwnedFd,
    is_kept: bool,
    _lifeline: Option<Lifeline>,
}

impl Child {
    fn kept(process: &KeptProcess) -> io::Result<Self> {
        let fd = process.pidfd.try_clone()?;
        Ok(Self { pid: process.pid, fd, is_kept: true, _lifeline: None })
    }

    /// Sends a signal. It is no error if the process has already exited.
    pub(super) fn signal(&self, signal: Signal) {
        rustix::process::pidfd_send_signal(&self.fd, signal).ok();
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        if !self.is_kept {
            self.signal(Signal::KILL);
        }
    }
}

impl fmt::Debug for Child {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Child").field("pid", &self.pid).finish_non_exhaustive()
    }
}

fn on_thread(body: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name("child".to_owned()).spawn(body).map(drop)
}

/// Runs the start check, starts the command in its own process group and waits for its exit, all
/// on a new thread.
pub(super) fn launch(
    unit: &'static str,
    mut command: CommandSpec,
    start_check: Option<StartCheck>,
    log: ProcessLog,
    events: mpsc::Sender<ChildEvent>,
) -> io::Result<()> {
    on_thread(move || {
        let checked = start_check.map_or(Ok(()), |start_check| start_check(&mut command));
        let last = match checked {
            Ok(()) => run(unit, command, &log, &events).unwrap_or_else(ChildEvent::NotSpawned),
            Err(StartRefusal::NotYet(reason)) => ChildEvent::NotSpawned(io::Error::other(reason)),
            Err(refusal) => ChildEvent::Refused(refusal),
        };
        // If the supervisor task has ended, nothing needs the events.
        events.blocking_send(last).ok();
    })
}

/// Starts the command, reports that, and returns its exit.
fn run(
    unit: &str,
    command: CommandSpec,
    log: &ProcessLog,
    events: &mpsc::Sender<ChildEvent>,
) -> io::Result<ChildEvent> {
    let log = open(log)?;
    if let Some(keeper) = keeper::get() {
        let process = kept::spawn(keeper, unit, command)?;
        let child = Child::kept(&process).inspect_err(|_| {
            kept::collect(keeper, unit);
        })?;
        events.blocking_send(ChildEvent::Spawned(child)).ok();
        return Ok(follow_kept(keeper, unit, process, Some(log)));
    }
    let Started { mut process, child, log } = spawn(&command, log)?;
    // If undelivered, the handle is dropped, which kills the child: the wait below always ends.
    events.blocking_send(ChildEvent::Spawned(child)).ok();
    let exit = exit_of(process.wait().ok());
    let last_lines = log.recv_timeout(DRAIN_TIMEOUT).unwrap_or_default();
    Ok(ChildEvent::Exited { exit, last_lines })
}

/// Takes the process that an earlier `musterd` has left for a unit, with its note. Logs its output from now on, and
/// reports its exit.
pub(super) fn inherit(
    unit: &'static str,
    log: ProcessLog,
    events: mpsc::Sender<ChildEvent>,
) -> io::Result<Option<(Child, StartNote)>> {
    let Some(keeper) = keeper::get() else { return Ok(None) };
    let Some(process) = keeper.claim(unit) else { return Ok(None) };
    let child = Child::kept(&process)?;
    // An empty note differs from every start.
    let note = serde_json::from_str(&process.note).unwrap_or_default();
    on_thread(move || {
        let log = open(&log).inspect_err(|error| {
            warn!(unit, error = chain(error), "the output of a unit is dropped until its restart");
        });
        events.blocking_send(follow_kept(keeper, unit, process, log.ok())).ok();
    })?;
    Ok(Some((child, note)))
}

/// Reports what differs between an inherited process and a start now. Whatever cannot be compared counts as a change.
pub(super) fn compare(
    pid: u32,
    note: StartNote,
    check: Option<TakeoverCheck>,
    events: mpsc::Sender<ChildEvent>,
) -> io::Result<()> {
    on_thread(move || {
        let wanted = check.ok_or_else(|| io::Error::other("it cannot be taken over"));
        let changes = wanted.and_then(|check| {
            let command = check(&note)?;
            note.changes(pid, &command.program, command.note)
        });
        let changes = changes.unwrap_or_else(|error| vec![chain(&error)]);
        events.blocking_send(ChildEvent::Compared(changes)).ok();
    })
}

/// Copies the output of a child of `muster-init`, and returns its exit.
fn follow_kept(
    keeper: &Keeper,
    unit: &str,
    process: KeptProcess,
    log: Option<LogWriter>,
) -> ChildEvent {
    let last_lines = match output::copy(process.output, log) {
        Ok(lines) => {
            kept::wait(&process.pidfd);
            lines.recv_timeout(DRAIN_TIMEOUT).unwrap_or_default()
        }
        // It would block on its pipe, so `collect` stops it.
        Err(error) => vec![format!("musterd cannot read its output: {error}")],
    };
    ChildEvent::Exited { exit: exit_of(kept::collect(keeper, unit)), last_lines }
}

struct Started {
    process: process::Child,
    child: Child,
    log: Receiver<Vec<String>>,
}

fn open(log: &ProcessLog) -> io::Result<LogWriter> {
    log.writer().map_err(|e| {
        io::Error::new(e.kind(), format!("cannot open its log {}: {e}", log.path().display()))
    })
}

/// Starts a child of this thread.
fn spawn(command: &CommandSpec, log: LogWriter) -> io::Result<Started> {
    let (mut process, output) = command.build()?;
    kill_with_parent(&mut process);
    let lifeline = Lifeline::tie(&mut process)?;
    let last_lines = output::copy(output, Some(log))?;
    let mut process = process.spawn()?; // the builder holds the pipe's write end until return
    let fd = match rustix::process::pidfd_open(Pid::from_child(&process), PidfdFlags::empty()) {
        Ok(fd) => fd,
        Err(error) => {
            process.kill()?;
            process.wait()?;
            return Err(io::Error::other(format!(
                "pidfd_open: {error}; it needs Linux 5.3, and a sandbox must allow it"
            )));
        }
    };
    let child = Child { pid: process.id(), fd, is_kept: false, _lifeline: lifeline };
    Ok(Started { process, child, log: last_lines })
}

/// A process that a start check runs before the supervised one, with the same log. Dropping it kills it.
pub(crate) struct TemporaryProcess(Started);

impl TemporaryProcess {
    /// Time between SIGTERM and SIGKILL.
    const STOP_TIMEOUT: Duration = Duration::from_secs(30);

    pub(crate) fn start(command: &CommandSpec, log: &ProcessLog) -> io::Result<Self> {
        spawn(command, open(log)?).map(Self)
    }

    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.0.process.try_wait(), Ok(None))
    }

    /// Ends the process, and returns its last lines. Blocks.
    pub(crate) fn stop(self) -> io::Result<Vec<String>> {
        let Started { mut process, child, log } = self.0;
        child.signal(Signal::TERM);
        let last_lines = log.recv_timeout(Self::STOP_TIMEOUT).unwrap_or_default();
        drop(child);
        process.wait().map(|_| last_lines)
    }
}

fn exit_of(status: Option<ExitStatus>) -> ProcessExit {
    match status.map_or_default(|status| (status.code(), status.signal())) {
        (Some(code), _) => ProcessExit::Code(code),
        (None, Some(signal)) => ProcessExit::Signal(signal),
        (None, None) => ProcessExit::Unknown,
    }
}
