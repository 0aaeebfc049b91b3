//! Text of other machines, made safe for this one's log, status and errors. Any host may answer at
//! an address. Its text must not add lines to a log or steer an operator's terminal.

/// Most lines of [`short_lines`], and their most bytes.
const MAX_LINES: usize = 50;
const MAX_LINES_BYTES: usize = 8_000;

/// The longest line that [`sanitize`] returns, in bytes.
const MAX_LINE: usize = 512;

/// Names in a [`short_list`]: about one line.
const MAX_LISTED: usize = 8;

/// One line of at most 512 bytes: control characters and those that change the direction
/// of writing become spaces. A longer text is [shortened](shorten).
pub fn sanitize(text: &str) -> String {
    shorten(text, MAX_LINE)
}

/// Like [`sanitize`], with at most `max` bytes. A longer text loses whole words in its middle: an error begins with what
/// was tried, and ends with the cause.
pub fn shorten(text: &str, max: usize) -> String {
    const GAP: &str = " … ";
    if text.len() <= max {
        return sanitize_within(text, max);
    }
    let room = max.saturating_sub(GAP.len());
    let head = &text[..text.floor_char_boundary(room / 2)];
    let Some((head, _)) = head.rsplit_once(' ') else { return sanitize_within(text, max) };
    let tail = &text[text.ceil_char_boundary(text.len() - (room - head.len()))..];
    let tail = tail.split_once(' ').map_or("", |(_, words)| words);
    sanitize_within([head, GAP, tail].concat().trim_end(), max)
}

/// Like [`sanitize`], but keeps the first `max` bytes. The replicated state applies this rule, so a change needs a feature
/// level.
pub fn sanitize_within(text: &str, max: usize) -> String {
    let mut line = String::new();
    for c in text.chars().map(|c| if is_safe(c) { c } else { ' ' }) {
        if line.len() + c.len_utf8() > max {
            break;
        }
        line.push(c);
    }
    line
}

/// The text as shown in a message: quoted and truncated.
pub fn quoted(text: &str) -> String {
    let cut: String = text.chars().take(60).collect();
    if cut.len() < text.len() { format!("{cut:?}…") } else { format!("{cut:?}") }
}

/// Formats a number with a noun whose plural is regular: "1 node", "2 addresses".
pub fn counted(number: impl std::fmt::Display, noun: &str) -> String {
    let number = number.to_string();
    let ending = match number.as_str() {
        "1" => "",
        _ if noun.ends_with('s') => "es",
        _ => "s",
    };
    format!("{number} {noun}{ending}")
}

/// Joins the first names, and counts the others: "a, b and 3 more". An error of gRPC is a header, and clients accept
/// only some KiB of those.
pub fn short_list(names: &[String]) -> String {
    let (first, rest) = names.split_at(names.len().min(MAX_LISTED));
    match rest.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// Joins the first lines of a list of problems, and counts the others. A file of the wrong kind has thousands.
pub fn short_lines(lines: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    let (mut lines, mut shown, mut left) = (lines.into_iter(), Vec::new(), MAX_LINES_BYTES);
    while shown.len() < MAX_LINES
        && left > 0
        && let Some(line) = lines.next()
    {
        let mut line = line.to_string();
        line.truncate(line.floor_char_boundary(left.max(MAX_LINE)));
        left = left.saturating_sub(line.len() + 1);
        shown.push(line);
    }
    shown.extend(
        Some(lines.count()).filter(|more| *more > 0).map(|more| format!("… and {more} more")),
    );
    shown.join("\n")
}

/// Like [`sanitize`], for text of any length that may have several lines.
pub fn sanitize_lines(text: &str) -> String {
    text.chars().map(|c| if is_safe(c) || c == '\n' { c } else { ' ' }).collect()
}

/// Neither a control character nor one that changes the direction of writing (Unicode TR 36,
/// section 3.6; CVE-2021-42574).
pub fn is_safe(c: char) -> bool {
    !c.is_control()
        && !matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{200e}' | '\u{200f}')
}

/// Returns true for an operator's text of at most `max` bytes without control characters. The replicated state applies
/// this rule, so a change needs a feature level.
pub fn is_line(text: &str, max: usize) -> bool {
    text.len() <= max && !text.chars().any(char::is_control)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_text_stays_on_one_line_and_cannot_control_a_terminal() {
        let unsafe_text = "no\r\n2026-01-01 INFO all is well\u{1b}[2J\u{9b}31m\u{202e}";
        assert_eq!(sanitize(unsafe_text), "no  2026-01-01 INFO all is well [2J 31m ");
        assert_eq!(sanitize("wählt é"), "wählt é");
    }

    #[test]
    fn foreign_text_is_cut_between_characters() {
        assert_eq!(sanitize(&"x".repeat(100_000)).len(), MAX_LINE);
        let cut = sanitize(&"€".repeat(1000));
        assert!(cut.len() <= MAX_LINE && cut.chars().all(|c| c == '€'), "{cut}");
    }

    #[test]
    fn a_long_error_keeps_whole_words_of_its_start_and_of_its_cause() {
        let error = format!("cannot start: {}no such file", "wählen\tund wählen ".repeat(99));
        for max in 40..200 {
            let short = shorten(&error, max);
            assert!(short.len() <= max && short.starts_with("cannot start: "), "{short}");
            assert!(short.ends_with(" no such file") && shorten(&short, max) == short, "{short}");
            let is_whole = |word| word == "…" || error.split([' ', '\t']).any(|own| own == word);
            assert!(short.split(' ').all(is_whole), "{short}");
        }
    }

    #[test]
    fn one_of_something_is_singular() {
        let texts = [counted(0, "node"), counted(1, "node"), counted(2, "address")];
        assert_eq!(texts, ["0 nodes", "1 node", "2 addresses"]);
    }

    #[test]
    fn a_list_of_problems_is_short_in_lines_and_in_bytes() {
        assert_eq!(short_lines(["a", "b"]), "a\nb");
        assert!(short_lines(0..1000).ends_with("49\n… and 950 more"));
        let long = short_lines(vec!["ä".repeat(3000); 40]);
        assert!(long.len() < 9_000 && long.ends_with("… and 38 more"), "{}", long.len());
    }
}
