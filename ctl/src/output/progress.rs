//! Progress while a command waits: animated lines on a terminal, plain lines elsewhere. It goes to
//! standard error, so that standard output holds only the result.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use muster_types::text::{sanitize, sanitize_lines};

/// Time after which another text is printed although its key is the same.
const REFRESH: Duration = Duration::from_secs(20);

/// The animated lines of all displays.
static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Prints a line to standard error above the animated lines, whose next frame would erase it otherwise.
pub(super) fn print_above(line: &str) {
    // A closed standard error is no reason to fail.
    BARS.suspend(|| writeln!(io::stderr(), "{line}")).ok();
}

/// Progress display with one line per subject.
pub(crate) struct ProgressDisplay {
    bars: Option<MultiProgress>,
    lines: BTreeMap<String, Line>,
}

struct Line {
    /// Key of the text. A plain line is printed again when this changes.
    change_key: String,
    text: String,
    created: Instant,
    bar: Option<ProgressBar>,
}

impl ProgressDisplay {
    pub(crate) fn new() -> Self {
        let bars = io::stderr().is_terminal().then(|| BARS.clone());
        Self { bars, lines: BTreeMap::new() }
    }

    /// Returns true if each change prints a plain line. Only then the key matters.
    pub(crate) fn is_plain(&self) -> bool {
        self.bars.is_none()
    }

    /// Shows the state of `subject`. The same text again prints nothing.
    pub(crate) fn update(&mut self, subject: &str, text: &str) {
        self.update_keyed(subject, text, text);
    }

    /// Like [`Self::update`], for text that may change while its key (`change_key`) stays the same. An
    /// animated line follows every change; a plain line is printed for a new key, or after [`REFRESH`].
    pub(crate) fn update_keyed(&mut self, subject: &str, change_key: &str, text: &str) {
        // Both may be another machine's words.
        let (subject, text) = (sanitize(subject), sanitize_lines(text));
        let subject = subject.as_str();
        let Some(bars) = &self.bars else {
            if self.lines.get(subject).is_none_or(|line| {
                line.change_key != change_key
                    || (line.text != text && line.created.elapsed() > REFRESH)
            }) {
                let line = Line {
                    change_key: change_key.to_owned(),
                    text: text.clone(),
                    created: Instant::now(),
                    bar: None,
                };
                self.lines.insert(subject.to_owned(), line);
                // A closed standard error is no reason to stop waiting.
                writeln!(io::stderr(), "{subject}: {text}").ok();
            }
            return;
        };
        let line = self.lines.entry(subject.to_owned()).or_insert_with(|| {
            let bar = bars.add(ProgressBar::new_spinner().with_style(style()));
            bar.enable_steady_tick(Duration::from_millis(120));
            bar.set_prefix(subject.to_owned());
            Line {
                change_key: change_key.to_owned(),
                text: String::new(),
                created: Instant::now(),
                bar: Some(bar),
            }
        });
        if line.text != text {
            line.text.clone_from(&text);
            if let Some(bar) = &line.bar {
                bar.set_message(text);
            }
        }
    }

    /// Clears the animated lines of all other subjects: what they wait for is over.
    pub(crate) fn keep_only(&mut self, subjects: &[&str]) {
        if self.is_plain() {
            return;
        }
        self.lines.retain(|subject, line| {
            let stays = subjects.contains(&subject.as_str());
            if let Some(bar) = line.bar.as_ref().filter(|_| !stays) {
                bar.finish_and_clear();
            }
            stays
        });
    }

    /// Clears the animated lines; plain lines stay.
    pub(crate) fn finish(self) {
        for line in self.lines.values() {
            if let Some(bar) = &line.bar {
                bar.finish_and_clear();
            }
        }
    }
}

fn style() -> ProgressStyle {
    ProgressStyle::with_template("{spinner} {prefix:<12} {msg}")
        .unwrap_or_else(|_| ProgressStyle::default_spinner())
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use indicatif::{ProgressDrawTarget, TermLike};
    use muster_types::text::is_safe;

    use super::*;

    /// A terminal of 80 columns that records its text.
    #[derive(Debug, Default, Clone)]
    struct Terminal(Arc<Mutex<String>>);

    impl TermLike for Terminal {
        fn width(&self) -> u16 {
            80
        }
        fn write_str(&self, text: &str) -> io::Result<()> {
            self.0.lock().unwrap().push_str(text);
            Ok(())
        }
        fn write_line(&self, text: &str) -> io::Result<()> {
            self.write_str(text)
        }
        fn move_cursor_up(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_down(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_right(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_left(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn clear_line(&self) -> io::Result<()> {
            Ok(())
        }
        fn flush(&self) -> io::Result<()> {
            Ok(())
        }
    }

    /// The bug: the line ended at the last column, just before its reason.
    #[test]
    fn a_line_that_is_wider_than_the_terminal_is_shown_whole() {
        let terminal = Terminal::default();
        let target = ProgressDrawTarget::term_like(Box::new(terminal.clone()));
        let bars = Some(MultiProgress::with_draw_target(target));
        let mut progress = ProgressDisplay { bars, lines: BTreeMap::new() };
        let text = format!("{}the reason", "waits for ".repeat(10));
        progress.update("cp-1", &text);
        let shown = terminal.0.lock().unwrap().clone();
        assert!(shown.contains(&text), "{shown}");
    }

    /// A node reports its own name, and only its text was made safe.
    #[test]
    fn a_node_cannot_control_the_terminal_by_its_name() {
        let mut progress = ProgressDisplay::new();
        progress.update("cp-1\r\n\u{1b}[2J", "starts");
        let (subject, _) = progress.lines.first_key_value().unwrap();
        assert!(subject.starts_with("cp-1") && subject.chars().all(is_safe), "{subject:?}");
    }

    #[test]
    fn only_animated_lines_of_other_subjects_are_cleared() {
        let with_two_lines = |bars| {
            let mut progress = ProgressDisplay { bars, lines: BTreeMap::new() };
            progress.update("cp-1", "starts");
            progress.update("cp-2", "starts");
            progress
        };
        let hidden = MultiProgress::with_draw_target(ProgressDrawTarget::hidden());
        let mut animated = with_two_lines(Some(hidden));
        let bars = ["cp-1", "cp-2"].map(|subject| animated.lines[subject].bar.clone().unwrap());
        animated.keep_only(&["cp-2"]);
        assert_eq!(bars.each_ref().map(ProgressBar::is_finished), [true, false]);
        assert_eq!(animated.lines.keys().collect::<Vec<_>>(), ["cp-2"]);

        // A forgotten plain line would be printed again.
        let mut plain = with_two_lines(None);
        plain.keep_only(&["cp-2"]);
        assert_eq!(plain.lines.len(), 2);
    }
}
