//! Signals that `muster-init` waits for: the end of its child, its heartbeats, and requests to stop.

use std::io::{self, ErrorKind, Read as _};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use muster_boot::{HEARTBEAT, REPRIEVE};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::Signal;
use signal_hook::consts::{SIGCHLD, SIGINT, SIGTERM};
use signal_hook::low_level::pipe;

/// Installed handlers. Each writes to a socket of its own, which `poll` can wait for.
#[derive(Debug)]
pub(crate) struct SignalHandlers {
    sockets: [(Option<Signal>, UnixStream); 3],
    heartbeats: UnixStream,
    reprieves: UnixStream,
}

impl SignalHandlers {
    pub(crate) fn install() -> io::Result<Self> {
        let socket = |number| {
            let (ours, handler) = UnixStream::pair()?;
            ours.set_nonblocking(true)?;
            pipe::register(number, handler)?;
            io::Result::Ok(ours)
        };
        let sockets = [
            (None, socket(SIGCHLD)?),
            (Some(Signal::TERM), socket(SIGTERM)?),
            (Some(Signal::INT), socket(SIGINT)?),
        ];
        Ok(Self {
            sockets,
            heartbeats: socket(HEARTBEAT.as_raw())?,
            reprieves: socket(REPRIEVE.as_raw())?,
        })
    }

    /// Returns true if a heartbeat has arrived since the last call.
    pub(crate) fn take_heartbeat(&mut self) -> io::Result<bool> {
        drain(&mut self.heartbeats)
    }

    /// Returns true if a reprieve has arrived since the last call.
    pub(crate) fn take_reprieve(&mut self) -> io::Result<bool> {
        drain(&mut self.reprieves)
    }

    /// Waits for a signal. Returns the one that asks to stop; `None` if a child has ended, if `other` is readable, or if
    /// the time is up. May return `None` too early.
    pub(crate) fn wait(
        &mut self,
        limit: Option<Duration>,
        other: &impl AsFd,
    ) -> io::Result<Option<Signal>> {
        let limit = limit.map(Timespec::try_from).transpose().map_err(io::Error::other)?;
        // Heartbeats and reprieves interrupt the call.
        let mut polled: Vec<_> =
            self.sockets.iter().map(|(_, socket)| PollFd::new(socket, PollFlags::IN)).collect();
        polled.push(PollFd::new(other, PollFlags::IN));
        match poll(&mut polled, limit.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for (signal, socket) in &mut self.sockets {
            if drain(socket)? && signal.is_some() {
                return Ok(*signal);
            }
        }
        Ok(None)
    }
}

/// Returns true if the handler has written since the last call.
fn drain(socket: &mut UnixStream) -> io::Result<bool> {
    let mut has_read = false;
    loop {
        match socket.read(&mut [0; 64]) {
            Ok(0) => return Ok(has_read),
            Ok(_) => has_read = true,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(has_read),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
