//! `muster-init` starts the `musterd` of the chosen slot, and returns to the last good one when a new release
//! fails. It keeps the units and sockets of one `musterd` for the next. It does nothing else, so that it rarely needs a
//! new version.

mod args;
mod child;
mod guard;
mod kept;
mod report;
mod signals;
mod watchdog;

use std::io::{self, Write as _};
use std::process::ExitCode;

use muster_types::error::chain;

use crate::args::{HELP, InitInvocation};
use crate::guard::BootGuard;
use crate::report::report;

/// Exit code of a wrong command line, as that of `musterd`.
const USAGE: u8 = 2;

/// Exit code when the system refuses a resource (`EX_OSERR`), as that of `musterd`.
const SYSTEM: u8 = 71;

fn main() -> ExitCode {
    let args = match InitInvocation::parse(std::env::args_os().skip(1)) {
        Ok(InitInvocation::Run(args)) => args,
        Ok(InitInvocation::Help) => return print(HELP),
        Ok(InitInvocation::Version) => {
            return print(&format!("muster-init {}", muster_types::VERSION));
        }
        Err(error) => {
            report(&chain(&error));
            return ExitCode::from(USAGE);
        }
    };
    match BootGuard::new(args).and_then(BootGuard::run) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            report(&format!("cannot watch musterd: {error}"));
            ExitCode::from(SYSTEM)
        }
    }
}

fn print(text: &str) -> ExitCode {
    match writeln!(io::stdout(), "{text}") {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}
