//! Selection of the first line that a reader gets.

use std::collections::VecDeque;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use jiff::Timestamp;
use muster_types::UnixMillis;
use muster_types::limits::{MAX_LOG_PIECE, MAX_LOG_TAIL};

use super::LogFile;
use super::timestamp::line_time;

/// The lines of a log that a reader wants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogFilter {
    /// Only the last lines, at most 100,000; `None` for all.
    pub tail: Option<usize>,
    /// Only lines since this time, by the time that each line states itself. A line without one counts
    /// to the line before it.
    pub since: Option<UnixMillis>,
    /// Only lines with this text. Empty for every line.
    pub contains: Vec<u8>,
}

/// Place of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    /// Index of the file.
    pub(super) file: usize,
    pub(super) offset: u64,
}

impl LogFilter {
    /// Finds the first selected line that is written already; the end if there is none.
    pub(super) fn begin(&self, files: &VecDeque<Arc<LogFile>>) -> io::Result<Position> {
        let start = Position { file: 0, offset: 0 };
        if self.tail.is_none() && self.since.is_none() {
            return Ok(start);
        }
        let tail = self.tail.unwrap_or(1).min(MAX_LOG_TAIL);
        let (mut last, mut end) = (VecDeque::new(), start);
        let mut is_recent = self.since.is_none();
        for (file, log_file) in files.iter().enumerate() {
            let modified = log_file.file.metadata()?.modified()?;
            let latest = Timestamp::try_from(modified).map_err(io::Error::other)?;
            let length = each_line(log_file, |offset, line| {
                if !is_recent
                    && line_time(line, latest).is_some_and(|time| Some(time) >= self.since)
                {
                    is_recent = true;
                }
                if !is_recent || !contains(line, &self.contains) {
                    return;
                }
                // Without `tail`, the first line is kept and no other.
                if self.tail.is_none() && !last.is_empty() {
                    return;
                }
                last.push_back(Position { file, offset });
                if last.len() > tail {
                    last.pop_front();
                }
            })?;
            end = Position { file, offset: length };
        }
        Ok(last.front().copied().unwrap_or(end))
    }
}

/// Passes each line with its offset. A line longer than a piece counts as several. Returns the length.
fn each_line(file: &LogFile, mut on_line: impl FnMut(u64, &[u8])) -> io::Result<u64> {
    let mut buffer = vec![0; MAX_LOG_PIECE];
    let mut offset = 0;
    loop {
        let length = file.file.read_at(&mut buffer, offset)?;
        let read = &buffer[..length];
        let end = match memchr::memrchr(b'\n', read) {
            Some(end) => end + 1,
            None if length == MAX_LOG_PIECE => length,
            // The last line has no end yet: a reader gets it when it is complete.
            None => return Ok(offset),
        };
        let mut begin = 0;
        for line in read[..end].split_inclusive(|byte| *byte == b'\n') {
            on_line(offset + begin as u64, line);
            begin += line.len();
        }
        offset += end as u64;
    }
}

pub(super) fn contains(line: &[u8], text: &[u8]) -> bool {
    text.is_empty() || memchr::memmem::find(line, text).is_some()
}
