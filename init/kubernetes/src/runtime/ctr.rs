//! Runs of `ctr` against this node's containerd. Images decide what it prints, so that is bounded.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use muster_types::text::sanitize;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::time::timeout;

use crate::host::{CONTAINERD_SOCKET, KubernetesHost, failed};
use crate::program;

/// Time limit of a run that only asks containerd, or removes something.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Bytes of output: a list of some ten thousand ids.
const MAX_OUTPUT: usize = 16 << 20;

/// Bytes that are kept of the end of the errors.
const MAX_ERRORS: usize = 16 << 10;

/// `ctr` for one namespace of containerd.
#[derive(Debug)]
pub(super) struct Ctr {
    program: PathBuf,
    namespace: &'static str,
}

impl Ctr {
    pub(super) fn new(host: &KubernetesHost, namespace: &'static str) -> Self {
        Self { program: host.program("ctr"), namespace }
    }

    /// Returns a command whose output and errors are pipes.
    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = program::command(&self.program);
        command.args(["--address", CONTAINERD_SOCKET, "--namespace", self.namespace]);
        command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a short command, and returns its output.
    pub(super) async fn run(&self, arguments: &[&str]) -> io::Result<String> {
        finish(&mut self.command(arguments), TIMEOUT).await
    }
}

/// Runs a command of [`Ctr::command`], and returns its output. The error is its last line.
pub(super) async fn finish(command: &mut Command, limit: Duration) -> io::Result<String> {
    // `ctr` would wait for ten seconds.
    UnixStream::connect(CONTAINERD_SOCKET).await.map_err(|error| {
        io::Error::other(format!(
            "containerd does not answer ({error}); see `musterctl services -n all`"
        ))
    })?;
    let mut child = command.spawn().map_err(failed("run ctr"))?;
    let (output, errors) = (child.stdout.take(), child.stderr.take());
    let all = async {
        tokio::try_join!(tail(output, MAX_OUTPUT), tail(errors, MAX_ERRORS), child.wait())
    };
    let ended = timeout(limit, all).await;
    let ((output, is_whole), (errors, _), status) =
        ended.map_err(|_| io::Error::other(format!("ctr has not ended after {limit:?}")))??;
    if !status.success() {
        let last = errors.trim().lines().last().map(|line| line.trim_start_matches("ctr: "));
        return Err(io::Error::other(last.map_or_else(|| status.to_string(), sanitize)));
    }
    if is_whole { Ok(output) } else { Err(io::Error::other("the output of ctr is too long")) }
}

/// Reads to the end. Returns the last `max` bytes, and true if that is all.
async fn tail(pipe: Option<impl AsyncRead + Unpin>, max: usize) -> io::Result<(String, bool)> {
    let (mut kept, mut is_whole) = (Vec::new(), true);
    if let Some(mut pipe) = pipe {
        while (&mut pipe).take(max as u64).read_to_end(&mut kept).await? > 0 {
            is_whole &= kept.len() <= max;
            kept.drain(..kept.len().saturating_sub(max));
        }
    }
    Ok((String::from_utf8_lossy(&kept).into_owned(), is_whole))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_end_of_a_long_output_is_kept() {
        assert_eq!(tail(Some(&b"0123"[..]), 4).await.unwrap(), ("0123".to_owned(), true));
        assert_eq!(tail(Some(&b"0123456789"[..]), 4).await.unwrap(), ("6789".to_owned(), false));
    }
}
