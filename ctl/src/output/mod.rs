//! Output of the commands: a table for people, JSON or YAML for programs. Text from nodes and unknown
//! peers cannot control the terminal in any of them. Decides nothing about the exit code.

mod progress;
mod redact;
mod size;
mod table;
#[cfg(test)]
pub(crate) mod testing;

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write};

use clap::ValueEnum;
use muster_types::text::{is_safe, sanitize_lines};
use serde::Serialize;
use terminal_size::{Height, Width, terminal_size_of};

pub(crate) use self::progress::ProgressDisplay;
pub(crate) use self::redact::redact_secrets;
pub(crate) use self::size::format_size;
pub(crate) use self::table::{non_empty, or_dash, shell_word, table, unanswered, wide_table};

/// Returns true if standard output is a terminal.
pub(crate) fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Prints a notice to standard error, in every output format.
pub(crate) fn print_notice(text: &str) {
    progress::print_above(&format!("musterctl: {}", sanitize_lines(text)));
}

/// Prints the first of any number of notices, and counts the others.
pub(crate) fn print_notices(lines: impl IntoIterator<Item = String>) {
    muster_types::text::short_lines(lines).lines().for_each(print_notice);
}

/// Prints sentences for people to standard error.
fn print_prose(text: &str) {
    if !text.is_empty() {
        progress::print_above(&sanitize_lines(text));
    }
}

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    #[value(alias = "wide")]
    Table,
    Json,
    Yaml,
}

/// Output of a command. Its JSON and YAML field names are part of the program's interface.
pub(crate) trait Render: Serialize {
    /// Data as a table or as lines, without a final newline. Empty for none.
    fn text(&self) -> String {
        String::new()
    }

    /// Returns true if lines of the text are cut at the width of a terminal. Anywhere else they stay whole.
    fn is_cut_to_terminal(&self) -> bool {
        false
    }

    /// Sentences for people: what was done, remarks, next steps. They go to standard error, so that
    /// standard output is data only. JSON and YAML have fields instead.
    fn prose(&self) -> String {
        String::new()
    }
}

/// Moves to the first line of the terminal and erases the rest. What has scrolled away stays.
const ERASE: &[u8] = b"\x1b[H\x1b[J";

/// Lines that stay free below a table that is shown again and again: for a sentence and the cursor.
const FREE_LINES: usize = 3;

/// Destination and format of the output.
pub(crate) struct Printer<'a> {
    format: OutputFormat,
    out: &'a mut dyn Write,
    repetition: Repetition,
    /// True if sentences follow the data, instead of going to standard error.
    has_prose: bool,
}

/// Repetition of the same output, for `--watch`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Repetition {
    /// There is none: the command shows its output once.
    Never,
    /// The next output replaces the one on the terminal.
    Replaces,
    /// The next output follows the one on the terminal.
    Follows,
}

impl<'a> Printer<'a> {
    pub(crate) fn new(format: OutputFormat, out: &'a mut dyn Write) -> Self {
        Self { format, out, repetition: Repetition::Never, has_prose: false }
    }

    /// An output that is kept, together with the sentences for people.
    pub(crate) fn captured(format: OutputFormat, out: &'a mut dyn Write) -> Self {
        Self { has_prose: true, ..Self::new(format, out) }
    }

    /// Returns true if the output is for people.
    pub(crate) fn is_table(&self) -> bool {
        self.format == OutputFormat::Table
    }

