//! Failure of a command, and the exit code of each error. The text is the error's own.

use std::error::Error;
use std::{fmt, io};

use muster_types::error::chain;

use crate::client::CallError;
use crate::context::ContextError;
use crate::files::FileError;

/// Exit code of a failed command. `docs/reference/output.md` lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum ExitCode {
    Failed = 1,
    /// The code that clap uses for a wrong command line.
    Usage = 2,
    NotReady = 3,
    Unreachable = 4,
    Refused = 5,
    /// `EX_CONFIG` of sysexits.h.
    Config = 78,
}

/// Each exit code with its meaning.
pub(crate) const EXIT_CODES: [(u8, &str); 7] = [
    (0, "done; for health: healthy"),
    (ExitCode::Failed as u8, "failed; the message says why"),
    (
        ExitCode::Usage as u8,
        "wrong command line, --yes is needed, config diff differs, or a component is outdated",
    ),
    (ExitCode::NotReady as u8, "not ready or not healthy; try musterctl status"),
    (ExitCode::Unreachable as u8, "a node cannot be reached; try musterctl context show"),
    (ExitCode::Refused as u8, "refused: unknown key, role too low, wrong token"),
    (ExitCode::Config as u8, "the context or a configuration file is wrong"),
];

/// Error that ends a command.
pub(crate) trait CommandError: Error {
    fn exit_code(&self) -> ExitCode;
}

/// Error of a command that has shown or written its result, which lacks a part.
#[derive(Debug, thiserror::Error)]
#[error("the result is incomplete: {what}")]
pub(crate) struct Incomplete {
    what: String,
    code: ExitCode,
}

impl Incomplete {
    /// Fails with `code` if any part is `missing`.
    pub(crate) fn check(missing: &[String], code: ExitCode) -> Result<(), CommandFailure> {
        if missing.is_empty() {
            Ok(())
        } else {
            Err(Self { what: missing.join("\n"), code }.into())
        }
    }
}

impl CommandError for Incomplete {
    fn exit_code(&self) -> ExitCode {
        self.code
    }
}

/// Reason why a command failed.
#[derive(Debug)]
pub(crate) enum CommandFailure {
    Command(Box<dyn CommandError>),
    /// The output could not be written.
    Output(io::Error),
}

impl CommandFailure {
    pub(crate) fn exit_code(&self) -> ExitCode {
        match self {
            Self::Command(error) => error.exit_code(),
            Self::Output(_) => ExitCode::Failed,
        }
    }

    /// Returns true if the reader closed the pipe, as in `musterctl audit | head`.
    pub(crate) fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}

impl fmt::Display for CommandFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(error) => error.fmt(f),
            Self::Output(_) => f.write_str("write the output"),
        }
    }
}

impl Error for CommandFailure {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Command(error) => error.source(),
            Self::Output(error) => Some(error),
        }
    }
}

impl<E: CommandError + 'static> From<E> for CommandFailure {
    fn from(error: E) -> Self {
        Self::Command(Box::new(error))
    }
}

impl From<io::Error> for CommandFailure {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

impl CommandError for ContextError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Config
    }
}

impl CommandError for FileError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

impl CommandError for CallError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Unconfirmed(error) => error.exit_code(),
            Self::Context(_) | Self::NoEndpoint | Self::NoToken => ExitCode::Config,
            Self::Unreachable { .. }
            | Self::NoMachine { .. }
            | Self::OutcomeUnknown { .. }
            | Self::SilentNode { .. }
            | Self::Interrupted { .. } => ExitCode::Unreachable,
            Self::SeveralNodes { .. } | Self::TooManyNodes { .. } => ExitCode::Usage,
            Self::Refused { .. } => ExitCode::Refused,
            Self::NotReady { .. } | Self::NoCluster { .. } => ExitCode::NotReady,
            Self::NoSuchNode { .. }
            | Self::SharedAddress { .. }
            | Self::Failed { .. }
            | Self::InvalidReply { .. } => ExitCode::Failed,
        }
    }
}

/// First line of an error and its causes: the failure without possible causes and next step.
pub(crate) fn summary(error: &dyn Error) -> String {
    chain(error).lines().next().unwrap_or_default().to_owned()
}
