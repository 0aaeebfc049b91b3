//! Short runs of other programs.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use muster_init::supervisor::Privileges;
use muster_types::text::sanitize;
use tokio::process::Command;
use tokio::time::timeout;

/// `PATH` of the programs that run here: a service may be started without one.
pub(crate) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Time limit of a run. The longest one imports an image.
const TIMEOUT: Duration = Duration::from_mins(5);

/// Variables of `musterd` that containerd and `ctr` get, for their downloads.
pub(crate) fn proxy_variables() -> impl Iterator<Item = (OsString, OsString)> {
    let names = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"].into_iter();
    names.filter_map(|name| Some((name.into(), std::env::var_os(name)?)))
}

/// Returns a command without input and without the environment of `musterd`. Dropping its process kills it.
pub(crate) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", SYSTEM_PATH).current_dir("/");
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs a program and returns its output. The error of a failed one has its last line.
pub(crate) async fn run(program: &Path, arguments: &[&str]) -> io::Result<String> {
    run_with(Privileges::Inherited, program, arguments).await
}

/// Like [`run`], with these privileges.
pub(crate) async fn run_with(
    privileges: Privileges,
    program: &Path,
    arguments: &[&str],
) -> io::Result<String> {
    let mut command = command(program);
    command.args(arguments);
    privileges.apply_to(command.as_std_mut());
    let (kind, why) = match timeout(TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Ok(Ok(output)) => {
            let errors = String::from_utf8_lossy(&output.stderr);
            (
                io::ErrorKind::Other,
                errors.trim().lines().last().map_or_else(|| output.status.to_string(), sanitize),
            )
        }
        Ok(Err(error)) => (error.kind(), error.to_string()),
        Err(_) => (io::ErrorKind::TimedOut, "it does not end".to_owned()),
    };
    Err(io::Error::new(
        kind,
        format!("cannot run `{} {}`: {why}", program.display(), arguments.join(" ")),
    ))
}
