//! Tables without borders: easy to read, and easy to process with `cut` or `awk`.

use std::fmt::Display;

use comfy_table::{ContentArrangement, Table, presets};
use muster_types::wire::NOT_ASKED;

/// Renders columns under upper-case heads. Columns are only as wide as their content; lines are
/// never wrapped.
pub(crate) fn table<const N: usize>(
    heads: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    wide_table(heads.into(), rows.into_iter().map(Vec::from))
}

/// Like [`table`], for a number of columns that only the caller knows.
pub(crate) fn wide_table(heads: Vec<&str>, rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(heads);
    for row in rows {
        // One line per row, even if a cell contains line breaks.
        table.add_row(row.into_iter().map(|cell| cell.replace(['\n', '\r'], " ")));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let lines: Vec<String> = table.lines().map(|line| line.trim_end().to_owned()).collect();
    lines.join("\n")
}

/// Returns `None` for an empty text, which means "none" in a message.
pub(crate) fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

/// Returns `-` for an empty text, so that no column is ever empty.
pub(crate) fn or_dash(text: impl Into<String>) -> String {
    let text = text.into();
    if text.is_empty() { "-".to_owned() } else { text }
}

/// Returns the cell of a node without an answer. One that was not asked may be reachable.
pub(crate) fn unanswered(why: &str) -> String {
    if why == NOT_ASKED { why.to_owned() } else { format!("unreachable: {why}") }
}

/// Returns a text as one word of a shell.
pub(crate) fn shell_word(text: impl Display) -> String {
    format!("'{}'", text.to_string().replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_types::text::sanitize_lines;

    #[test]
    fn a_cell_can_neither_forge_a_row_nor_steer_the_terminal() {
        let row = ["cp-1\ncp-9  yes".to_owned(), "\u{1b}[2J\u{9b}1mx".to_owned()];
        let shown = sanitize_lines(&table(["NAME", "WAITS FOR"], [row]));
        assert_eq!(shown.lines().count(), 2, "{shown:?}");
        assert!(shown.chars().all(|c| c == '\n' || !c.is_control()), "{shown:?}");
    }
}
