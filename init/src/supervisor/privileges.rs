//! User and privileges of a supervised process.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::fs::Mode;

/// Privileges of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Privileges {
    /// Those of this process, with its umask.
    Inherited,
    /// Those of this process, with the umask 022: the users of containers read the files that it creates.
    ContainerHost,
    /// This user and the group of the same number: no other group, no capability, `no_new_privs`.
    User(u32),
}

impl Privileges {
    /// Makes the command run with these privileges.
    pub fn apply_to(self, command: &mut Command) {
        if let Self::User(id) = self {
            // The standard library also drops the supplementary groups.
            command.uid(id).gid(id);
        }
        let before_exec = move || {
            match self {
                Self::Inherited => {}
                Self::ContainerHost => {
                    rustix::process::umask(Mode::WGRP | Mode::WOTH);
                }
                Self::User(_) => rustix::thread::set_no_new_privs(true)?,
            }
            Ok(())
        };
        #[expect(unsafe_code, reason = "the only way to change a process between fork and exec")]
        // SAFETY: the closure makes at most one system call. It allocates nothing and takes no lock.
        unsafe {
            command.pre_exec(before_exec);
        }
    }
}
