//! The copy of a process's output into its log.

use std::io::{self, PipeReader, Read as _};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;

use muster_boot::keeper;
use muster_types::error::chain;
use rustix::io::retry_on_intr;
use rustix::pipe::{SpliceFlags, tee};

use crate::logs::{LastLines, LogWriter};

/// Number of last output lines reported with an exit.
const LAST_LINES: usize = 20;

/// Most bytes of one write. A pipe takes them at once.
const PIECE: usize = 32 << 10;

/// Copies on a thread of its own. The receiver gets the last lines at the end of the output.
pub(super) fn copy(
    output: PipeReader,
    mut log: Option<LogWriter>,
) -> io::Result<Receiver<Vec<String>>> {
    let (done, last_lines) = sync_channel(1);
    let mirror = io::pipe()?;
    thread::Builder::new().name("child-log".to_owned()).spawn(move || {
        let mut last = LastLines::new(LAST_LINES);
        let mut write = |piece: &[u8]| {
            last.feed(piece);
            // A full disk must not block the process through a full pipe.
            if let Some(log) = &mut log {
                log.write(piece).ok();
            }
        };
        if let Err(error) = pass(&output, &mirror, &mut write) {
            tracing::warn!(error = chain(&error), "cannot read the output of a unit");
        }
        done.send(last.finish()).ok(); // no receiver if the start failed
    })?;
    Ok(last_lines)
}

/// Takes each piece out of the pipe only after it is written. If this process dies between the two, the next `musterd`
/// repeats the piece instead of losing it.
fn pass(
    mut output: &PipeReader,
    (copy, into_copy): &(PipeReader, io::PipeWriter),
    write: &mut impl FnMut(&[u8]),
) -> io::Result<()> {
    let mut buffer = vec![0; PIECE];
    loop {
        let length = retry_on_intr(|| tee(output, into_copy, PIECE, SpliceFlags::empty()))?;
        if length == 0 {
            return Ok(());
        }
        // The next `musterd` reads on. Unlike this one, it still sends the lines to the log's destinations.
        while keeper::is_leaving() {
            thread::park();
        }
        let piece = &mut buffer[..length];
        (&*copy).read_exact(piece)?;
        write(piece);
        output.read_exact(piece)?;
    }
}
