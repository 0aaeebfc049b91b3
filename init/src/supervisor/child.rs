//! One child process, spawned and waited for by its own operating system thread.
//!
//! A child must not outlive this process, however this process ends: a left-over etcd would block
//! the ports and the data of the next one. So the kernel kills it with us (`PR_SET_PDEATHSIG`).
//! That signal fires when the *thread* that spawned the child ends, and the runtime's threads come
//! and go. Therefore the spawning thread also waits for the child, and ends before it only if the
//! whole process does. Signals go through a pidfd, which cannot refer to another process that
//! reuses the pid.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::io::{self, PipeReader, Read};
use std::os::fd::OwnedFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{self, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use muster_boot::kill_with_parent;
use rustix::process::{Pid, PidfdFlags, Signal};
use tokio::sync::mpsc;

use super::lifeline::Lifeline;
use super::privileges::{Privileges, limit_writes};
use super::step::ProcessExit;
use crate::logs::{LastLines, LogWriter, ProcessLog};

/// Number of last output lines reported with an exit.
const LAST_LINES: usize = 20;

/// Time limit for draining the log after the process exited: a grandchild may hold the other end
/// of the pipe open indefinitely.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The command to run. The environment is exactly this one; nothing is inherited.
#[derive(Clone, PartialEq, Eq)]
pub struct CommandSpec {
    /// Absolute path of the executable.
    pub program: PathBuf,
    /// Visible to every user of the machine: never put a secret here.
    pub arguments: Vec<OsString>,
    /// Visible to root and the process's user only.
    pub environment: BTreeMap<OsString, OsString>,
    /// Working directory.
    pub directory: PathBuf,
    pub privileges: Privileges,
    /// The only directories in which it may change anything. `None` leaves that to its privileges.
    pub writable: Option<Vec<PathBuf>>,
}

impl fmt::Debug for CommandSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { program, arguments, .. } = self;
        f.debug_struct("CommandSpec")
            .field("program", program)
            .field("arguments", arguments)
            .finish_non_exhaustive()
    }
}

/// Reason for refusing a start. Final until another command is requested, except for the last one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartRefusal {
    /// The data that the process must continue from is gone.
    #[error("{0}")]
    DataLost(String),
    /// Anything else.
    #[error("{0}")]
    Forbidden(String),
    /// Time may resolve it: the start is tried again soon. Not final.
    #[error("{0}")]
    NotYet(String),
}

/// Check that runs before every start, restarts included. May read and write files, and adapt the
/// command to the program that it finds.
pub type StartCheck = Arc<dyn Fn(&mut CommandSpec) -> Result<(), StartRefusal> + Send + Sync>;

/// Events from the child's thread, in this order: one of the first three, then `Exited` after
/// `Spawned`.
pub(super) enum ChildEvent {
    Spawned(Child),
    NotSpawned(io::Error),
    Refused(StartRefusal),
    Exited { exit: ProcessExit, last_lines: Vec<String> },
}

/// A running child. Dropping it kills the process.
pub(super) struct Child {
    pub(super) pid: u32,
    fd: OwnedFd,
    _lifeline: Option<Lifeline>,
}

impl Child {
    /// Sends a signal. It is no error if the process has already exited.
    pub(super) fn signal(&self, signal: Signal) {
        rustix::process::pidfd_send_signal(&self.fd, signal).ok();
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

impl fmt::Debug for Child {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Child").field("pid", &self.pid).finish_non_exhaustive()
    }
}

/// Runs the start check, starts the command in its own process group and waits for its exit, all
/// on a new thread.
pub(super) fn launch(
    mut command: CommandSpec,
    start_check: Option<StartCheck>,
    log: ProcessLog,
    events: mpsc::Sender<ChildEvent>,
) -> io::Result<()> {
    let body = move || {
        // If the supervisor task has ended, nothing needs the events.
        if let Err(refusal) = start_check.map_or(Ok(()), |start_check| start_check(&mut command)) {
            events
                .blocking_send(match refusal {
                    StartRefusal::NotYet(reason) => {
                        ChildEvent::NotSpawned(io::Error::other(reason))
                    }
                    refusal => ChildEvent::Refused(refusal),
                })
                .ok();
            return;
        }
        match spawn(command, &log) {
            Ok(started) => wait_for_exit(started, &events),
            Err(error) => {
                events.blocking_send(ChildEvent::NotSpawned(error)).ok();
            }
        }
    };
    thread::Builder::new().name("child".to_owned()).spawn(body).map(drop)
}

struct Started {
    process: process::Child,
    child: Child,
    log: std::sync::mpsc::Receiver<Vec<String>>,
}

fn spawn(command: CommandSpec, log: &ProcessLog) -> io::Result<Started> {
    let log = log.writer().map_err(|e| {
        io::Error::new(e.kind(), format!("cannot open its log {}: {e}", log.path().display()))
    })?;
    let (output, input) = io::pipe()?;
    let mut process = process::Command::new(command.program);
    process
        .args(command.arguments)
        .env_clear()
        .envs(command.environment)
        .current_dir(command.directory)
        .stdin(Stdio::null())
        .stdout(input.try_clone()?)
        .stderr(input)
        .process_group(0);
    command.privileges.apply_to(&mut process);
    if let Some(writable) = &command.writable {
        limit_writes(&mut process, writable)?;
    }
    kill_with_parent(&mut process);
    let lifeline = Lifeline::tie(&mut process)?;
    let (done, last_lines) = sync_channel(1);
    thread::Builder::new().name("child-log".to_owned()).spawn(move || {
        done.send(copy_output(output, log)).ok(); // no receiver if the start failed
    })?;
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
    let child = Child { pid: process.id(), fd, _lifeline: lifeline };
    Ok(Started { process, child, log: last_lines })
}

/// A process that a start check runs before the supervised one, with the same log. Dropping it kills it.
pub(crate) struct TemporaryProcess(Started);

impl TemporaryProcess {
    /// Time between SIGTERM and SIGKILL.
    const STOP_TIMEOUT: Duration = Duration::from_secs(30);

    pub(crate) fn start(command: CommandSpec, log: &ProcessLog) -> io::Result<Self> {
        spawn(command, log).map(Self)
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

/// Reports the start, waits for the process to exit and reports the exit.
fn wait_for_exit(started: Started, events: &mpsc::Sender<ChildEvent>) {
    let Started { mut process, child, log } = started;
    // If undelivered, the handle is dropped, which kills the child: the wait below always ends.
    events.blocking_send(ChildEvent::Spawned(child)).ok();
    let exit = process.wait().map_or(ProcessExit::Unknown, exit_of);
    let last_lines = log.recv_timeout(DRAIN_TIMEOUT).unwrap_or_default();
    events.blocking_send(ChildEvent::Exited { exit, last_lines }).ok();
}

fn exit_of(status: ExitStatus) -> ProcessExit {
    match (status.code(), status.signal()) {
        (Some(code), _) => ProcessExit::Code(code),
        (None, Some(signal)) => ProcessExit::Signal(signal),
        (None, None) => ProcessExit::Unknown,
    }
}

/// Copies the output into the log and returns the last lines. Ignores failed writes: a full disk
/// must not block the process through a full pipe.
fn copy_output(mut output: PipeReader, mut log: LogWriter) -> Vec<String> {
    let mut last = LastLines::new(LAST_LINES);
    let mut piece = vec![0; 32 << 10];
    loop {
        match output.read(&mut piece) {
            Ok(0) => break,
            Ok(read) => {
                last.feed(&piece[..read]);
                log.write(&piece[..read]).ok();
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => break,
        }
    }
    last.finish()
}
