//! Messages of `muster-init` on standard error, among those of `musterd`.

use std::io::{self, Write as _};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Longest wait for a reader of standard error. A log that is not read must not stop a node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes a line to standard error, unless nothing reads it. One line fits into a pipe that has room.
pub(crate) fn report(line: &str) {
    print(format!("muster-init: {line}\n").as_bytes());
}

/// Writes at most `PIPE_BUF` bytes. Returns false if nothing reads them.
pub(crate) fn print(bytes: &[u8]) -> bool {
    let mut stderr = io::stderr();
    let timeout = Timespec::try_from(REPORT_TIMEOUT).ok();
    let is_ready = poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], timeout.as_ref());
    // One call, so that lines of `musterd` do not break it.
    is_ready.is_ok_and(|ready| ready > 0) && stderr.write_all(bytes).is_ok()
}
