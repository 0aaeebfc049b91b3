//! Styles, tables and sections. Knows no page. Color only repeats what the words say.

use std::time::Duration;

use muster_types::text::is_safe;
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Paragraph};

use crate::clock::format_span;

pub(super) const PLAIN: Style = Style::new();
pub(super) const BOLD: Style = PLAIN.add_modifier(Modifier::BOLD);
pub(super) const DIM: Style = PLAIN.add_modifier(Modifier::DIM);
pub(super) const MARKED: Style = PLAIN.add_modifier(Modifier::REVERSED);
pub(super) const GOOD: Style = PLAIN.fg(Color::Green);
pub(super) const WARNING: Style = PLAIN.fg(Color::Yellow);
pub(super) const BAD: Style = BOLD.fg(Color::Red);
pub(super) const ACCENT: Style = PLAIN.fg(Color::Cyan);

pub(super) type Lines = Vec<Line<'static>>;

/// Returns a piece of one line.
pub(super) fn span(text: impl AsRef<str>, style: Style) -> Span<'static> {
    let safe = text.as_ref().chars().map(|c| if is_safe(c) { c } else { ' ' });
    Span::styled(safe.collect::<String>(), style)
}

pub(super) fn plain(text: impl AsRef<str>) -> Span<'static> {
    span(text, PLAIN)
}

fn width_of(c: char) -> usize {
    if c.is_ascii() { 1 } else { Span::raw(&*c.encode_utf8(&mut [0; 4])).width() }
}

/// Returns the length in bytes of the beginning that fits into a width.
fn fitting(text: &str, width: usize) -> usize {
    let mut used = 0;
    let beyond = text.char_indices().find(|(_, c)| {
        used += width_of(*c);
        used > width
    });
    beyond.map_or(text.len(), |(at, _)| at)
}

/// Breaks a line into rows, between words if it can. Rows after the first begin with two spaces.
pub(super) fn wrap(line: &[Span<'static>], width: u16) -> Lines {
    const INDENT: &str = "  ";
    // Room for the widest character, so that each row takes one.
    let width = usize::from(width).max(INDENT.len() + 4);
    let (mut rows, mut row, mut room) = (Vec::new(), Vec::new(), width);
    for piece in line {
        let mut rest: &str = &piece.content;
        loop {
            let fits = fitting(rest, room);
            let word_end = rest[..fits].rfind(' ').map(|at| at + 1);
            let end = match word_end {
                _ if fits == rest.len() || rest[fits..].starts_with(' ') => fits,
                Some(end) => end,
                None if room < width / 2 => 0,
                None => fits,
            };
            let taken = Span::styled(rest[..end].to_owned(), piece.style);
            room = room.saturating_sub(taken.width());
            row.push(taken);
            if end == rest.len() {
                break;
            }
            rest = rest[end..].trim_start();
            rows.push(Line::from(std::mem::replace(&mut row, vec![Span::raw(INDENT)])));
            room = width - INDENT.len();
        }
    }
    rows.push(Line::from(row));
    rows
}

/// Aligns cells under their heads, which are the first line. A column has at most a third of the width, except the last.
pub(super) fn table(heads: &[&str], rows: Vec<Vec<Span<'static>>>, width: u16) -> Lines {
    /// Width from which columns are two spaces apart.
    const WIDE: u16 = 100;
    let heads: Vec<_> = heads.iter().map(|head| span(head, BOLD)).collect();
    let widest = |at: usize| {
        let cells = rows.iter().chain([&heads]).filter_map(|row| row.get(at));
        cells.map(Span::width).max().unwrap_or(0).min(usize::from(width / 3))
    };
    let widths: Vec<_> = (0..heads.len().saturating_sub(1)).map(widest).collect();
    let gap = if width < WIDE { 1 } else { 2 };
    let align = |mut row: Vec<Span<'static>>| {
        for (cell, width) in row.iter_mut().zip(&widths) {
            if cell.width() > *width {
                let end = fitting(&cell.content, width.saturating_sub(1));
                cell.content = format!("{}…", &cell.content[..end]).into();
            }
            let padding = " ".repeat((width + gap).saturating_sub(cell.width()));
            cell.content.to_mut().push_str(&padding);
        }
        Line::from(row)
    };
    [heads].into_iter().chain(rows).map(align).collect()
}

