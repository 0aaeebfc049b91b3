//! The parts around every page: the header with both quorums, the line of keys, and the help.

use muster_messages::operator::MembersReply;
use ratatui::text::{Line, Span};

use super::text::{
    ACCENT, BAD, BOLD, DIM, GOOD, Lines, MARKED, Section, WARNING, format_age, plain, span, table,
    wrap,
};
use crate::cli::dashboard::model::Model;
use crate::cli::dashboard::navigation::{Page, Prompt};
use crate::cli::dashboard::nodes::{NodeState, Quorum};
use crate::clock::format_span;

/// Lines of a message in the header.
const MAX_BANNER: usize = 3;

const KEYS: [(&str, &str); 17] = [
    ("1 2 3 4 5", "nodes, conditions, rollout, events, charts"),
    ("enter, d", "open the node; on a unit, its log"),
    ("l", "log of musterd, or of the selected unit"),
    ("p", "all processes of the open node"),
    ("esc", "clear the filter, or go back"),
    ("j k, arrows", "down, up"),
    ("ctrl-f ctrl-b", "page down, page up"),
    ("g G", "top, bottom"),
    ("/TEXT", "show only lines with this text"),
    ("/!TEXT", "show only lines without it"),
    ("N C M", "sort by name, CPU, memory; again for the usual order"),
    ("s", "log: stop or continue scrolling"),
    ("w", "log: wrap or cut long lines"),
    (":WORD", "nodes, conditions, rollout, events, charts, quit, or a node"),
    ("?", "this help"),
    ("q", "go back; on the first page, quit"),
    ("ctrl-c", "quit"),
];

pub(super) fn header(model: &Model, width: u16) -> Lines {
    let mut title = vec![span(format!(" {} ", model.name), MARKED.patch(BOLD)), plain(" ")];
    let Some(members) = &model.members.value else {
        let (summary, error) = match (&model.unformed.value, &model.unformed.error) {
            (_, Some(error)) => ("no node answers", Some(error)),
            (Some(_), None) => ("there is no cluster yet", None),
            (None, None) => ("connecting…", None),
        };
        title.push(span(summary, WARNING));
        let error = error.into_iter().flat_map(|error| wrap(&[span(error, BAD)], width));
        return [Line::from(title)].into_iter().chain(error).collect();
    };
    let stale = model.members.stale_for(model.intervals().lists, model.now);
    if model.status.value.is_some() {
        let ready = model.rows.iter().filter(|row| row.state == NodeState::Ready).count();
        let color = if ready == model.rows.len() { GOOD } else { WARNING };
        title.push(span(format!("{ready}/{} nodes ready  ", model.rows.len()), color));
    }
    if !members.leader.is_empty() {
        title.push(plain(format!("leader {}  ", members.leader)));
    }
    title.push(span(format!("via {}", model.endpoint), DIM));
    let mut lines = vec![Line::from(title), quorums(model, members)];
    let banner = match stale {
        Some(age) => {
            // Old news must not look good.
            lines.iter_mut().flat_map(|line| &mut line.spans).for_each(|piece| piece.style = DIM);
            let why = model.members.error.as_deref().unwrap_or("waiting for an answer");
            format!("STALE for {}: {why}", format_age(age))
        }
        None if members.stale => format!(
            "No leader for {}: this is one node's view, and may be out of date",
            format_span(members.stale_for_ms)
        ),
        None => return lines,
    };
    lines.extend(wrap(&[span(banner, BAD)], width).into_iter().take(MAX_BANNER));
    lines
}

fn quorums(model: &Model, members: &MembersReply) -> Line<'static> {
    let status = model.status.value.as_ref();
    let etcd = status.map(|status| Quorum::of_etcd(members, status));
    Line::from(vec![
        span("Raft ", BOLD),
        quorum(Quorum::of_raft(members, status)),
        span("   etcd ", BOLD),
        etcd.map_or_else(|| span("…", DIM), quorum),
    ])
}

fn quorum(quorum: Quorum) -> Span<'static> {
    let up = format!("{}/{} up", quorum.up, quorum.voters);
    match quorum.tolerance() {
        _ if quorum.voters == 0 => span("has no voter yet", WARNING),
        None => span(format!("{up}, NO QUORUM"), BAD),
        Some(0) => span(format!("{up}, none may fail"), WARNING),
        Some(tolerance) => span(format!("{up}, {tolerance} may fail"), GOOD),
    }
}

pub(super) fn footer(model: &Model) -> Line<'static> {
    let navigation = &model.navigation;
    let filter = &navigation.current.filter.0;
    let typed = |text: String| Line::from(vec![plain(text), span(" ", MARKED)]);
    match (&navigation.prompt, &navigation.notice) {
        (Some(Prompt::Filter), _) => return typed(format!("/{filter}")),
        (Some(Prompt::Command(text)), _) => return typed(format!(":{text}")),
        (None, Some(notice)) => return span(notice, WARNING).into(),
        (None, None) => {}
    }
    let keys: &[(&str, &str)] = match navigation.current.page {
        _ if !filter.is_empty() => &[("esc", "clear"), ("/", "edit")],
        Page::Cluster => &[
            ("enter", "node"),
            ("l", "log"),
            ("2", "conditions"),
            ("3", "rollout"),
            ("4", "events"),
            ("q", "quit"),
        ],
        Page::Node => &[("enter", "log"), ("p", "processes"), ("esc", "back")],
        Page::Processes => &[("/", "filter"), ("C", "CPU"), ("M", "memory"), ("esc", "back")],
        Page::Log => &[("/", "search"), ("s", "scrolling"), ("w", "wrap"), ("esc", "back")],
        Page::Conditions | Page::Rollout | Page::Events | Page::Charts => {
            &[("/", "filter"), ("esc", "back")]
        }
        Page::Help => &[("esc", "back")],
    };
    let mut line = Vec::new();
    if !filter.is_empty() {
        line.push(span(format!("/{filter} "), WARNING));
    }
    for (key, action) in [("?", "help")].iter().chain(keys) {
        line.extend([span(format!("<{key}>"), ACCENT), plain(format!(" {action} "))]);
    }
    Line::from(line)
}

pub(super) fn help(width: u16) -> Section {
    let rows = KEYS.iter().map(|(key, action)| vec![span(key, ACCENT), plain(action)]).collect();
    Section::new("Help: the dashboard only reads", None, table(&["KEY", "ACTION"], rows, width))
}
