//! The start of a unit as a child of `muster-init`.
//!
//! The child of `musterd` forks again and ends. `muster-init` is a subreaper (`PR_SET_CHILD_SUBREAPER`), so it inherits the
//! second child. That one asks the kernel to kill it with its new parent, registers, and only then runs the program. So
//! whenever either of the two dies, no unit runs that nobody knows.

use std::io::{self, PipeReader};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, getpid, getppid, pidfd_open, set_parent_process_death_signal, setpgid,
};

use super::wire::{self, KeeperRequest};
use super::{Keeper, KeptProcess, ask};

/// Interval at which the second child looks whether the first has ended.
const PARENT_INTERVAL: Duration = Duration::from_micros(200);

impl Keeper {
    /// Makes the command a child of `muster-init`, in a process group of its own. Call it after all changes of the
    /// command's user, which would clear the death signal.
    pub fn adopt(&self, command: &mut Command) {
        let init = self.init;
        #[expect(unsafe_code, reason = "the only way to fork between fork and exec")]
        // SAFETY: the closure only makes system calls, in a process with one thread.
        unsafe {
            command.pre_exec(move || become_child_of(init));
        }
    }

    /// Starts a command that [`Self::adopt`] has prepared. `muster-init` closes `held` when the process ends.
    pub fn spawn(
        &'static self,
        mut command: Command,
        (unit, note): (&str, String),
        output: PipeReader,
        held: Option<OwnedFd>,
    ) -> io::Result<KeptProcess> {
        let body = wire::encode(&KeeperRequest::Keep { name: unit.to_owned(), note })?;
        let register = move || {
            let own = getpid();
            let pidfd = pidfd_open(own, PidfdFlags::empty())?;
            let descriptors: &[BorrowedFd<'_>] = match &held {
                Some(held) => &[pidfd.as_fd(), output.as_fd(), held.as_fd()],
                None => &[pidfd.as_fd(), output.as_fd()],
            };
            let pid = own.as_raw_nonzero().get().cast_unsigned();
            wire::send(self.socket.as_fd(), pid, &body, descriptors)
        };
        #[expect(unsafe_code, reason = "the only way to act between fork and exec")]
        // SAFETY: the closure only makes system calls. It allocates nothing and takes no lock.
        unsafe {
            command.pre_exec(register);
        }
        // It returns once the second child runs the program, or with that child's error.
        command.spawn()?.wait()?;
        let items = ask(&self.socket, &KeeperRequest::List)?;
        let item = items.into_iter().find(|item| item.body.name == unit);
        item.and_then(KeptProcess::of).ok_or_else(|| io::Error::other("muster-init has lost it"))
    }
}

/// Returns only in a new process, whose parent is `init`.
fn become_child_of(init: Pid) -> io::Result<()> {
    let first = getpid();
    #[expect(unsafe_code, reason = "rustix has no fork")]
    // SAFETY: this process has one thread. The parent ends without running any destructor.
    unsafe {
        match libc::fork() {
            -1 => return Err(io::Error::last_os_error()),
            0 => {}
            _ => libc::_exit(0),
        }
    }
    setpgid(None, None)?;
    while getppid() == Some(first) {
        std::thread::sleep(PARENT_INTERVAL);
    }
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // `muster-init` may have died before the call above.
    if getppid() == Some(init) { Ok(()) } else { Err(Errno::SRCH.into()) }
}
