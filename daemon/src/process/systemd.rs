//! What `musterd` asks and tells systemd.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Stdio;
use std::time::Duration;
use std::{env, io};

use tokio::process::Command;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns true if the machine powers off or reboots. False without systemd.
pub(crate) async fn is_shutting_down() -> io::Result<bool> {
    let mut command = Command::new("systemctl");
    command
        .arg("is-system-running")
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    match timeout(TIMEOUT, command.output()).await? {
        Ok(output) => Ok(output.stdout.trim_ascii() == b"stopping"),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Sends a message of `sd_notify(3)`. Never blocks.
pub(crate) fn notify(message: &str) -> io::Result<()> {
    let name = env::var_os("NOTIFY_SOCKET").ok_or(io::ErrorKind::NotFound)?;
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&name),
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(message.as_bytes(), &address?).map(drop)
}
