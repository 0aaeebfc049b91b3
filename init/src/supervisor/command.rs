//! The description of a process, and the checks before it runs.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::io::{self, PipeReader};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;

use super::privileges::{Privileges, limit_writes};
use super::start_note::StartNote;

/// The command to run. The environment is exactly this one; nothing is inherited.
#[derive(Clone, PartialEq, Eq)]
pub struct CommandSpec {
    /// Absolute path of the executable.
    pub program: PathBuf,
    /// Visible to every user of the machine: never put a secret here.
    pub arguments: Vec<OsString>,
    /// Visible to root and the process's user only.
    pub environment: BTreeMap<OsString, OsString>,
    /// Working directory.
    pub directory: PathBuf,
    pub privileges: Privileges,
    /// The only directories in which it may change anything. `None` leaves that to its privileges.
    pub writable: Option<Vec<PathBuf>>,
    /// For the next `musterd`. The start check fills it in.
    pub note: StartNote,
}

impl fmt::Debug for CommandSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { program, arguments, .. } = self;
        f.debug_struct("CommandSpec")
            .field("program", program)
            .field("arguments", arguments)
            .finish_non_exhaustive()
    }
}

/// Reason for refusing a start. Final until another command is requested, except for the last one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartRefusal {
    /// The data that the process must continue from is gone.
    #[error("{0}")]
    DataLost(String),
    /// Anything else.
    #[error("{0}")]
    Forbidden(String),
    /// Time may resolve it: the start is tried again soon. Not final.
    #[error("{0}")]
    NotYet(String),
}

/// Check that runs before every start, restarts included. May read and write files, and adapt the
/// command to the program that it finds.
pub type StartCheck = Arc<dyn Fn(&mut CommandSpec) -> Result<(), StartRefusal> + Send + Sync>;

/// Takes the place of the start check while the process of an earlier `musterd` runs. Gets the note of that process,
/// and returns the command with which the unit would start now. Must not disturb the process.
pub type TakeoverCheck = Arc<dyn Fn(&StartNote) -> io::Result<CommandSpec> + Send + Sync>;

impl CommandSpec {
    /// Returns a note that has this command, apart from its program.
    pub fn describe(&self) -> StartNote {
        let mut note = StartNote::default();
        for argument in self.arguments.iter().map(|argument| argument.to_string_lossy()) {
            let name = argument.split('=').next().unwrap_or_default();
            note.add(name, argument.as_bytes());
        }
        for (name, value) in &self.environment {
            note.add(&name.to_string_lossy(), value.as_encoded_bytes());
        }
        let filter = self.privileges.user().and(super::seccomp::FILTER.as_ref());
        let sandbox = format!("{:?}", (&self.directory, self.privileges, &self.writable, filter));
        note.add("its sandbox", sandbox.as_bytes());
        note
    }

    /// Returns the command in a process group of its own, and the pipe of both outputs.
    pub(super) fn build(&self) -> io::Result<(Command, PipeReader)> {
        let (output, input) = io::pipe()?;
        let mut process = Command::new(&self.program);
        process
            .args(&self.arguments)
            .env_clear()
            .envs(&self.environment)
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .stdout(input.try_clone()?)
            .stderr(input)
            .process_group(0);
        self.privileges.apply_to(&mut process);
        if let Some(writable) = &self.writable {
            limit_writes(&mut process, writable)?;
        }
        Ok((process, output))
    }
}
