//! The units and sockets that `musterd` has given to this process, and the children that it inherits as a subreaper.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use muster_boot::BootSlot;
use muster_boot::keeper::wire::{self, KeeperMessage, KeeperRequest, KeptItem};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionread};
use rustix::net::{RecvFlags, sockopt};
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, pidfd_send_signal, set_child_subreaper, wait,
};

use crate::report::{print, report};

/// Time between SIGTERM and SIGKILL, and then for the kernel to end the units.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// Time limit for `musterd` to take a reply. It may hang.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Descriptors of a process that a reply has: its pidfd and its output.
const SHARED_DESCRIPTORS: usize = 2;

/// A process or a socket.
#[derive(Debug)]
struct Entry {
    item: KeptItem,
    pid: u32,
    descriptors: Vec<OwnedFd>,
    /// The slot of the `musterd` that has started it.
    slot: BootSlot,
}

impl Entry {
    /// Returns the pidfd of a process that was not seen to end.
    fn running(&self) -> Option<&OwnedFd> {
        self.descriptors.first().filter(|_| self.pid != 0 && self.item.exit.is_none())
    }
}

/// All that is kept.
#[derive(Debug)]
pub(crate) struct KeptItems {
    requests: OwnedFd,
    /// The other end. Each `musterd` gets a copy.
    input: OwnedFd,
    entries: BTreeMap<String, Entry>,
    /// The slot of the last `musterd`.
    slot: BootSlot,
    /// True if that one has sent a request.
    pub(crate) is_used: bool,
}

impl KeptItems {
    pub(crate) fn new() -> io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        let (requests, input) = wire::socket_pair()?;
        let entries = BTreeMap::new();
        Ok(Self { requests, input, entries, slot: BootSlot::Installed, is_used: false })
    }

    /// Returns the standard input for the `musterd` that starts next.
    pub(crate) fn input_for(&mut self, slot: BootSlot) -> io::Result<OwnedFd> {
        (self.slot, self.is_used) = (slot, false);
        self.input.try_clone()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns true if a unit runs that the `musterd` in this slot has started.
    pub(crate) fn has_unit_of(&self, slot: BootSlot) -> bool {
        self.entries.values().any(|entry| entry.slot == slot && entry.running().is_some())
    }

    /// Answers requests and reaps children, without waiting for either. Returns the status of `child` if it has ended.
    pub(crate) fn serve(&mut self, child: Option<Pid>) -> io::Result<Option<ExitStatus>> {
        let mut status_of_child = None;
        let mut questions = Vec::new();
        loop {
            // A process registers before it ends, and `musterd` asks for its status after that. So the ends are
            // collected after a question is read, and before the registrations are.
            let ended = reap()?;
            let later = self.read_requests()?;
            for (pid, status) in ended {
                if Some(pid) == child {
                    status_of_child = Some(ExitStatus::from_raw(status));
                }
                self.record_end(pid, status);
            }
            for question in std::mem::replace(&mut questions, later) {
                self.answer(question);
            }
            if questions.is_empty() {
                return Ok(status_of_child);
            }
        }
    }

    /// Stops all units, and closes all sockets.
    pub(crate) fn release_all(&mut self) -> io::Result<()> {
        self.serve(None)?;
        stop(&std::mem::take(&mut self.entries).into_values().collect::<Vec<_>>());
        self.serve(None).map(drop)
    }

    /// Keeps what is to be kept, and returns the other requests.
    fn read_requests(&mut self) -> io::Result<Vec<KeeperMessage<KeeperRequest>>> {
        let mut questions = Vec::new();
        loop {
            let message = match wire::receive(self.requests.as_fd(), RecvFlags::DONTWAIT) {
                Ok(Some(message)) => message,
                Ok(None) => return Ok(questions),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(questions),
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    report("musterd has sent a request that this version does not know");
                    continue;
                }
                Err(error) => return Err(error),
            };
            self.is_used = true;
            let KeeperMessage { pid, body: KeeperRequest::Keep { name, note }, descriptors } =
                message
            else {
                questions.push(message);
                continue;
            };
            let item = KeptItem { name: name.clone(), note, exit: None };
            let replaced =
                self.entries.insert(name, Entry { item, pid, descriptors, slot: self.slot });
            stop(replaced.as_slice());
        }
    }

    fn record_end(&mut self, pid: Pid, status: i32) {
        let pid = pid.as_raw_nonzero().get().cast_unsigned();
        // An entry that has ended earlier may have the same id.
        let mut entries = self.entries.values_mut();
        if let Some(entry) = entries.find(|entry| entry.pid == pid && entry.item.exit.is_none()) {
            entry.item.exit = Some(status);
            entry.descriptors.truncate(SHARED_DESCRIPTORS);
        }
    }

    fn answer(&mut self, question: KeeperMessage<KeeperRequest>) {
        let Some(socket) = question.descriptors.first() else { return };
        let sent = match question.body {
            KeeperRequest::Release { names } => {
                let released: Vec<_> =
                    names.iter().filter_map(|name| self.entries.remove(name)).collect();
                stop(&released);
                reply(socket, released.iter())
            }
            KeeperRequest::List | KeeperRequest::Keep { .. } => {
                reply(socket, self.entries.values())
            }
        };
        // The `musterd` that has asked may have ended.
        if let Err(error) = sent
            && error.kind() != ErrorKind::BrokenPipe
        {
            report(&format!("cannot answer musterd: {error}"));
        }
    }
}

