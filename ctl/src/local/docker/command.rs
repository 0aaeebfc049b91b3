//! Runs the `docker` program, which knows the user's contexts and `DOCKER_HOST`.

use std::ffi::OsStr;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output, Stdio};

use muster_types::text::sanitize_within;

use super::error::DockerError;

/// Bytes of Docker's error to show.
const MAX_SAID: usize = 600;

/// One run of `docker`.
pub(super) struct DockerCommand {
    /// Completes "cannot …".
    action: &'static str,
    command: Command,
}

impl DockerCommand {
    pub(super) fn new(action: &'static str, arguments: &[&str]) -> Self {
        let mut command = Command::new("docker");
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self { action, command }
    }

    pub(super) fn with(mut self, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        self.command.args(arguments);
        self
    }

    /// Shields the program from Ctrl-C. The engine finishes a request without its client, and could so create
    /// something after the clean-up.
    pub(super) fn uninterrupted(mut self) -> Self {
        self.command.process_group(0);
        self
    }

    /// Returns the standard output.
    pub(super) fn text(mut self) -> Result<String, DockerError> {
        let output = self.command.output();
        Ok(String::from_utf8_lossy(&self.check(output)?.stdout).trim().to_owned())
    }

    pub(super) fn lines(self) -> Result<Vec<String>, DockerError> {
        Ok(self.text()?.lines().map(str::to_owned).collect())
    }

    pub(super) fn run(self) -> Result<(), DockerError> {
        self.text().map(drop)
    }

    /// Returns the standard output, followed by the standard error.
    pub(super) fn both_outputs(mut self) -> Result<Vec<u8>, DockerError> {
        let output = self.command.output();
        self.check(output).map(|output| [output.stdout, output.stderr].concat())
    }

    pub(super) fn run_with_input(mut self, input: &[u8]) -> Result<(), DockerError> {
        let output = self.command.stdin(Stdio::piped()).spawn().and_then(|mut child| {
            // A program that does not read has failed, and says why.
            child.stdin.take().map(|mut stdin| stdin.write_all(input));
            child.wait_with_output()
        });
        self.check(output).map(drop)
    }

    fn check(&self, output: io::Result<Output>) -> Result<Output, DockerError> {
        let said = match output {
            Ok(output) if output.status.success() => return Ok(output),
            Ok(output) if output.stderr.is_empty() => output.status.to_string(),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; "),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(DockerError::NotInstalled);
            }
            Err(error) => format!("docker: {error}"),
        };
        Err(DockerError::Command { action: self.action, said: sanitize_within(&said, MAX_SAID) })
    }
}
