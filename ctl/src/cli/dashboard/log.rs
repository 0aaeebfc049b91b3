//! The last lines of the log that is open.

use std::collections::VecDeque;

use muster_messages::operator::LogsReply;
use muster_types::text::{counted, sanitize_within};

/// Lines that are kept, and searched.
const MAX_LINES: usize = 10_000;

/// Bytes that are kept of a line.
const MAX_LINE: usize = 4096;

/// A unit of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogSource {
    pub(super) node: String,
    pub(super) unit: String,
}

#[derive(Debug)]
pub(super) enum LogUpdate {
    /// A new stream, which begins with the last lines again.
    Opened,
    Text(LogsReply),
    Failed(String),
}

#[derive(Debug)]
pub(super) struct LogBuffer {
    pub(super) source: LogSource,
    pub(super) lines: VecDeque<String>,
    pub(super) error: Option<String>,
    /// New lines do not move the screen.
    pub(super) is_paused: bool,
    pub(super) wraps: bool,
    /// The line without an end yet.
    open: Vec<u8>,
}

impl LogBuffer {
    pub(super) fn new(source: LogSource) -> Self {
        let (lines, open) = Default::default();
        Self { source, lines, error: None, is_paused: false, wraps: true, open }
    }

    /// Returns the number of lines that it has added.
    pub(super) fn apply(&mut self, update: LogUpdate) -> usize {
        match update {
            LogUpdate::Opened => {
                self.lines.clear();
                self.open.clear();
                self.error = None;
            }
            LogUpdate::Failed(error) => self.error = Some(error),
            LogUpdate::Text(reply) => return self.add(&reply),
        }
        0
    }

    fn add(&mut self, reply: &LogsReply) -> usize {
        let before = self.lines.len();
        if reply.skipped_lines > 0 {
            self.open.clear();
            self.lines.push_back(format!("… {} skipped", counted(reply.skipped_lines, "line")));
        }
        for piece in reply.text.split_inclusive(|byte| *byte == b'\n') {
            self.open.extend(piece.iter().take(MAX_LINE - self.open.len()));
            if piece.ends_with(b"\n") {
                let line = String::from_utf8_lossy(self.open.trim_ascii_end());
                self.lines.push_back(sanitize_within(&line, MAX_LINE));
                self.open.clear();
            }
        }
        let added = self.lines.len() - before;
        self.lines.drain(..self.lines.len().saturating_sub(MAX_LINES));
        added
    }
}
