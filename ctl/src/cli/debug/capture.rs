//! The output of a command line of this program, in memory.

use std::io::{self, Write};

use futures::future::LocalBoxFuture;

use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::OutputFormat;

/// Longest output that is kept, in bytes. A unit's whole log has 16 MiB.
const MAX_OUTPUT: usize = 16 << 20;

/// Runs a command line of this program, with a connection, and captures its output.
pub(crate) type CommandRunner =
    fn(&'static str, OutputFormat, ApiClient) -> LocalBoxFuture<'static, CapturedOutput>;

/// Output of a command, and its failure.
#[derive(Debug)]
pub(crate) struct CapturedOutput {
    pub(crate) output: BoundedOutputBuffer,
    pub(crate) failure: Option<CommandFailure>,
}

impl CapturedOutput {
    /// The outcome of a command without output.
    pub(super) fn failed(failure: CommandFailure) -> Self {
        Self { output: BoundedOutputBuffer::default(), failure: Some(failure) }
    }
}

/// Memory for an output. What does not fit is dropped.
#[derive(Debug, Default)]
pub(crate) struct BoundedOutputBuffer {
    bytes: Vec<u8>,
    is_cut: bool,
}

impl Write for BoundedOutputBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = MAX_OUTPUT.saturating_sub(self.bytes.len()).min(bytes.len());
        self.bytes.extend_from_slice(&bytes[..room]);
        self.is_cut |= room < bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl BoundedOutputBuffer {
    pub(super) const fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Returns the text, with a last line that says if it is not complete.
    pub(super) fn into_text(self) -> String {
        let mut text = String::from_utf8_lossy(&self.bytes).into_owned();
        if self.is_cut {
            text.push_str("\n… the rest was left out: it does not fit\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_output_without_end_is_cut_and_says_so() {
        let mut capture = BoundedOutputBuffer::default();
        for _ in 0..=MAX_OUTPUT >> 20 {
            capture.write_all(&vec![b'x'; 1 << 20]).unwrap();
        }
        let text = capture.into_text();
        assert!(text.len() < MAX_OUTPUT + 100 && text.ends_with("it does not fit\n"));
    }
}
