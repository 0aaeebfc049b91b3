//! Programs that the administrator has put next to `node.yaml`: the driver of the operating system, and checks of
//! rollouts. An operator can name one, but not supply one. docs/guide/drivers.md has their contract.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use muster_types::text::sanitize;
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Bytes at the end of standard error that are kept for the reason of a failure.
const MAX_OUTPUT: usize = 4 << 10;

/// A program that only the user of `musterd`, or root, can have written.
#[derive(Debug, Clone)]
pub struct HookProgram(PathBuf);

/// Error of a run.
#[derive(Debug, thiserror::Error)]
#[error("`{command}` failed: {reason}")]
pub struct HookError {
    command: String,
    reason: String,
    /// It was killed or took too long, so it may have had its effect.
    pub is_interrupted: bool,
}

/// A running hook. Dropping it kills the processes that it has started too.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // It has no id once it has ended.
        if let Some(id) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            kill_process_group(id, Signal::KILL).ok();
        }
    }
}

impl HookProgram {
    /// Finds the hook at a path below `directory`.
    pub fn find(directory: &Path, name: &str) -> Result<Self, String> {
        let path = directory.join(name);
        for part in path.ancestors().take_while(|part| part.starts_with(directory)) {
            let shown = part.display();
            let found = part
                .metadata()
                .map_err(|error| format!("{shown}: {error}; see docs/guide/drivers.md"))?;
            if ![0, geteuid().as_raw()].contains(&found.uid()) || found.mode() & 0o122 != 0o100 {
                return Err(format!(
                    "{shown} must belong to root, be executable, and be writable by root only"
                ));
            }
        }
        Ok(Self(path))
    }

    /// Finds the driver of the operating system.
    pub fn driver(directory: &Path) -> Result<Self, String> {
        let path = directory.join("driver");
        if path.try_exists().is_ok_and(|exists| !exists) {
            return Err(format!(
                "it has no driver, the program that reboots its machine or switches it off; install one of \
                 deploy/drivers there as {} (docs/guide/drivers.md)",
                path.display()
            ));
        }
        Self::find(directory, "driver")
    }

    /// Runs it. The reason of a failure is the last line of its standard error.
    pub async fn run(&self, arguments: &[&str], limit: Duration) -> Result<(), HookError> {
        let (reason, is_interrupted) = match timeout(limit, self.output(arguments)).await {
            Ok(Ok((status, _))) if status.success() => return Ok(()),
            Ok(Ok((status, errors))) => {
                let errors = String::from_utf8_lossy(&errors);
                let line =
                    errors.trim().lines().last().map_or_else(|| status.to_string(), sanitize);
                // A shell reports SIGHUP, SIGKILL and SIGTERM as 128 plus the number.
                (line, status.code().is_none_or(|code| [129, 137, 143].contains(&code)))
            }
            Ok(Err(error)) => (error.to_string(), false),
            Err(_) => (format!("it did not end within {} s", limit.as_secs()), true),
        };
        Err(HookError {
            command: format!("{} {}", self.0.display(), arguments.join(" ")),
            reason,
            is_interrupted,
        })
    }

    async fn output(
        &self,
        arguments: &[&str],
    ) -> std::io::Result<(std::process::ExitStatus, Vec<u8>)> {
        let mut command = Command::new(&self.0);
        command.args(arguments).current_dir("/").process_group(0);
        let mut group = ProcessGroup(
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?,
        );
        let mut errors = group.0.stderr.take().expect("it is piped");
        let mut kept = Vec::new();
        let status = {
            let mut read = std::pin::pin!(async {
                while errors.read_buf(&mut kept).await.is_ok_and(|count| count > 0) {
                    kept.drain(..kept.len().saturating_sub(MAX_OUTPUT));
                }
            });
            tokio::select! {
                () = &mut read => group.0.wait().await,
                status = group.0.wait() => {
                    // A process that it has left behind may keep the pipe open.
                    timeout(Duration::from_secs(1), read).await.ok();
                    status
                }
            }
        };
        Ok((status?, kept))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_program_that_others_can_replace_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("driver");
        fs::write(&path, "").unwrap();
        for (of_directory, of_file, is_found) in [
            (0o755, 0o755, true),
            (0o1777, 0o755, false),
            (0o755, 0o775, false),
            (0o755, 0o644, false),
        ] {
            fs::set_permissions(&directory, Permissions::from_mode(of_directory)).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(of_file)).unwrap();
            assert_eq!(HookProgram::find(directory.path(), "driver").is_ok(), is_found);
        }
    }

    #[tokio::test]
    async fn a_failure_has_the_last_line_and_an_endless_program_is_ended() {
        let shell = HookProgram("/bin/sh".into());
        let failed =
            shell.run(&["-c", "seq 100000 >&2; exit 1"], Duration::from_mins(1)).await.unwrap_err();
        assert_eq!((failed.reason.as_str(), failed.is_interrupted), ("100000", false));
        let endless = shell.run(&["-c", "yes >&2"], Duration::from_millis(100)).await;
        assert!(endless.unwrap_err().is_interrupted);
    }

    #[test]
    fn a_missing_driver_is_explained() {
        let directory = tempfile::tempdir().unwrap();
        let error = HookProgram::driver(directory.path()).unwrap_err();
        assert!(error.starts_with("it has no driver") && error.contains("install one"), "{error}");
    }
}