/// Returns the first of `height` rows that are shown, so that the cursor is near the middle.
pub(super) fn window_start(cursor: usize, rows: usize, height: usize) -> usize {
    cursor.saturating_sub(height / 2).min(rows.saturating_sub(height))
}

/// Marks a line as selected, across the width.
pub(super) fn mark(line: &mut Line<'static>, width: u16) {
    let padding = usize::from(width).saturating_sub(line.width());
    line.spans.push(Span::raw(" ".repeat(padding)));
    for piece in &mut line.spans {
        piece.style = MARKED;
    }
}

/// Formats thousandths as a percentage.
pub(super) fn percent(permille: Option<u64>) -> String {
    permille.map_or_else(|| "-".to_owned(), |share| format!("{}%", share.saturating_add(5) / 10))
}

/// Formats thousandths with two decimals.
pub(super) fn decimal(permille: u64) -> String {
    format!("{}.{:02}", permille / 1000, permille % 1000 / 10)
}

pub(super) fn format_age(age: Duration) -> String {
    format_span(age.as_secs().saturating_mul(1000))
}

/// A titled part of a page.
#[derive(Debug, Default)]
pub(super) struct Section {
    pub(super) title: Vec<Span<'static>>,
    /// The age of its content, if that is stale.
    pub(super) stale: Option<Duration>,
    /// The key of the page that has all of it.
    pub(super) key: &'static str,
    pub(super) lines: Lines,
}

impl Section {
    pub(super) fn new(title: impl AsRef<str>, stale: Option<Duration>, lines: Lines) -> Self {
        Self { title: vec![span(title, BOLD)], stale, key: "", lines }
    }

    pub(super) fn height(&self) -> usize {
        1 + self.lines.len()
    }

    /// Draws it, and returns the area below its title.
    pub(super) fn draw(mut self, frame: &mut Frame<'_>, area: Rect) -> Rect {
        let mut title = vec![span("─ ", DIM)];
        title.extend(self.stale.map(|age| span(format!("STALE {} ", format_age(age)), BAD)));
        title.append(&mut self.title);
        title.push(plain(" "));
        // Titles would take the style of the border.
        let bright = PLAIN.remove_modifier(Modifier::DIM);
        let mut block = Block::new()
            .borders(Borders::TOP)
            .border_style(DIM)
            .title(Line::from(title).style(bright));
        let inner = block.inner(area);
        let hidden = self.lines.len().saturating_sub(inner.height.into());
        if hidden > 0 && !self.key.is_empty() {
            let hint = span(format!(" <{}> shows more ", self.key), ACCENT);
            block = block.title(Line::from(hint).style(bright).right_aligned());
        }
        self.lines.truncate(inner.height.into());
        let style = if self.stale.is_some() { DIM } else { PLAIN };
        frame.render_widget(block, area);
        frame.render_widget(Paragraph::new(self.lines).style(style), inner);
        inner
    }
}

/// Divides an area from top to bottom. The parts get lines in turns, each until it has as many as it wants.
pub(super) fn stack<const N: usize>(area: Rect, wants: [usize; N]) -> [Rect; N] {
    let (mut heights, mut left) = ([0u16; N], area.height);
    for _ in 0..area.height {
        for (height, want) in heights.iter_mut().zip(wants) {
            if left > 0 && usize::from(*height) < want {
                *height += 1;
                left -= 1;
            }
        }
    }
    let mut y = area.y;
    heights.map(|height| {
        y += height;
        Rect { y: y - height, height, ..area }
    })
}