    /// Writes the whole output in the selected format. One that is repeated is an item of a stream.
    pub(crate) fn show<V: Render>(&mut self, view: &V) -> io::Result<()> {
        if self.repetition != Repetition::Never && self.format != OutputFormat::Table {
            self.item(view)?;
            return self.out.flush();
        }
        match self.format {
            OutputFormat::Table => {
                let (data, prose) = (sanitize_lines(&view.text()), view.prose());
                let width = view.is_cut_to_terminal().then(terminal_width).flatten();
                let data = cut_lines(&data, width);
                let data = match self.replace_last()? {
                    Some(height) => fit(&data, height),
                    None => data,
                };
                if !data.is_empty() {
                    writeln!(self.out, "{data}")?;
                }
                self.out.flush()?;
                self.prose(&prose)?;
            }
            OutputFormat::Json => {
                writeln!(self.out, "{}", escape(&serde_json::to_string_pretty(view)?))?;
            }
            OutputFormat::Yaml => {
                let text = serde_saphyr::to_string(view).map_err(io::Error::other)?;
                // Only a double-quoted scalar can hold an escape, so spaces replace what is left.
                write!(self.out, "{}", sanitize_lines(&text))?;
            }
        }
        self.out.flush()
    }

    /// Writes one item of a stream: a line of text, a line of JSON, or a YAML document. It may be kept
    /// until [`Self::flush`].
    pub(crate) fn item<V: Render>(&mut self, view: &V) -> io::Result<()> {
        match self.format {
            OutputFormat::Table => writeln!(self.out, "{}", sanitize_lines(&view.text())),
            OutputFormat::Json => writeln!(self.out, "{}", escape(&serde_json::to_string(view)?)),
            OutputFormat::Yaml => {
                let text = serde_saphyr::to_string(view).map_err(io::Error::other)?;
                write!(self.out, "---\n{}", sanitize_lines(&text))
            }
        }
    }

    /// Begins the next repetition of the same output: a table replaces the last one on a terminal.
    pub(crate) fn begin_repetition(&mut self) {
        self.repetition = Repetition::Replaces;
    }

    /// Reports a failure of one repetition on standard error: always on a terminal, where it replaces the
    /// last output, otherwise only if it is new.
    pub(crate) fn report_failure(&mut self, text: &str, is_new: bool) -> io::Result<()> {
        let on_terminal = self.replace_last()?.is_some();
        self.out.flush()?;
        if on_terminal || is_new {
            print_notice(text);
        }
        Ok(())
    }

    /// Like [`Self::show`], for a command that may still fail. A closed pipe would end it with exit code 0.
    pub(crate) fn show_before_verdict<V: Render>(&mut self, view: &V) -> io::Result<()> {
        Self::ignore_closed_pipe(self.show(view))
    }

    pub(crate) fn ignore_closed_pipe(written: io::Result<()>) -> io::Result<()> {
        match written {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            other => other,
        }
    }

    pub(crate) fn is_repeating(&self) -> bool {
        self.repetition != Repetition::Never
    }

    /// Returns true if a repetition replaces the last output, instead of following it.
    pub(crate) fn can_replace(&self) -> bool {
        self.screen_height().is_some()
    }

    /// Height of the terminal that shows tables. `None` for a pipe, and for other formats.
    fn screen_height(&self) -> Option<usize> {
        let (_, Height(height)) = terminal_size_of(io::stdout())?;
        self.is_table().then_some(height.into())
    }

    /// Erases the terminal if the next output replaces the last one. Returns the terminal's height for an
    /// output that is repeated there.
    fn replace_last(&mut self) -> io::Result<Option<usize>> {
        let height = self.screen_height();
        match (self.repetition, height) {
            (Repetition::Never, _) | (_, None) => return Ok(None),
            (Repetition::Replaces, _) => self.out.write_all(ERASE)?,
            (Repetition::Follows, _) => {}
        }
        self.repetition = Repetition::Follows;
        Ok(height)
    }

    /// Writes what is kept.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    /// Prints a sentence for people only; omitted with JSON and YAML output.
    pub(crate) fn note(&mut self, line: &str) {
        if self.format == OutputFormat::Table {
            // Not worth a failure.
            self.prose(line).ok();
        }
    }

    fn prose(&mut self, text: &str) -> io::Result<()> {
        if self.has_prose && !text.is_empty() {
            return writeln!(self.out, "{}", sanitize_lines(text));
        }
        print_prose(text);
        Ok(())
    }

