//! Conditions, the rollout and events: whole for their own pages, and brief for the first one.

use muster_messages::operator::rollout::{Node, Phase, Progress};
use muster_messages::operator::{AuditEntry, Check, ListRolloutsReply, Rollout};
use ratatui::style::Style;
use ratatui::text::{Line, Span};

use super::text::{
    ACCENT, BAD, BOLD, DIM, GOOD, Lines, PLAIN, Section, WARNING, plain, span, table, wrap,
};
use crate::cli::dashboard::model::Model;
use crate::cli::dashboard::navigation::Filter;
use crate::cli::dashboard::polled::Polled;
use crate::cli::rollout::explain_last;
use crate::clock::{format_span, rfc3339};

/// Rows of one finding on the first page.
const BRIEF_ROWS: usize = 2;

/// Nodes in progress that the first page names.
const BRIEF_NODES: usize = 3;

/// Cells of the bar of a rollout.
const BAR: usize = 12;

/// Returns the line in place of a value that has not come yet.
pub(super) fn missing<T>(polled: &Polled<T>, width: u16) -> Lines {
    match (&polled.value, &polled.error) {
        (Some(_), _) => Vec::new(),
        (None, Some(error)) => wrap(&[span(error, WARNING)], width),
        (None, None) => vec![span("…", DIM).into()],
    }
}

/// Returns the rank, the word and the style of a condition's result. The worst has rank 0.
fn verdict(check: &Check) -> (u8, &'static str, Style) {
    match check {
        Check { passed: false, unknown: false, .. } => (0, "FAILED", BAD),
        Check { warning: true, .. } => (1, "WARNING", WARNING),
        Check { passed: false, .. } => (2, "UNKNOWN", DIM),
        Check { notice: true, .. } => (3, "NOTICE", ACCENT),
        _ => (4, "ok", GOOD),
    }
}

fn holds(check: &Check) -> bool {
    check.passed && !check.warning && !check.notice
}

fn checks(model: &Model) -> Vec<&Check> {
    let mut checks: Vec<_> =
        model.status.value.iter().flat_map(|status| &status.conditions).collect();
    checks.sort_by_key(|check| verdict(check).0);
    checks
}

/// Returns a condition in at most `most` rows, and its next command.
fn condition(check: &Check, width: u16, most: usize) -> Lines {
    let (_, word, style) = verdict(check);
    let text = if check.detail.is_empty() { &check.name } else { &check.detail };
    let line = [span(word, style), span(format!(" {}: ", check.id), BOLD), plain(text)];
    let mut rows = wrap(&line, width);
    if rows.len() > most {
        rows = wrap(&line, width.saturating_sub(1));
        rows.truncate(most);
        rows[most - 1].spans.push(plain("…"));
    }
    if !check.next.is_empty() {
        let next = span(format!("  try: {}", check.next), ACCENT);
        match rows.last_mut().filter(|row| row.width() + next.width() <= width.into()) {
            Some(row) => row.spans.push(next),
            None => rows.extend(wrap(&[next], width)),
        }
    }
    rows
}

fn conditions_section(model: &Model, mut lines: Lines, width: u16) -> Section {
    lines.extend(missing(&model.status, width));
    let stale = model.status.stale_for(model.intervals().status, model.now);
    Section { key: "2", ..Section::new("Conditions", stale, lines) }
}

pub(super) fn conditions(model: &Model, width: u16, filter: &Filter) -> Section {
    let is_listed = |check: &&Check| {
        filter.matches(&format!(
            "{} {} {} {}",
            verdict(check).1,
            check.id,
            check.name,
            check.detail
        ))
    };
    let listed = checks(model).into_iter().filter(is_listed);
    let mut lines: Lines = listed.flat_map(|check| condition(check, width, usize::MAX)).collect();
    let note = "`musterctl health` also probes ports, and compares etcd's alarms and data.";
    lines.extend(wrap(&[span(note, DIM)], width));
    conditions_section(model, lines, width)
}

pub(super) fn brief_conditions(model: &Model, width: u16) -> Section {
    let all = checks(model);
    // The section of the rollout has these.
    let is_repeated =
        |check: &Check| check.id.starts_with("rollout-") && model.recent_rollout().is_some();
    let found = all.iter().filter(|check| !holds(check) && !is_repeated(check));
    let mut lines: Lines = found.flat_map(|check| condition(check, width, BRIEF_ROWS)).collect();
    if lines.is_empty() && model.status.value.is_some() {
        let text = match all.iter().filter(|check| holds(check)).count() {
            0 => "this node reports none; try: musterctl health".to_owned(),
            count if count == all.len() => format!("all {count} hold"),
            count => format!("{count} hold; the others are about the rollout"),
        };
        lines.push(span(text, GOOD).into());
    }
    conditions_section(model, lines, width)
}

pub(super) fn progress(node: &Node) -> Span<'static> {
    let style = match node.progress() {
        Progress::Done => GOOD,
        Progress::Disrupted | Progress::Returning => WARNING,
        Progress::Failed | Progress::Abandoned => BAD,
        Progress::Unspecified | Progress::Waiting | Progress::Skipped => PLAIN,
    };
    span(Progress::word_of(node.progress), style)
}

