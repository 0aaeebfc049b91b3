//! Children that do not outlive the process that started them.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::process::Signal;

/// Makes the kernel kill the child when the thread that spawned it ends (`PR_SET_PDEATHSIG`).
pub fn kill_with_parent(command: &mut Command) {
    let us = rustix::process::getpid();
    let before_exec = move || {
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have died between the fork and the call above.
        if rustix::process::getppid() == Some(us) {
            Ok(())
        } else {
            Err(io::Error::from_raw_os_error(rustix::io::Errno::SRCH.raw_os_error()))
        }
    };
    #[expect(unsafe_code, reason = "the only way to set a death signal between fork and exec")]
    // SAFETY: between fork and exec the closure makes two system calls and builds an error from a
    // number: it allocates nothing, takes no lock and touches no memory of other threads.
    unsafe {
        command.pre_exec(before_exec);
    }
}
