//! Fatal errors of `musterd`, and the exit code of each (listed in docs/reference/musterd.md).

use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use muster_config::ConfigError;

pub use muster_storage::REINITIALISE;
use muster_types::error::chain;

/// Reason for an exit of `musterd` that was not requested.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    #[error("cannot read the configuration {}", path.display())]
    ReadConfig { path: PathBuf, source: io::Error },
    #[error("invalid configuration {}; nothing was changed", path.display())]
    Config { path: PathBuf, source: ConfigError },
    #[error("{0}")]
    Machine(String),
    /// This node must not take part. `reason` is for the cluster, and `message` adds the steps on this machine.
    #[error("{message}")]
    Unfit { reason: &'static str, message: String },
    #[error("state directory {}: {problem}", path.display())]
    StateDir { path: PathBuf, problem: String },
    /// Like `StateDir`, for a fault that may pass: it is locked, or its disk is full, read-only or not mounted.
    #[error("state directory {}: {problem}", path.display())]
    StateUnavailable { path: PathBuf, problem: String },
    #[error(
        "this node was removed from the cluster; to join as a new node, move {} away and start musterd\n\
         if it ran Kubernetes, pods may still run; reboot the machine to end them\n\
         on Muster OS, `musterctl os wipe` and then `musterctl apply-config` do both",
        .0.display()
    )]
    Removed(PathBuf),
    #[error("this machine is about to take a new identity in {}; start musterd", .0.display())]
    NewIdentity(PathBuf),
    /// Something that this machine may get later.
    #[error("{0}")]
    Missing(String),
    #[error("cannot start the runtime")]
    Runtime(#[source] io::Error),
    #[error("cannot {what}")]
    Start { what: &'static str, source: Box<dyn Error + Send + Sync> },
    #[error("Raft store failed; this node has stopped serving: {0}")]
    Store(String),
    #[error("task {0} exited unexpectedly")]
    TaskExited(&'static str),
    #[error("task {0} panicked")]
    TaskPanicked(&'static str),
}

impl FatalError {
    /// Wraps `source` as the failure of the start-up step `what`.
    pub fn start(what: &'static str, source: impl Error + Send + Sync + 'static) -> Self {
        Self::Start { what, source: Box::new(source) }
    }

    /// Reports `problem` with the state directory, which `cause` has caused.
    pub fn state(path: &Path, problem: String, cause: &(dyn Error + 'static)) -> Self {
        let path = path.to_owned();
        if may_pass(cause) {
            Self::StateUnavailable { path, problem }
        } else {
            Self::StateDir { path, problem }
        }
    }

    /// Returns true if the cause is the configuration or the machine, not `musterd`.
    pub const fn is_for_operator(&self) -> bool {
        match self {
            Self::ReadConfig { .. }
            | Self::Config { .. }
            | Self::Machine(_)
            | Self::Unfit { .. }
            | Self::Removed(_)
            | Self::NewIdentity(_)
            | Self::StateDir { .. }
            | Self::StateUnavailable { .. }
            | Self::Missing(_) => true,
            Self::Runtime(_)
            | Self::Start { .. }
            | Self::Store(_)
            | Self::TaskExited(_)
            | Self::TaskPanicked(_) => false,
        }
    }

    /// Formats the error for an operator: one line, plus one line for each configuration problem.
    pub fn operator_message(&self) -> String {
        match self {
            Self::Config { path, source } => {
                format!("{self}:\n{}", source.in_file(&path.display().to_string()))
            }
            other => chain(other),
        }
    }

    /// Returns the reason that the cluster shows for this node; `None` if it is no member any more. The advice is left
    /// out, because an operator must read all of it on the machine before acting.
    pub fn stop_reason(&self) -> Option<String> {
        let message = match self {
            Self::Removed(_) | Self::NewIdentity(_) => return None,
            Self::Unfit { reason, .. } => (*reason).to_owned(),
            Self::Store(why) => format!("its Raft store has failed: {why}"),
            // The problems quote the file, which readers of the cluster may not see.
            Self::Config { .. } => self.to_string(),
            other => chain(other),
        };
        let cause = message.split(REINITIALISE).next()?.lines().next()?;
        Some(cause.trim_end_matches([';', ' ']).to_owned())
    }

    /// Exit code as in sysexits.h. 78 (`EX_CONFIG`): configuration or machine must be fixed first, a
    /// restart cannot help. 75 (`EX_TEMPFAIL`): a later start may succeed. 74 (`EX_IOERR`): store
    /// failed. 70 (`EX_SOFTWARE`): task exited. 71 (`EX_OSERR`): other.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Store(_) => 74,
            Self::TaskExited(_) | Self::TaskPanicked(_) => 70,
            Self::Runtime(_) | Self::Start { .. } => 71,
            Self::StateUnavailable { .. } | Self::Missing(_) => 75,
            Self::ReadConfig { source, .. } if may_pass(source) => 75,
            Self::ReadConfig { .. }
            | Self::Config { .. }
            | Self::Machine(_)
            | Self::Unfit { .. }
            | Self::Removed(_)
            | Self::NewIdentity(_)
            | Self::StateDir { .. } => 78,
        })
    }
}

/// Returns true if a file operation failed for a reason that may pass: the disk is full, read-only,
/// not mounted or does not answer. Not if the file itself is wrong.
fn may_pass(error: &(dyn Error + 'static)) -> bool {
    let io_error = iter::successors(Some(error), |&error| error.source())
        .find_map(|error| error.downcast_ref::<io::Error>());
    io_error.is_some_and(|error| match error.kind() {
        ErrorKind::PermissionDenied
        | ErrorKind::AlreadyExists
        | ErrorKind::NotADirectory
        | ErrorKind::IsADirectory
        | ErrorKind::InvalidInput
        | ErrorKind::InvalidData
        | ErrorKind::InvalidFilename
        | ErrorKind::UnexpectedEof
        | ErrorKind::Unsupported
        // Text of this program.
        | ErrorKind::Other => false,
        _ => true,
    })
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn the_cluster_gets_the_cause_of_a_stop_without_the_advice() {
        let damaged = FatalError::Store(format!("raft/mark is corrupted; {REINITIALISE}"));
        let expected = "its Raft store has failed: raft/mark is corrupted";
        assert_eq!(damaged.stop_reason().as_deref(), Some(expected));
        assert_eq!(FatalError::Removed(PathBuf::new()).stop_reason(), None);
    }

    /// systemd starts a node again after every code but 78. A node whose configuration was on a disk
    /// that was mounted late stayed off.
    #[test]
    fn only_what_cannot_pass_ends_with_code_78() {
        let code = |errno: Errno| {
            let (path, source) = (PathBuf::from("/x"), io::Error::from(errno));
            let state = FatalError::state(&path, "problem".to_owned(), &source);
            let config = FatalError::ReadConfig { path, source };
            let codes = [state, config].map(|fatal| format!("{:?}", fatal.exit_code()));
            assert_eq!(codes[0], codes[1], "{errno}");
            codes[0].clone()
        };
        let (later, never) = (ExitCode::from(75), ExitCode::from(78));
        for errno in
            [Errno::NOENT, Errno::IO, Errno::NOSPC, Errno::ROFS, Errno::STALE, Errno::MFILE]
        {
            assert_eq!(code(errno), format!("{later:?}"), "{errno}");
        }
        for errno in [Errno::ACCESS, Errno::NOTDIR, Errno::ISDIR, Errno::NOTSUP] {
            assert_eq!(code(errno), format!("{never:?}"), "{errno}");
        }
    }
}
