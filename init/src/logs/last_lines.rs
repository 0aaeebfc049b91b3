//! The last lines of an output, for error messages.

use std::collections::VecDeque;

use muster_types::text::shorten;

/// Longest line kept, in bytes; the rest of a longer one is dropped.
const MAX_LINE: usize = 2048;

/// klog ends a line so if the value has several lines. Each of them follows after a tab, and then ` >`.
const VALUE_START: &str = "=<";

/// The last `keep` lines of an output, in bounded memory.
#[derive(Debug)]
pub struct LastLines {
    keep: usize,
    lines: VecDeque<String>,
    open: Vec<u8>,
    /// The present line belongs to a usage text after an error.
    is_in_usage: bool,
    /// The last line has begun a value of klog that has several lines.
    is_in_value: bool,
}

impl LastLines {
    pub fn new(keep: usize) -> Self {
        Self {
            keep,
            lines: VecDeque::with_capacity(keep),
            open: Vec::new(),
            is_in_usage: false,
            is_in_value: false,
        }
    }

    /// Adds the next chunk of the output. A chunk may end in the middle of a line or a character.
    pub fn feed(&mut self, piece: &[u8]) {
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            let free = MAX_LINE.saturating_sub(self.open.len());
            let text = part.strip_suffix(b"\n").unwrap_or(part);
            self.open.extend_from_slice(&text[..text.len().min(free)]);
            if part.len() > text.len() {
                self.close();
            }
        }
    }

    /// Returns the lines, oldest first, including an unfinished last one.
    pub fn finish(mut self) -> Vec<String> {
        self.close();
        self.lines.into()
    }

    fn close(&mut self) {
        let text = String::from_utf8_lossy(&self.open);
        let text = text.replace(|c: char| !muster_types::text::is_safe(c) && c != '\t', "");
        self.open.clear();
        if self.continue_value(&text) {
            return;
        }
        // A frame of a stack of Go is a function and its place. Hundreds may follow the cause of a crash.
        if text.starts_with('\t') && [".go:", ".s:"].iter().any(|end| text.contains(end)) {
            self.lines.pop_back();
            return;
        }
        if text.is_empty() || text.starts_with("goroutine ") {
            return;
        }
        // Go's library Cobra prints the usage after a rejected flag: headings, and indented lines.
        self.is_in_usage = if self.is_in_usage {
            text.starts_with([' ', '\t']) || text.ends_with(':')
        } else {
            text == "Usage:" && self.lines.back().is_some_and(|last| last.starts_with("Error: "))
        };
        if self.is_in_usage {
            return;
        }
        if self.lines.len() == self.keep {
            self.lines.pop_front();
        }
        self.is_in_value = text.ends_with(VALUE_START);
        self.lines.push_back(text);
    }

    /// Joins the lines of a value of klog to the line with its key. Returns false for any other line.
    fn continue_value(&mut self, text: &str) -> bool {
        let is_in_value = std::mem::take(&mut self.is_in_value);
        let Some(last) = self.lines.back_mut().filter(|_| is_in_value) else { return false };
        let joined = if let Some(part) = text.strip_prefix('\t') {
            self.is_in_value = true;
            match last.strip_suffix(VALUE_START) {
                Some(key) => format!("{key}=\"{}", part.trim()),
                None => format!("{} {}", last.trim_end(), part.trim()),
            }
        } else if let Some(other_keys) = text.strip_prefix(" >") {
            self.is_in_value = other_keys.ends_with(VALUE_START);
            format!("{}\"{other_keys}", last.trim_end())
        } else {
            return false;
        };
        *last = shorten(&joined, MAX_LINE);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stacks_of_a_crash_do_not_displace_its_cause() {
        let mut lines = LastLines::new(2);
        lines.feed(b"unknown flag\n");
        lines.feed(
            "goroutine 1 [running]:\nmain.main()\n\t/src/main.go:7 +0x57\n\n".repeat(9).as_bytes(),
        );
        assert_eq!(lines.finish(), ["unknown flag"]);
    }

    /// The bug: Kubernetes 1.20 rejected a flag, and the operator got the last lines of the usage.
    #[test]
    fn the_error_of_a_program_is_not_the_usage_after_it() {
        let last = |printed: &str| {
            let mut lines = LastLines::new(1);
            lines.feed(printed.as_bytes());
            lines.finish()
        };
        assert_eq!(last("Error: wrong\nUsage:\n  --flag  text\n\n"), ["Error: wrong"]);
        assert_eq!(last("Error: wrong\nUsage:\n  a\n\nMisc flags:\n  --b\n"), ["Error: wrong"]);
        assert_eq!(last("warning\nUsage:\n  --flag  text\nwrong\n"), ["wrong"]);
        assert_eq!(last("Error: wrong\nUsage:\n  a\nlater\n  detail\n"), ["  detail"]);
    }

    /// The bug: the error of an API server was `"command failed" err=<`.
    #[test]
    fn a_value_of_klog_with_several_lines_is_one_line() {
        let last = |value: &str| {
            let mut lines = LastLines::new(2);
            lines.feed(
                format!("E1 a.go:7] \"failed\" err=<\n{value} > b=<\n\tc\n >\nd\n").as_bytes(),
            );
            lines.finish()
        };
        assert_eq!(
            last("\tcannot read\n\t\n\t  main.go:7: wrong\n"),
            [r#"E1 a.go:7] "failed" err="cannot read main.go:7: wrong" b="c""#, "d"]
        );
        let long = &last(&format!("\tfirst\n{}\tlast\n", "\tfiller\n".repeat(999)))[0];
        assert!(
            long.len() <= MAX_LINE && long.contains("first") && long.contains("last"),
            "{long}"
        );
    }

    #[test]
    fn lines_cut_anywhere_are_put_together_and_old_ones_forgotten() {
        let mut lines = LastLines::new(2);
        for piece in ["on", "e\ntwo\n", "\nthr", "ee"] {
            lines.feed(piece.as_bytes());
        }
        assert_eq!(lines.finish(), ["two", "three"]);
    }

    #[test]
    fn an_endless_line_and_terminal_tricks_stay_bounded_and_plain() {
        let mut lines = LastLines::new(3);
        lines.feed(&vec![b'x'; 3 * MAX_LINE]);
        lines.feed(b"\n\x1b[31mred\xff\r\n");
        let lines = lines.finish();
        assert_eq!(lines[0].len(), MAX_LINE);
        assert_eq!(lines[1], "[31mred\u{fffd}");
    }
}
