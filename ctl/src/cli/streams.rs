//! Streams of several nodes, shown as they arrive. A node that fails does not end the others.

use std::collections::BTreeMap;
use std::io;

use muster_types::error::chain;
use serde::Serialize;
use tokio_stream::{StreamExt as _, StreamMap};
use tonic::Streaming;

use super::answers::{failure_of, verdict};
use super::failure::CommandFailure;
use crate::client::{CallError, NodeAnswers};
use crate::output::{Printer, Render, print_notice};

/// Longest line that is put together, in bytes. A longer one is shown in parts.
const MAX_LINE: usize = 64 << 10;

/// Shows the items of all streams until each has ended. `what` completes "cannot …".
pub(crate) async fn show_streams<T>(
    opened: NodeAnswers<Streaming<T>>,
    what: &'static str,
    out: &mut Printer<'_>,
    mut show: impl FnMut(&mut Printer<'_>, &str, T) -> io::Result<()>,
) -> Result<(), CommandFailure> {
    let NodeAnswers { answers, mut failures } = opened;
    let total = answers.len() + failures.len();
    if !answers.is_empty() {
        for (node, error) in &failures {
            print_notice(&format!("{node}: {}", chain(error)));
        }
    }
    let mut streams: StreamMap<String, Streaming<T>> = answers.into_iter().collect();
    while let Some((node, item)) = streams.next().await {
        match item {
            Ok(item) => {
                let shown = show(out, &node, item);
                // `show` decides if a closed pipe ends the command.
                let shown = shown.and_then(|()| Printer::ignore_closed_pipe(out.flush()));
                if shown.is_err() {
                    return verdict(shown, failure_of(failures, total), out);
                }
            }
            Err(status) => {
                let error = CallError::of_stream(what, &node, &status);
                // The others go on, perhaps for hours.
                streams.remove(&node);
                if !streams.is_empty() {
                    print_notice(&format!("{node}: {error}"));
                }
                failures.push((node, error));
            }
        }
    }
    failure_of(failures, total).map_or(Ok(()), Err)
}

/// Puts the lines of each node together again, and shows them.
#[derive(Debug)]
pub(crate) struct LinePrinter {
    /// True if lines need the name of their node.
    has_prefix: bool,
    /// Lines without an end yet, by node.
    open: BTreeMap<String, Vec<u8>>,
}

#[derive(Debug, Serialize)]
struct LineView<'a> {
    #[serde(skip)]
    has_prefix: bool,
    node: &'a str,
    line: &'a str,
}

impl Render for LineView<'_> {
    fn text(&self) -> String {
        let Self { has_prefix, node, line } = self;
        if *has_prefix { format!("{node}: {line}") } else { (*line).to_owned() }
    }
}

impl LinePrinter {
    pub(crate) fn new(has_prefix: bool) -> Self {
        Self { has_prefix, open: BTreeMap::new() }
    }

    /// Shows the lines that `text` completes.
    pub(crate) fn add(&mut self, out: &mut Printer<'_>, node: &str, text: &[u8]) -> io::Result<()> {
        let mut open = self.open.remove(node).unwrap_or_default();
        for part in text.split_inclusive(|byte| *byte == b'\n') {
            open.extend_from_slice(part);
            if part.ends_with(b"\n") || open.len() >= MAX_LINE {
                self.show(out, node, &open)?;
                open.clear();
            }
        }
        self.open.insert(node.to_owned(), open);
        Ok(())
    }

    /// Shows the lines that have no end.
    pub(crate) fn finish(mut self, out: &mut Printer<'_>) -> io::Result<()> {
        for (node, open) in std::mem::take(&mut self.open) {
            if !open.is_empty() {
                self.show(out, &node, &open)?;
            }
        }
        out.flush()
    }

    fn show(&self, out: &mut Printer<'_>, node: &str, line: &[u8]) -> io::Result<()> {
        let line = String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(line));
        out.item(&LineView { has_prefix: self.has_prefix, node, line: &line })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::OutputFormat;

    fn printed(format: OutputFormat, has_prefix: bool) -> String {
        let mut bytes = Vec::new();
        let mut out = Printer::new(format, &mut bytes);
        let mut printer = LinePrinter::new(has_prefix);
        for (node, text) in
            [("cp-1", "on"), ("cp-2", "two\nthr"), ("cp-1", "e\n"), ("cp-2", "ee\x1b[2J\nopen")]
        {
            printer.add(&mut out, node, text.as_bytes()).unwrap();
        }
        printer.finish(&mut out).unwrap();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn lines_of_several_nodes_are_put_together_and_cannot_control_the_terminal() {
        let text = printed(OutputFormat::Table, true);
        assert_eq!(text, "cp-2: two\ncp-1: one\ncp-2: three [2J\ncp-2: open\n");
        assert_eq!(printed(OutputFormat::Table, false), "two\none\nthree [2J\nopen\n");
        let json = printed(OutputFormat::Json, false);
        assert_eq!(json.lines().next(), Some(r#"{"node":"cp-2","line":"two"}"#));
        assert_eq!(json.lines().count(), 4);
    }
}
