//! The power button of a virtual machine, through QEMU's machine protocol (QMP).

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

/// Name of the socket in the machine's directory.
pub(super) const SOCKET: &str = "qmp.sock";

/// Presses the button once. The machine may ignore it.
pub(super) async fn press_button(directory: &Path) -> io::Result<()> {
    // The path of a socket has at most 107 bytes.
    let directory = File::open(directory)?;
    let path = format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd());
    let (reader, mut writer) = UnixStream::connect(path).await?.into_split();
    let mut lines = BufReader::new(reader).lines();
    for command in ["qmp_capabilities", "system_powerdown"] {
        writer.write_all(format!("{{\"execute\": \"{command}\"}}\n").as_bytes()).await?;
        // The greeting and events are no answers.
        loop {
            let line = lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            let message: serde_json::Value = serde_json::from_str(&line)?;
            if let Some(error) = message.get("error") {
                return Err(io::Error::other(error.to_string()));
            }
            if message.get("return").is_some() {
                break;
            }
        }
    }
    Ok(())
}
