//! User and privileges of a supervised process.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use landlock::{
    ABI, AccessFs, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _, path_beneath_rules,
};
use rustix::fs::Mode;
use rustix::thread::{CapabilitySet, CapabilitySets, Gid, Uid};

use super::seccomp;

/// Capabilities for packet filters, routes and low ports.
const NETWORK: CapabilitySet =
    CapabilitySet::NET_ADMIN.union(CapabilitySet::NET_RAW).union(CapabilitySet::NET_BIND_SERVICE);

/// Privileges of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Privileges {
    /// Those of this process, with its umask.
    Inherited,
    /// Those of this process, with the umask 022: the users of containers read the files that it creates.
    ContainerHost,
    /// This user and the group of the same number: no other group, no capability, `no_new_privs`, and a seccomp
    /// filter.
    User(u32),
    /// Like `User`, with the capabilities for networks. The programs that it starts have them too.
    Network(u32),
}

impl Privileges {
    /// Returns the user, unless it is that of this process.
    pub const fn user(self) -> Option<u32> {
        match self {
            Self::User(id) | Self::Network(id) => Some(id),
            Self::Inherited | Self::ContainerHost => None,
        }
    }

    /// Makes the command run with these privileges.
    pub fn apply_to(self, command: &mut Command) {
        if let Self::User(id) = self {
            // The standard library also drops the supplementary groups.
            command.uid(id).gid(id);
        }
        let filter = seccomp::FILTER.as_deref();
        let before_exec = move || {
            match self {
                Self::Inherited | Self::User(_) => {}
                Self::ContainerHost => {
                    rustix::process::umask(Mode::WGRP | Mode::WOTH);
                }
                Self::Network(id) => change_user(id, NETWORK)?,
            }
            if self.user().is_some() {
                rustix::thread::set_no_new_privs(true)?;
                // A kernel may have no filters. The process still has no other privileges.
                filter.and_then(|filter| seccompiler::apply_filter(filter).ok());
            }
            Ok(())
        };
        #[expect(unsafe_code, reason = "the only way to change a process between fork and exec")]
        // SAFETY: the closure only makes system calls. It allocates nothing and takes no lock.
        unsafe {
            command.pre_exec(before_exec);
        }
    }
}

/// Makes all files read-only for the command, except below these directories. Uses Landlock
/// (<https://docs.kernel.org/userspace-api/landlock.html>), and has no effect on a kernel without it.
pub(super) fn limit_writes(command: &mut Command, writable: &[PathBuf]) -> io::Result<()> {
    let writes = AccessFs::from_write(ABI::V3);
    let paths = writable.iter().map(AsRef::as_ref).chain([Path::new("/dev/null")]);
    let ruleset = Ruleset::default()
        .handle_access(writes)
        .and_then(Ruleset::create)
        .and_then(|ruleset| ruleset.add_rules(path_beneath_rules(paths, writes)));
    let mut ruleset = Some(ruleset.map_err(io::Error::other)?);
    let before_exec = move || match ruleset.take().map(landlock::RulesetCreated::restrict_self) {
        Some(Ok(_)) => Ok(()),
        _ => Err(io::Error::last_os_error()),
    };
    #[expect(unsafe_code, reason = "the only way to change a process between fork and exec")]
    // SAFETY: the closure only makes system calls. It allocates nothing and takes no lock.
    unsafe {
        command.pre_exec(before_exec);
    }
    Ok(())
}

/// Changes the user and the group of the only thread, and keeps these capabilities as ambient ones (capabilities(7)).
/// The standard library changes the user before `pre_exec`, and so would drop them.
fn change_user(id: u32, kept: CapabilitySet) -> rustix::io::Result<()> {
    let kept = rustix::thread::capabilities(None)?.permitted & kept;
    rustix::thread::set_keep_capabilities(true)?;
    rustix::thread::set_thread_groups(&[])?;
    rustix::thread::set_thread_gid(Gid::from_raw(id))?;
    rustix::thread::set_thread_uid(Uid::from_raw(id))?;
    let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: kept };
    rustix::thread::set_capabilities(None, sets)?;
    kept.iter().try_for_each(|one| rustix::thread::configure_capability_in_ambient_set(one, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_writes_only_below_its_directories() {
        let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let mut command = Command::new("sh");
        command.args(["-c", r#"ls "$1" >/dev/null && touch "$0/a" && ! touch "$1/a""#]);
        limit_writes(command.args([own.path(), other.path()]), &[own.path().into()]).unwrap();
        let output = command.output().unwrap();
        assert!(output.status.success(), "does the kernel have Landlock? {output:?}");
    }
}