fn rollout_section(model: &Model, rollout: Option<&Rollout>, lines: Lines) -> Section {
    let stale = model.rollouts.stale_for(model.intervals().lists, model.now);
    let mut section = Section { key: "3", ..Section::new("Rollout", stale, lines) };
    if let Some(rollout) = rollout {
        let done = rollout.nodes.iter().filter(|node| node.progress() == Progress::Done).count();
        let filled = (done * BAR).checked_div(rollout.nodes.len()).unwrap_or(0);
        section.title.extend([
            span(format!(" {}", "█".repeat(filled)), GOOD),
            span("░".repeat(BAR - filled), DIM),
            plain(format!(" {done}/{} done", rollout.nodes.len())),
        ]);
    }
    section
}

/// Returns the sentences of `rollout status`.
fn explanation(reply: &ListRolloutsReply) -> Vec<Span<'static>> {
    let is_paused = reply.rollouts.last().is_some_and(|rollout| rollout.phase() == Phase::Paused);
    let style = |at: usize, line: &str| match at {
        0 if is_paused => WARNING,
        _ if line.starts_with("try: ") => ACCENT,
        _ => PLAIN,
    };
    explain_last(reply).lines().enumerate().map(|(at, line)| span(line, style(at, line))).collect()
}

fn node_progress(node: &Node, now_ms: i64, width: u16) -> Lines {
    let since = format_span(u64::try_from(now_ms.saturating_sub(node.since_ms)).unwrap_or(0));
    let failure =
        if node.failure.is_empty() { String::new() } else { format!(": {}", node.failure) };
    let name = span(format!("{} ", node.name), BOLD);
    wrap(&[name, progress(node), plain(format!(" for {since}{failure}"))], width)
}

pub(super) fn rollout(model: &Model, width: u16, filter: &Filter) -> Section {
    let Some(reply) = &model.rollouts.value else {
        return rollout_section(model, None, missing(&model.rollouts, width));
    };
    let last = reply.rollouts.last();
    let mut lines: Lines =
        explanation(reply).into_iter().flat_map(|line| wrap(&[line], width)).collect();
    lines.push(Line::default());
    let is_listed = |node: &&Node| {
        filter.matches(&format!(
            "{} {} {}",
            node.name,
            Progress::word_of(node.progress),
            node.failure
        ))
    };
    let nodes = last.into_iter().flat_map(|rollout| &rollout.nodes).filter(is_listed);
    lines.extend(nodes.flat_map(|node| node_progress(node, reply.now_ms, width)));
    rollout_section(model, last, lines)
}

/// Returns a recent rollout: its state, the nodes in progress, the next command, and then the rest.
pub(super) fn brief_rollout(model: &Model, width: u16) -> Option<Section> {
    let (reply, rollout) = (model.rollouts.value.as_ref()?, model.recent_rollout()?);
    let mut sentences = explanation(reply);
    let state = sentences.first().map_or_default(|line| line.content.to_string());
    // The advice names the worst node, which has a line of its own here.
    let ending = |node: &Node| format!(" {}: {}.", node.name, Progress::word_of(node.progress));
    let failed = rollout.nodes.iter().filter(|node| node.progress() == Progress::Failed);
    let endings: Vec<_> = failed.map(ending).collect();
    sentences.retain(|line| !endings.iter().any(|ending| line.content.ends_with(ending)));
    if let Some((_, rest)) = sentences.split_first_mut() {
        rest.sort_by_key(|line| line.style != ACCENT);
    }
    let mut rows = sentences.into_iter().map(|line| wrap(&[line], width));
    let is_news = |node: &&Node| match node.progress() {
        Progress::Failed => !state.contains(&node.failure),
        progress => matches!(progress, Progress::Disrupted | Progress::Returning),
    };
    let nodes = rollout.nodes.iter().filter(is_news).take(BRIEF_NODES);
    let nodes = nodes.map(|node| node_progress(node, reply.now_ms, width));
    let lines = rows.next().into_iter().chain(nodes).chain(rows).flatten().collect();
    Some(rollout_section(model, Some(rollout), lines))
}

fn events_section(model: &Model, lines: Lines) -> Section {
    let lost = model.events_lost.map(|since| model.now.saturating_duration_since(since));
    let stale = model.members.stale_for(model.intervals().lists, model.now).max(lost);
    Section::new("Events, newest first (UTC)", stale, lines)
}

/// Returns a part of an event's time in RFC 3339.
fn time(event: &AuditEntry, part: std::ops::Range<usize>) -> Span<'static> {
    let time = rfc3339(event.time_ms).unwrap_or_default().replace('T', " ");
    span(time.get(part).unwrap_or("-"), DIM)
}

pub(super) fn events(model: &Model, width: u16, filter: &Filter) -> Section {
    let text = |event: &AuditEntry| format!(" {} {} {}", event.actor, event.action, event.subject);
    let listed = model.events.iter().filter(|event| filter.matches(&text(event)));
    let widest = model.events.iter().map(|event| event.actor.len()).max().unwrap_or(0);
    let widest = widest.min(usize::from(width / 4));
    let rows = |event: &AuditEntry| {
        let AuditEntry { actor, action, subject, .. } = event;
        let (actor, subject) = (plain(format!(" {actor:widest$} ")), plain(format!(" {subject}")));
        wrap(&[time(event, 5..19), actor, span(action, BOLD), subject], width)
    };
    events_section(model, listed.flat_map(rows).collect())
}

pub(super) fn brief_events(model: &Model, width: u16, height: u16) -> Section {
    let row = |event: &AuditEntry| {
        vec![time(event, 11..19), plain(&event.actor), plain(&event.action), plain(&event.subject)]
    };
    let rows = model.events.iter().take(height.into()).map(row).collect();
    events_section(model, table(&[""; 4], rows, width).split_off(1))
}