    /// Writes bytes unchanged.
    pub(crate) fn raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes)?;
        self.out.flush()
    }
}

/// Width of the terminal that standard output is. `None` if it is none.
fn terminal_width() -> Option<usize> {
    let (Width(width), _) = terminal_size_of(io::stdout())?;
    Some(width.into())
}

/// Cuts each line at a number of characters.
fn cut_lines(text: &str, width: Option<usize>) -> String {
    let Some(width) = width else { return text.to_owned() };
    let cut = |line: &str| line.chars().take(width).collect::<String>();
    text.lines().map(cut).collect::<Vec<_>>().join("\n")
}

/// Cuts a text at the height of a terminal. The last line then says how many are missing.
fn fit(text: &str, height: usize) -> String {
    let (lines, most) = (text.lines().count(), height.saturating_sub(FREE_LINES).max(2));
    if lines <= most {
        return text.to_owned();
    }
    let shown: Vec<_> = text.lines().take(most - 1).collect();
    format!("{}\n… {} more lines", shown.join("\n"), lines - shown.len())
}

/// Escapes the characters of a JSON document that must not reach a terminal and that JSON allows
/// unescaped. They occur only within strings, so the data stays the same.
fn escape(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if is_safe(c) || c == '\n' {
            escaped.push(c);
        } else {
            let mut units = [0; 2];
            for unit in c.encode_utf16(&mut units) {
                write!(escaped, "\\u{unit:04x}").ok();
            }
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Foreign {
        name: String,
    }

    impl Render for Foreign {
        fn text(&self) -> String {
            table(["NAME"], [[self.name.clone()]])
        }
    }

    fn shown(format: OutputFormat, view: &Foreign) -> String {
        let mut bytes = Vec::new();
        Printer::new(format, &mut bytes).show(view).unwrap();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn lines_are_cut_only_to_a_terminal() {
        assert_eq!(cut_lines("äbcd\nef", Some(2)), "äb\nef");
        assert_eq!(cut_lines("äbcd\nef", None), "äbcd\nef");
    }

    #[test]
    fn a_repeated_table_fits_on_the_terminal() {
        assert_eq!(fit("a\nb\nc", 6), "a\nb\nc");
        assert_eq!(fit("a\nb\nc\nd", 6), "a\nb\n… 2 more lines");
        assert_eq!(fit("a\nb\nc", 1), "a\n… 2 more lines");
    }

    #[test]
    fn a_repeated_output_is_a_line_or_a_document_each_time() {
        for (format, text) in [
            (OutputFormat::Json, "{\"name\":\"a\"}\n".repeat(2)),
            (OutputFormat::Yaml, "---\nname: a\n".repeat(2)),
        ] {
            let mut bytes = Vec::new();
            let mut out = Printer::new(format, &mut bytes);
            for _ in 0..2 {
                out.begin_repetition();
                out.show(&Foreign { name: "a".to_owned() }).unwrap();
            }
            assert_eq!(String::from_utf8(bytes).unwrap(), text, "{format:?}");
        }
    }

    #[test]
    fn foreign_text_can_neither_steer_the_terminal_nor_reorder_a_line() {
        for unsafe_char in ('\u{202a}'..='\u{202e}')
            .chain('\u{2066}'..='\u{2069}')
            .chain(['\u{1b}', '\u{9b}', '\u{7f}'])
        {
            let name = format!("cp-1{unsafe_char}yes");
            let view = Foreign { name: name.clone() };
            for format in [OutputFormat::Table, OutputFormat::Json, OutputFormat::Yaml] {
                let text = shown(format, &view);
                assert!(!text.contains(unsafe_char), "{format:?}: {text:?}");
                assert!(text.contains("cp-1"), "{format:?}: {text:?}");
            }
            let json: serde_json::Value =
                serde_json::from_str(&shown(OutputFormat::Json, &view)).unwrap();
            assert_eq!(json["name"], name, "JSON keeps the data");
        }
    }
}
