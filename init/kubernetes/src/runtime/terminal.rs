//! A pseudoterminal for a child process. It passes bytes unchanged: the container's own terminal echoes and edits.

use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustix::io::{Errno, ioctl_fionbio, read, write};
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{OptionalActions, OutputModes, Winsize, tcgetattr, tcsetattr, tcsetwinsize};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, Interest, ReadBuf};
use tokio::process::Command;

/// Size of a terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TerminalSize {
    pub columns: u16,
    pub rows: u16,
}

/// The master side of a pseudoterminal. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct PseudoTerminal(Arc<AsyncFd<OwnedFd>>);

impl PseudoTerminal {
    /// Opens one as the standard input and output of `command`.
    pub(super) fn attach(command: &mut Command, size: TerminalSize) -> io::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = openpt(flags)?;
        unlockpt(&master)?;
        let peer = ioctl_tiocgptpeer(&master, flags)?;
        let mut modes = tcgetattr(&peer)?;
        modes.make_raw();
        // `ctr` turns the processing of output on again.
        modes.output_modes = OutputModes::empty();
        tcsetattr(&peer, OptionalActions::Now, &modes)?;
        command.stdin(peer.try_clone()?).stdout(peer);
        ioctl_fionbio(&master, true)?;
        #[expect(unsafe_code, reason = "tokio has no safe way to register a descriptor")]
        // SAFETY: an `OwnedFd` keeps one descriptor open until it is dropped, and nothing replaces it.
        let registered = unsafe { AsyncFd::register(master) };
        let terminal = Self(Arc::new(registered?));
        terminal.resize(size, None)?;
        Ok(terminal)
    }

    /// Sets the size, and notifies `process`. The kernel does not, because this is not its controlling terminal.
    pub(super) fn resize(&self, size: TerminalSize, process: Option<u32>) -> io::Result<()> {
        let size = Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(self.0.get_ref(), size)?;
        match process.and_then(|pid| Pid::from_raw(pid.try_into().ok()?)) {
            Some(pid) => Ok(kill_process(pid, Signal::WINCH)?),
            None => Ok(()),
        }
    }

    pub(super) async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let mut guard = self.0.ready(Interest::WRITABLE).await?;
            // After a hangup it stays ready, although a write may block.
            if guard.ready().is_write_closed() {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            if let Ok(written) = guard.try_io(|master| Ok(write(master.get_ref(), bytes)?)) {
                bytes = &bytes[written?..];
            }
        }
        Ok(())
    }
}

impl AsyncRead for PseudoTerminal {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut guard = ready!(self.0.poll_read_ready(context))?;
            let read =
                guard.try_io(|master| match read(master.get_ref(), buffer.initialize_unfilled()) {
                    // Linux reports the end of the other side as this error.
                    Err(Errno::IO) => Ok(0),
                    other => Ok(other?),
                });
            if let Ok(length) = read {
                return Poll::Ready(length.map(|length| buffer.advance(length)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

    use super::*;

    #[tokio::test]
    async fn a_child_has_a_terminal_that_is_resized_passes_bytes_unchanged_and_ends() {
        let script =
            "trap 'stty size; head -c 3; exit' WINCH; stty size; while sleep 0.05; do :; done";
        let mut command = Command::new("sh");
        command.args(["-c", script]).kill_on_drop(true);
        let size = TerminalSize { columns: 80, rows: 24 };
        let terminal = PseudoTerminal::attach(&mut command, size).unwrap();
        let child = command.spawn().unwrap();
        drop(command);
        let (mut output, mut text) = (BufReader::new(terminal.clone()), String::new());
        output.read_line(&mut text).await.unwrap();
        terminal.resize(TerminalSize { columns: 100, rows: 30 }, child.id()).unwrap();
        terminal.write_all(b"\x03\r\n").await.unwrap();
        output.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "24 80\n30 100\n\x03\r\n");
    }
}
