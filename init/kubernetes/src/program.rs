//! Short runs of other programs.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use muster_types::text::sanitize;
use muster_units::logs::LastLines;
use muster_units::supervisor::Privileges;
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;

/// `PATH` of the programs that run here: a service may be started without one.
pub(crate) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Time limit of a run. The longest one imports an image.
const TIMEOUT: Duration = Duration::from_mins(5);

/// Time for which the version of a program is kept. The file may be a script that starts another one.
const VERSION_LIFETIME: Duration = Duration::from_secs(30);

/// Variables of `musterd` that containerd gets, for its downloads.
pub(crate) fn proxy_variables() -> impl Iterator<Item = (OsString, OsString)> {
    let names = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"].into_iter();
    let names = names.flat_map(|name| [name.to_owned(), name.to_lowercase()]);
    names.filter_map(|name| std::env::var_os(&name).map(|value| (name.into(), value)))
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

/// Fails unless a program runs with this argument. An empty file, which a power cut leaves, may run as a script.
pub(crate) async fn check_runs(program: &Path, argument: &str) -> io::Result<()> {
    let checked = if program.metadata().is_ok_and(|file| file.len() == 0) {
        Err(io::Error::other(format!("{} is empty", program.display())))
    } else {
        run(program, &[argument]).await.map(drop)
    };
    checked.map_err(|error| io::Error::other(format!("{error}; install that program again")))
}

/// Like [`run`], with these privileges.
pub(crate) async fn run_with(
    privileges: Privileges,
    program: &Path,
    arguments: &[&str],
) -> io::Result<String> {
    let (kind, why) = match output_of(privileges, program, arguments).await {
        Ok(output) if output.status.success() => {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Ok(output) => {
            let last = last_line(&output.stderr);
            (
                io::ErrorKind::Other,
                last.map_or_else(|| output.status.to_string(), |line| sanitize(&line)),
            )
        }
        Err(error) => (error.kind(), error.to_string()),
    };
    Err(io::Error::new(
        kind,
        format!("cannot run `{} {}`: {why}", program.display(), arguments.join(" ")),
    ))
}

/// Runs a command with this input. The error of a failed one has its first line.
pub(crate) async fn feed(mut command: Command, input: &str) -> io::Result<()> {
    let name = command.as_std().get_program().display().to_string();
    let run = async {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let mut stdin = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        // A program that ends early tells why.
        let write = async move { stdin.write_all(input.as_bytes()).await.ok() };
        let output = timeout(TIMEOUT, async { tokio::join!(write, child.wait_with_output()).1 });
        let Output { status, stdout, stderr } = output.await??;
        let printed = String::from_utf8_lossy(&[stderr, stdout].concat()).replace("\n ", "");
        let why = printed.lines().next().map_or_else(|| status.to_string(), sanitize);
        if status.success() { Ok(()) } else { Err(io::Error::other(why)) }
    };
    run.await.map_err(|error| io::Error::new(error.kind(), format!("cannot run {name}: {error}")))
}

/// Runs a program and returns its last line, if it exits with an error. A killed one has reported none.
pub(crate) async fn last_error(
    privileges: Privileges,
    program: &Path,
    arguments: &[&str],
) -> Option<String> {
    let output = output_of(privileges, program, arguments).await.ok()?;
    last_line(&output.stderr).filter(|_| output.status.code().is_some_and(|code| code != 0))
}

pub(crate) async fn output_of(
    privileges: Privileges,
    program: &Path,
    arguments: &[&str],
) -> io::Result<Output> {
    let mut command = command(program);
    command.args(arguments);
    finish(privileges, command).await
}

/// Runs a program that can open `input` as the file `/dev/stdin`, as any user. The text reaches no disk.
pub(crate) async fn output_with_input(
    privileges: Privileges,
    program: &Path,
    arguments: &[&str],
    input: &str,
) -> io::Result<Output> {
    let mut file = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
    file.write_all(input.as_bytes())?;
    let mut command = command(program);
    command.args(arguments).stdin(file);
    finish(privileges, command).await
}

async fn finish(privileges: Privileges, mut command: Command) -> io::Result<Output> {
    privileges.apply_to(command.as_std_mut());
    let ended = timeout(TIMEOUT, command.output()).await;
    ended.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "it does not end"))?
}

pub(crate) fn last_line(printed: &[u8]) -> Option<String> {
    // Old versions of Kubernetes print their usage or their stacks after the cause.
    let mut lines = LastLines::new(2);
    lines.feed(printed.trim_ascii_end());
    lines.finish().pop()
}

/// Returns the output of `--version`. It is kept for a moment, unless the file changes: a program of Kubernetes needs up
/// to a second for it, and is asked at the check of the machine and again at its start.
pub(crate) async fn printed_version(privileges: Privileges, program: &Path) -> io::Result<String> {
    // One file may be several programs, and tell them by its name.
    type FileId = (PathBuf, u64, i64, i64);
    static KNOWN: Mutex<BTreeMap<FileId, (Instant, String)>> = Mutex::new(BTreeMap::new());
    let known = || KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    let id = program
        .metadata()
        .ok()
        .map(|file| (program.to_owned(), file.ino(), file.ctime(), file.ctime_nsec()));
    known().retain(|_, (at, _)| at.elapsed() < VERSION_LIFETIME);
    if let Some((_, printed)) = id.as_ref().and_then(|id| known().get(id).cloned()) {
        return Ok(printed);
    }
    let printed = run_with(privileges, program, &["--version"]).await?;
    known().extend(id.map(|id| (id, (Instant::now(), printed.clone()))));
    Ok(printed)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[tokio::test]
    async fn the_error_of_a_program_is_its_last_line_before_any_stack() {
        let script =
            r"printf 'first\nthe cause\ngoroutine 1 [running]:\nmain()\n\t/a.go:7\n' >&2; exit 1";
        let error = run(Path::new("sh"), &["-c", script]).await.unwrap_err();
        assert!(error.to_string().ends_with("`: the cause"), "{error}");
    }

    #[tokio::test]
    async fn a_program_is_asked_for_its_version_once_unless_it_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let (path, new) = (directory.path().join("program"), directory.path().join("new"));
        let mut printed = Vec::new();
        for _ in 0..2 {
            fs::write(&new, "#!/bin/sh\necho $$").unwrap();
            fs::set_permissions(&new, Permissions::from_mode(0o755)).unwrap();
            fs::rename(&new, &path).unwrap();
            for _ in 0..2 {
                printed.push(printed_version(Privileges::Inherited, &path).await.unwrap());
            }
        }
        printed.dedup();
        assert_eq!(printed.len(), 2, "{printed:?}");
    }
}
