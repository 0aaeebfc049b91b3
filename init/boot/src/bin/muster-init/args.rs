//! The command line of `muster-init`. Written by hand, so that the program stays small.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

/// Default of `--state-dir`, as that of `musterd`.
const STATE_DIR: &str = "/var/lib/muster";

pub(crate) const HELP: &str = "\
Starts musterd and watches it: the installed one, or the release that the node has switched to.
Returns to the last good release if a new one fails or the cluster does not confirm it in time.

Usage: muster-init [--state-dir DIR] -- PROGRAM [ARGUMENT]...

Options:
      --state-dir DIR  State directory of musterd, with its releases [default: /var/lib/muster]
  -h, --help           Print help
  -V, --version        Print version";

/// Request of the command line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum InitInvocation {
    Help,
    Version,
    Run(GuardArgs),
}

/// The program to start.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct GuardArgs {
    /// Absolute, because `musterd` may run elsewhere.
    pub(crate) state_dir: PathBuf,
    /// The installed program; absolute.
    pub(crate) program: PathBuf,
    pub(crate) arguments: Vec<OsString>,
}

/// Error of the command line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArgsError {
    #[error("unknown option {0:?}; the program to start comes after `--`")]
    Unknown(OsString),
    #[error("--state-dir needs a directory")]
    StateDir,
    #[error("no program to start; give it after `--`")]
    NoProgram,
    #[error("cannot make {path:?} absolute")]
    Path { path: PathBuf, source: io::Error },
}

impl InitInvocation {
    /// Parses the arguments after the name of this program.
    pub(crate) fn parse(mut arguments: impl Iterator<Item = OsString>) -> Result<Self, ArgsError> {
        let mut state_dir = PathBuf::from(STATE_DIR);
        loop {
            let argument = arguments.next().ok_or(ArgsError::NoProgram)?;
            match argument.to_str() {
                Some("-h" | "--help") => return Ok(Self::Help),
                Some("-V" | "--version") => return Ok(Self::Version),
                Some("--state-dir") => {
                    state_dir = arguments.next().ok_or(ArgsError::StateDir)?.into();
                }
                Some("--") => break,
                _ => return Err(ArgsError::Unknown(argument)),
            }
        }
        let program = PathBuf::from(arguments.next().ok_or(ArgsError::NoProgram)?);
        let (state_dir, program) = (absolute(&state_dir)?, absolute(&program)?);
        Ok(Self::Run(GuardArgs { state_dir, program, arguments: arguments.collect() }))
    }
}

fn absolute(path: &Path) -> Result<PathBuf, ArgsError> {
    std::path::absolute(path).map_err(|source| ArgsError::Path { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<InitInvocation, String> {
        let words = line.split_whitespace().map(OsString::from);
        InitInvocation::parse(words).map_err(|error| error.to_string())
    }

    #[test]
    fn options_of_musterd_come_after_the_dashes() {
        let Ok(InitInvocation::Run(args)) =
            parse("--state-dir /s -- /bin/musterd --state-dir /s --help")
        else {
            panic!("a valid line was rejected");
        };
        assert_eq!((args.state_dir, args.program), ("/s".into(), "/bin/musterd".into()));
        assert_eq!(args.arguments, ["--state-dir", "/s", "--help"]);
        assert_eq!(parse("--version"), Ok(InitInvocation::Version));
        assert!(parse("/bin/musterd").unwrap_err().contains("comes after `--`"));
        for line in ["", "--state-dir", "--state-dir /s --"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
