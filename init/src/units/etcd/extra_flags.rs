//! The check of an operator's flags, by the installed etcd.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use muster_types::kubernetes::CommandLineFlags;
use muster_types::text::sanitize;
use muster_types::{ETCD_CLIENT_PORT, ETCD_PEER_PORT};
use tokio::process::Command;
use tokio::time::timeout;

/// Time limit for etcd to validate its flags.
const TIMEOUT: Duration = Duration::from_secs(10);

/// No directory can have this path. etcd exits there: after its validation, and before it listens.
const NO_DATA_DIR: &str = "--data-dir=/dev/null/etcd";

/// Lets etcd parse and validate the flags. `present`: the flags with which it may be running.
///
/// # Errors
/// The reason why it would not start with them.
pub async fn check(
    program: &Path,
    flags: &CommandLineFlags,
    present: &[CommandLineFlags],
) -> Result<(), String> {
    let is_own =
        |port: u16| present.iter().flat_map(metrics_addresses).any(|own| own.port() == port);
    for address in metrics_addresses(flags) {
        let is_etcds = [ETCD_CLIENT_PORT, ETCD_PEER_PORT].contains(&address.port());
        let bound = if is_etcds {
            Err(io::ErrorKind::AddrInUse.into())
        } else {
            TcpListener::bind(address)
        };
        if let Some(error) = bound
            .err()
            .filter(|error| error.kind() != io::ErrorKind::AddrInUse || !is_own(address.port()))
        {
            return Err(format!("cannot listen on {address} for listen-metrics-urls: {error}"));
        }
    }
    let mut command = Command::new(program);
    command.args(["--logger=zap", "--log-outputs=stderr", NO_DATA_DIR]);
    command.args(flags.iter().map(|(name, value)| format!("--{name}={value}")));
    command.env_clear().current_dir("/").stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(TIMEOUT, command.output()).await.map_err(io::Error::from).flatten();
    let output = output.map_err(|error| format!("cannot run {}: {error}", program.display()))?;
    String::from_utf8_lossy(&output.stderr).lines().find_map(complaint).map_or(Ok(()), Err)
}

fn metrics_addresses(flags: &CommandLineFlags) -> impl Iterator<Item = SocketAddr> {
    let urls = flags.get("listen-metrics-urls").into_iter().flat_map(|urls| urls.split(','));
    urls.filter_map(|url| url.split_once("://")?.1.replace("localhost", "127.0.0.1").parse().ok())
}

fn complaint(line: &str) -> Option<String> {
    if ["flag provided but not defined", "invalid ", "panic: "]
        .iter()
        .any(|start| line.starts_with(start))
    {
        return Some(sanitize(line));
    }
    let entry: serde_json::Value = serde_json::from_str(line).ok()?;
    entry["error"].as_str().filter(|_| entry["msg"] == "failed to verify flags").map(sanitize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::etcd::{EtcdProgram, on_path};

    #[tokio::test]
    async fn the_installed_etcd_judges_the_flags() {
        let program = on_path(EtcdProgram::Etcd).unwrap();
        let one =
            |name: &str, value: &str| CommandLineFlags::from([(name.to_owned(), value.to_owned())]);
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", taken.local_addr().unwrap());
        for (name, value, expected) in [
            ("max-wal", "1", "not defined"),
            ("max-wals", "many", "invalid value"),
            ("log-level", "loud", "loud"),
            ("election-timeout", "100", "5 times"),
            ("listen-metrics-urls", &url, "in use"),
        ] {
            let error = check(&program, &one(name, value), &[]).await.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        check(&program, &one("election-timeout", "5000"), &[]).await.unwrap();
        let running = one("listen-metrics-urls", &url);
        check(&program, &running, std::slice::from_ref(&running)).await.unwrap();
    }
}
