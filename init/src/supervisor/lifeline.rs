//! Ends the processes of a script. Signals reach only the script itself, so a wrapper without `exec` would leave its
//! program running.
//!
//! The script inherits the reading end of a pipe, whose owner is its process group. When the writing end closes, as it does
//! at any end of the script's parent, the kernel sends that group the pipe's signal (`F_SETSIG` in fcntl(2)).

use std::fs::File;
use std::io::{self, PipeWriter, Read as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// From `asm-generic/fcntl.h`. The crate `libc` lacks it.
const F_SETSIG: libc::c_int = 10;

/// Dropping it kills the process group of the command.
#[derive(Debug)]
pub(super) struct Lifeline {
    writer: PipeWriter,
}

impl From<Lifeline> for OwnedFd {
    fn from(lifeline: Lifeline) -> Self {
        lifeline.writer.into()
    }
}

impl Lifeline {
    /// Ties a command that leads its own process group. `None` if it is no script: a unit's own program decides which of
    /// its children outlive it.
    pub(super) fn tie(command: &mut Command) -> io::Result<Option<Self>> {
        let mut start = [0; 2];
        // The spawn reports a program that cannot be run.
        let read =
            File::open(command.get_program()).and_then(|mut file| file.read_exact(&mut start));
        if read.is_err() || start != *b"#!" {
            return Ok(None);
        }
        let (reader, writer) = io::pipe()?;
        let before_exec = move || {
            let group = rustix::process::getpid().as_raw_nonzero().get();
            let settings = [
                (libc::F_SETOWN, -group),
                (F_SETSIG, libc::SIGKILL),
                (libc::F_SETFL, libc::O_ASYNC),
                (libc::F_SETFD, 0),
            ];
            for (setting, value) in settings {
                #[expect(unsafe_code, reason = "rustix cannot set the owner of a file")]
                // SAFETY: the descriptor is open, and each of these settings takes one integer.
                if unsafe { libc::fcntl(reader.as_raw_fd(), setting, value) } == -1 {
                    return Err(io::Error::last_os_error());
                }
            }
            Ok(())
        };
        #[expect(unsafe_code, reason = "the only way to change a process between fork and exec")]
        // SAFETY: the closure only makes system calls. It allocates nothing and takes no lock.
        unsafe {
            command.pre_exec(before_exec);
        }
        Ok(Some(Self { writer }))
    }
}
