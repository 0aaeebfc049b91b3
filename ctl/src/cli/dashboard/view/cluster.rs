//! The first page: nodes, the rollout, conditions, charts and events.

use std::collections::BTreeMap;

use muster_messages::operator::rollout::Node;
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::text::Span;

use super::charts;
use super::sections::{brief_conditions, brief_events, brief_rollout, progress};
use super::text::{
    BAD, BOLD, DIM, GOOD, Lines, PLAIN, Section, WARNING, decimal, mark, percent, plain, span,
    stack, table, window_start, wrap,
};
use crate::cli::dashboard::model::{Model, Unformed};
use crate::cli::dashboard::navigation::{Extent, Order};
use crate::cli::dashboard::nodes::{NodeRow, NodeState};
use crate::output::or_dash;

/// Lines of the events while other sections want more than there is.
const LEAST_EVENTS: usize = 3;

/// Share, in thousandths, from which a resource is highlighted.
const HIGH: u64 = 900;

/// Widths of the terminal from which these columns are shown.
const OPTIONAL_COLUMNS: [(&str, u16); 3] = [("DISK", 100), ("NOTE", 100), ("ADDRESS", 140)];

const HEADS: [&str; 12] = [
    "NAME", "ROLE", "STATE", "ROLLOUT", "RELEASE", "CONFIG", "CPU", "MEM", "LOAD", "DISK",
    "ADDRESS", "NOTE",
];

pub(super) fn draw(model: &Model, frame: &mut Frame<'_>, area: Rect) -> Extent {
    if model.members.value.is_none() {
        if let Some(unformed) = &model.unformed.value {
            let stale = model.unformed.stale_for(model.intervals().lists, model.now);
            Section::new("Endpoints", stale, endpoints(unformed, area.width)).draw(frame, area);
        }
        return Extent::default();
    }
    let (rows, cursor) = model.listed_nodes();
    let (rollout, conditions) =
        (brief_rollout(model, area.width), brief_conditions(model, area.width));
    let upper_wants = [2 + rows.len(), rollout.as_ref().map_or(0, Section::height)];
    let charts = charts::brief(model, area.width);
    let lower_wants =
        [conditions.height(), charts.as_ref().map_or(0, Section::height), LEAST_EVENTS];
    // Conditions, charts and events can count on a third of the lines.
    let reserved =
        u16::try_from(lower_wants.iter().sum::<usize>()).unwrap_or(u16::MAX).min(area.height / 3);
    let [for_nodes, for_rollout] =
        stack(Rect { height: area.height - reserved, ..area }, upper_wants);
    let lower =
        Rect { y: for_rollout.bottom(), height: area.bottom() - for_rollout.bottom(), ..area };
    let [for_conditions, for_charts, mut for_events] = stack(lower, lower_wants);
    for_events.height = area.bottom() - for_events.y;
    let height = usize::from(for_nodes.height.saturating_sub(2));
    nodes(model, &rows, cursor, (area.width, height)).draw(frame, for_nodes);
    if let Some(rollout) = rollout {
        rollout.draw(frame, for_rollout);
    }
    conditions.draw(frame, for_conditions);
    if let Some(charts) = charts {
        charts.draw(frame, for_charts);
    }
    brief_events(model, area.width, for_events.height).draw(frame, for_events);
    Extent { last: rows.len().saturating_sub(1), height }
}

fn endpoints(unformed: &Unformed, width: u16) -> Lines {
    let waiting = unformed.nodes.iter().map(|node| {
        let about = format!(" ({}, {}, {}) waits for: ", node.role, node.version, node.endpoint);
        [span(&node.name, BOLD), plain(about), span(&node.waiting_for, WARNING)]
    });
    let silent = unformed.attempts.iter().map(|attempt| {
        [span(&attempt.endpoint, BOLD), span(" is silent: ", BAD), plain(&attempt.why)]
    });
    waiting.chain(silent).flat_map(|line| wrap(&line, width)).collect()
}

fn nodes(
    model: &Model,
    rows: &[&NodeRow],
    cursor: usize,
    (width, height): (u16, usize),
) -> Section {
    let rollout = model.recent_rollout();
    let in_rollout = rollout.into_iter().flat_map(|rollout| &rollout.nodes);
    let in_rollout: BTreeMap<_, _> = in_rollout.map(|node| (&node.name, node)).collect();
    let is_shown = |head: &&str| {
        (*head != "ROLLOUT" || rollout.is_some())
            && OPTIONAL_COLUMNS.iter().all(|(optional, from)| optional != head || width >= *from)
    };
    let newest = model.rows.iter().map(|row| row.config).max().unwrap_or(0);
    let start = window_start(cursor, rows.len(), height);
    let shown = rows.iter().skip(start).take(height).map(|row| {
        let all = cells(row, in_rollout.get(&row.name).copied(), newest).into_iter().zip(HEADS);
        all.filter(|(_, head)| is_shown(head)).map(|(cell, _)| cell).collect()
    });
    let heads: Vec<_> = HEADS.into_iter().filter(is_shown).collect();
    let mut lines = table(&heads, shown.collect(), width);
    if let Some(line) = lines.get_mut(1 + cursor.saturating_sub(start)) {
        mark(line, width);
    }
    let intervals = model.intervals();
    let stale = model.members.stale_for(intervals.lists, model.now);
    let stale = stale.max(model.status.stale_for(intervals.status, model.now));
    let mut section = Section::new("Nodes", stale, lines);
    let shown = rows.len().min(height);
    if shown < model.rows.len() {
        let range = format!(" {}-{} of {}", (start + 1).min(rows.len()), start + shown, rows.len());
        section.title.push(plain(range));
    }
    section.title.push(plain(match model.navigation.order {
        Order::Usual => "",
        Order::Name => " by name",
        Order::Cpu => " by CPU",
        Order::Memory => " by memory",
    }));
    section
}

pub(super) fn state(state: NodeState) -> Span<'static> {
    let style = match state {
        NodeState::Down | NodeState::Silent => BAD,
        NodeState::NotReady => WARNING,
        NodeState::Unknown => DIM,
        NodeState::Ready => GOOD,
    };
    span(state.word(), style)
}

/// Returns the cells under [`HEADS`].
fn cells(row: &NodeRow, in_rollout: Option<&Node>, newest_config: u64) -> [Span<'static>; 12] {
    let share = |share| span(percent(share), if share >= Some(HIGH) { WARNING } else { PLAIN });
    [
        plain(&row.name),
        plain(&row.role),
        state(row.state),
        in_rollout.map_or_else(|| plain("-"), progress),
        plain(or_dash(&row.release)),
        span(row.config.to_string(), if row.config < newest_config { WARNING } else { PLAIN }),
        share(row.cpu),
        share(row.memory),
        plain(or_dash(row.load.map_or_default(decimal))),
        share(row.disk),
        plain(or_dash(&row.address)),
        plain(&row.note),
    ]
}
