//! The layout of the screen. Pure. It uses only the 16 colours of the kernel's console, and the glyphs of its fonts.

#[cfg(test)]
mod tests;

use std::time::Duration;

use muster_os::report::{Condition, Report, UnitReport};
use ratatui::buffer::Buffer;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Margin, Rect};
use ratatui::style::{Color, Style, Stylize as _};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Paragraph, Widget as _, Wrap};

use crate::facts::{Facts, Share, StepProgress};

/// Rows of the screen on a console of 80x25, and on one that has room for gaps between the sections.
const TIGHT_ROWS: u16 = 23;
const SPACED_ROWS: u16 = 28;

/// Rows that a spaced screen leaves at least for the kernel's messages.
const MESSAGE_ROWS: u16 = 6;

const LABEL_WIDTH: u16 = 11;
const GAUGES_WIDTH: u16 = 40;
const GAUGE_CELLS: u16 = 10;

/// Three fit into 80 columns, with the name of the controller manager.
const UNIT_COLUMNS: u16 = 3;

/// Percent of the memory or the disk from which its gauge is yellow, and red.
const HIGH: u64 = 85;
const FULL: u64 = 95;

/// Returns the part of a console that the screen takes.
pub(crate) fn area(columns: u16, rows: u16) -> Rect {
    let wanted = if rows >= SPACED_ROWS + MESSAGE_ROWS { SPACED_ROWS } else { TIGHT_ROWS };
    Rect::new(0, 0, columns, wanted.min(rows))
}

pub(crate) fn render(facts: &Facts, area: Rect) -> Buffer {
    let mut frame = Buffer::empty(area);
    let buffer = &mut frame;
    // The console stays bright after a return to its default colour, so each cell has one of its own.
    buffer.set_style(area, Style::new().gray());
    let rows = |is_shown: bool, rows| Length(if is_shown { rows } else { 0 });
    let is_spaced = area.height >= SPACED_ROWS;
    let [title, machine, state, code, units, messages] = Layout::vertical([
        Length(2 - u16::from(is_spaced)),
        Length(5),
        Fill(1),
        rows(facts.report.code.is_some(), 3),
        rows(facts.units.is_some(), 4),
        Length(1),
    ])
    .spacing(u16::from(is_spaced))
    .areas(area);
    draw_title(facts, Rect { height: title.height.min(1), ..title }, buffer);
    draw_machine(facts, machine.inner(Margin::new(1, 0)), buffer);
    draw_state(facts, section("State", state, buffer), buffer);
    if let Some(text) = &facts.report.code {
        draw_code(text, section("Maintenance mode", code, buffer), buffer);
    }
    if let Some(all) = &facts.units {
        draw_units(all, section("Units", units, buffer), buffer);
    }
    section("Messages", messages, buffer);
    frame
}

/// Returns text that cannot control the console, and has one cell for each character.
fn plain(text: &str) -> String {
    let shown = |c: char| match c {
        ' '..='~' => c,
        _ if c.is_whitespace() => ' ',
        _ => '?',
    };
    text.replace('…', "...").chars().map(shown).collect()
}

const fn colour(condition: Condition) -> Color {
    match condition {
        Condition::Working => Color::LightCyan,
        Condition::Waiting => Color::LightYellow,
        Condition::Ready => Color::LightGreen,
        Condition::Failed => Color::LightRed,
    }
}

/// Draws a heading, and returns the area below it.
fn section(name: &str, area: Rect, buffer: &mut Buffer) -> Rect {
    let title = Line::from(vec!["─".into(), format!(" {name} ").cyan()]);
    let block = Block::new().borders(Borders::TOP).border_style(Color::DarkGray).title(title);
    let inner = block.inner(area).inner(Margin::new(1, 0));
    block.render(area, buffer);
    inner
}

/// Draws a label, and returns the area beside it.
fn labelled(label: Span<'_>, area: Rect, buffer: &mut Buffer) -> Rect {
    let [left, right] = Layout::horizontal([Length(LABEL_WIDTH), Fill(1)]).areas(area);
    Line::from(label).render(left, buffer);
    right
}

fn draw_title(facts: &Facts, area: Rect, buffer: &mut Buffer) {
    let Report { version, source, .. } = &facts.report;
    let source = if source.is_empty() { String::new() } else { format!(" ({source})") };
    buffer.set_style(area, Style::new().white().on_blue());
    Line::from(plain(&format!(" Muster OS {version}{source}"))).render(area, buffer);
    Line::from(format!("up {} ", duration(facts.uptime))).right_aligned().render(area, buffer);
}

fn draw_machine(facts: &Facts, area: Rect, buffer: &mut Buffer) {
    let [upper, addresses] = Layout::vertical([Length(3), Fill(1)]).areas(area);
    let [left, right] = Layout::horizontal([Fill(1), Length(GAUGES_WIDTH)]).spacing(1).areas(upper);
    let value = |text: &str| if text.is_empty() { "none yet".gray() } else { plain(text).white() };
    let Report { name, cluster, role, .. } = &facts.report;
    let names = [("Name", name), ("Cluster", cluster), ("Role", role)];
    for ((label, text), row) in names.into_iter().zip(left.rows()) {
        value(text).render(labelled(label.into(), row, buffer), buffer);
    }
    let gauges = [
        Some(("Load", Line::from(plain(&facts.load).white()))),
        facts.memory.map(|share| ("Memory", gauge(share))),
        facts.disk.map(|share| ("Disk", gauge(share))),
    ];
    for ((label, mut line), row) in gauges.into_iter().flatten().zip(right.rows()) {
        line.spans.insert(0, format!("{label:8}").into());
        line.render(row, buffer);
    }
    let list = Paragraph::new(value(&facts.addresses.join(", "))).wrap(Wrap { trim: true });
    list.render(labelled("Addresses".into(), addresses, buffer), buffer);
}

