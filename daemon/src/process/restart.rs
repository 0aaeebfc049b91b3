//! Restart of `musterd` after an orderly stop. `muster-init` starts it again. Without that, the process itself
//! continues with the program that is installed now, and a service manager sees no exit.

use std::env;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use muster_boot::{InitEnvironment, PLANNED_RESTART};
use tokio::sync::watch;

/// What restarts. A wider order replaces a narrower one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RestartScope {
    /// The next `musterd` takes over the units, if `muster-init` keeps them.
    Musterd,
    WithUnits,
}

/// The order to restart this process. Cloneable.
#[derive(Debug, Clone, Default)]
pub struct RestartOrder(watch::Sender<Option<RestartScope>>);

impl RestartOrder {
    /// Returns true for the first order.
    pub fn give(&self, scope: RestartScope) -> bool {
        let mut is_first = false;
        self.0.send_modify(|given| {
            is_first = given.is_none();
            *given = Some(scope).max(*given);
        });
        is_first
    }

    pub fn get(&self) -> Option<RestartScope> {
        *self.0.borrow()
    }

    pub async fn wait(&self) {
        self.0.subscribe().wait_for(Option::is_some).await.ok(); // this value has the sender
    }
}

/// The program of this process.
#[derive(Debug, Clone)]
pub struct CurrentExecutable(PathBuf);

impl CurrentExecutable {
    /// Returns the program. To be called at the start: the system no longer knows the path of a file that
    /// was replaced.
    pub fn current() -> io::Result<Self> {
        env::current_exe().map(Self)
    }

    /// Replaces this process by a new one with the same arguments, or returns the exit code with which
    /// `muster-init` starts one.
    pub fn restart(&self) -> io::Result<ExitCode> {
        if InitEnvironment::read(env::var_os).is_some() {
            return Ok(ExitCode::from(PLANNED_RESTART));
        }
        Err(Command::new(&self.0).args(env::args_os().skip(1)).exec())
    }
}
