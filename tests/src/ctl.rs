//! `musterctl` as an operator runs it.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// Returns the path of a binary under test: in `$MUSTER_BIN`, or in the build of the test itself.
pub fn binary(name: &str) -> Result<PathBuf> {
    let dir = match std::env::var_os("MUSTER_BIN") {
        Some(dir) => PathBuf::from(dir),
        None => profile_directory()?,
    };
    let path = dir.join(name);
    ensure!(path.exists(), "{} is missing: run `deploy/cargo.sh build --bins`", path.display());
    Ok(path)
}

/// Returns the directory of the build that this program belongs to, such as `target/debug`.
/// Cargo puts programs into it, and test binaries into its `build/CRATE/HASH/out`.
pub(crate) fn profile_directory() -> Result<PathBuf> {
    let program = std::env::current_exe()?;
    let found = program.ancestors().find(|directory| directory.join("build").is_dir());
    found.map(Path::to_owned).with_context(|| format!("{} is in no build", program.display()))
}

/// Exit code and output of a finished command.
#[derive(Debug, Clone)]
pub struct CommandOutput {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl CommandOutput {
    pub fn of(output: &Output) -> Self {
        Self {
            code: output.status.code(),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Returns standard output if the command succeeded.
    pub fn success(self) -> Result<String> {
        ensure!(self.code == Some(0), "exit code {:?}: {}{}", self.code, self.out, self.err);
        Ok(self.out)
    }

    /// Returns standard output as JSON if the command succeeded.
    pub fn json(self) -> Result<Value> {
        let out = self.success()?;
        serde_json::from_str(&out).with_context(|| format!("not JSON: {out}"))
    }

    /// Returns standard error if the command failed with `code`.
    pub fn failure(self, code: i32) -> Result<String> {
        ensure!(
            self.code == Some(code),
            "exit code {:?} instead of {code}: {}{}",
            self.code,
            self.out,
            self.err
        );
        Ok(self.err)
    }
}

/// Runs `command` and waits for its end.
pub fn output_of(command: &mut Command) -> Result<CommandOutput> {
    Ok(CommandOutput::of(&command.output().with_context(|| format!("run {command:?}"))?))
}