/// Readable when a request waits.
impl AsFd for KeptItems {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.requests.as_fd()
    }
}

fn reply<'a>(socket: &OwnedFd, entries: impl Iterator<Item = &'a Entry>) -> io::Result<()> {
    sockopt::set_socket_timeout(socket, sockopt::Timeout::Send, Some(REPLY_TIMEOUT))?;
    for entry in entries {
        let shared = entry.descriptors.iter().take(SHARED_DESCRIPTORS);
        let shared: Vec<_> = shared.map(AsFd::as_fd).collect();
        wire::send(socket.as_fd(), entry.pid, &wire::encode(&entry.item)?, &shared)?;
    }
    Ok(())
}

/// Returns the children that have ended, each with its status.
fn reap() -> io::Result<Vec<(Pid, i32)>> {
    let mut ended = Vec::new();
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => ended.push((pid, status.as_raw())),
            Ok(None) | Err(Errno::CHILD) => return Ok(ended),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Ends the processes among these entries. Their last output goes to standard error, because no `musterd` will read it.
fn stop(entries: &[Entry]) {
    // The API server needs etcd for its last requests.
    let (last, first): (Vec<_>, Vec<_>) =
        entries.iter().partition(|entry| entry.item.name == "etcd");
    for group in [first, last] {
        end(&group.into_iter().filter_map(Entry::running).collect::<Vec<_>>());
    }
    for entry in entries.iter().filter(|entry| entry.pid != 0) {
        if let Some(Err(error)) = entry.descriptors.get(1).map(print_rest) {
            report(&format!("cannot print the last output of {}: {error}", entry.item.name));
        }
    }
}

fn end(processes: &[&OwnedFd]) {
    for signal in [Signal::TERM, Signal::KILL] {
        for pidfd in processes {
            // It fails only if the process has ended.
            pidfd_send_signal(pidfd, signal).ok();
        }
        let until = Instant::now() + STOP_TIMEOUT;
        for pidfd in processes {
            wait_for_end(pidfd, until);
        }
    }
}

fn wait_for_end(pidfd: &OwnedFd, until: Instant) {
    while let Ok(left) = Timespec::try_from(until.saturating_duration_since(Instant::now()))
        && poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&left)) == Err(Errno::INTR)
    {}
}

fn print_rest(output: &OwnedFd) -> io::Result<()> {
    // A child of the process may hold the pipe open.
    let length = ioctl_fionread(output)?;
    let mut rest = Vec::new();
    File::from(output.try_clone()?).take(length).read_to_end(&mut rest)?;
    let is_printed = rest.chunks(rustix::pipe::PIPE_BUF).all(print);
    if is_printed { Ok(()) } else { Err(ErrorKind::TimedOut.into()) }
}