fn draw_state(facts: &Facts, area: Rect, buffer: &mut Buffer) {
    let Report { condition, state, .. } = &facts.report;
    let (word, background) = match condition {
        Condition::Working => (" WORKING ", Color::Cyan),
        Condition::Waiting => (" WAITING ", Color::Gray),
        Condition::Ready => ("  READY  ", Color::Green),
        Condition::Failed => (" FAILED  ", Color::Red),
    };
    let ink = if *condition == Condition::Failed { Color::White } else { Color::Black };
    let area = labelled(word.fg(ink).bg(background), area, buffer);
    let step_rows = if facts.step.is_some() { 2 } else { 0 };
    let [text, progress] = Layout::vertical([Fill(1), Length(step_rows)]).areas(area);
    let sentence = Paragraph::new(plain(state).fg(colour(*condition)));
    sentence.wrap(Wrap { trim: true }).render(text, buffer);
    if let Some(step) = &facts.step {
        // It follows the sentence, after an empty row if there is room for one.
        let is_empty = |row: &Rect| row.positions().all(|at| buffer[at].symbol() == " ");
        let y = text.rows().filter(is_empty).nth(1).map_or(progress.y, |row| row.y);
        draw_step(step, Rect { y, ..progress }, buffer);
    }
}

fn draw_step(step: &StepProgress, area: Rect, buffer: &mut Buffer) {
    let (text, time) = (plain(&step.text).white(), duration(step.elapsed));
    let lines = match step.total {
        Some(whole) => {
            // The total is an estimate, and the step has not ended.
            let share = Share { part: step.done.min(whole - whole.div_ceil(100)), whole };
            let mut line = bar(share, area.width.saturating_sub(5), Color::LightCyan);
            line.push_span(format!("{:4}%", percent(share)).white());
            vec![Line::from(vec![text, format!("   {}, {time}", amounts(share)).into()]), line]
        }
        None => vec![Line::from(vec![text, format!("   {} MiB, {time}", step.done >> 20).into()])],
    };
    Paragraph::new(lines).render(area, buffer);
}

fn draw_code(code: &str, area: Rect, buffer: &mut Buffer) {
    let hint = "`musterctl discover` finds this machine; `--code` takes the code.";
    let lines = vec![Line::from(plain(code).light_yellow()), Line::from(hint)];
    Paragraph::new(lines).render(labelled("Code".into(), area, buffer), buffer);
}

fn draw_units(units: &[UnitReport], area: Rect, buffer: &mut Buffer) {
    let entry = |name: &str, condition, phase: &str| {
        let name = plain(name.strip_prefix("kube-").unwrap_or(name));
        let phase = plain(if condition == Condition::Ready { "ready" } else { phase });
        (name, phase.fg(colour(condition)))
    };
    let mut entries = vec![("musterd".to_owned(), "running".light_green())];
    entries.extend(units.iter().map(|unit| entry(&unit.name, unit.condition, &unit.phase)));
    let columns = entries.chunks(area.height.max(1).into()).take(UNIT_COLUMNS.into());
    let mut rest = area;
    for column in columns {
        let names = column.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
        let names = names.max(usize::from(LABEL_WIDTH) - 1);
        let line = |(name, phase): &(String, Span<'static>)| {
            Line::from(vec![format!("{name:names$} ").into(), phase.clone()])
        };
        // The longest phase is `backing-off`.
        let width = u16::try_from(names + " backing-off ".len()).unwrap_or(u16::MAX);
        let [own, after] = Layout::horizontal([Length(width), Fill(1)]).areas(rest);
        Paragraph::new(column.iter().map(line).collect::<Vec<_>>()).render(own, buffer);
        rest = after;
    }
}

fn percent(share: Share) -> u64 {
    share.part.saturating_mul(100).checked_div(share.whole).unwrap_or(0).min(100)
}

fn bar(share: Share, width: u16, colour: Color) -> Line<'static> {
    let width = usize::from(width);
    let filled = (usize::try_from(percent(share)).unwrap_or(0) * width + 50) / 100;
    Line::from(vec!["█".repeat(filled).fg(colour), "░".repeat(width - filled).dark_gray()])
}

fn gauge(share: Share) -> Line<'static> {
    let colour = match percent(share) {
        FULL.. => Color::LightRed,
        HIGH.. => Color::LightYellow,
        _ => Color::Green,
    };
    let mut line = bar(share, GAUGE_CELLS, colour);
    line.push_span(format!(" {}", amounts(share)).white());
    line
}

/// Returns `0.7 of 2.8 GiB`, in the unit of the whole.
fn amounts(Share { part, whole }: Share) -> String {
    let (shift, unit) = match whole >> 30 {
        0 => return format!("{} of {} MiB", part >> 20, whole >> 20),
        1..1024 => (30, "GiB"),
        _ => (40, "TiB"),
    };
    let [part, whole] = [part, whole].map(|bytes| bytes.saturating_mul(10) >> shift);
    format!("{}.{} of {}.{} {unit}", part / 10, part % 10, whole / 10, whole % 10)
}

fn duration(time: Duration) -> String {
    let minutes = time.as_secs() / 60;
    match minutes {
        0 => format!("{} s", time.as_secs()),
        1..60 => format!("{minutes} min"),
        60..1440 => format!("{} h {} min", minutes / 60, minutes % 60),
        _ => format!("{} d {} h", minutes / 1440, minutes / 60 % 24),
    }
}
