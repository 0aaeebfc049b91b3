//! The charts and the MusterConfig object: whole for their own page, and brief for the first one.

use muster_messages::operator::ChartStatus;
use muster_messages::operator::chart_status::State;
use ratatui::style::Style;
use ratatui::text::{Line, Span};

use super::sections::missing;
use super::text::{BAD, BOLD, DIM, GOOD, Lines, Section, WARNING, plain, span, table, wrap};
use crate::cli::charts::{ChartView, of_leader, state_word};
use crate::cli::dashboard::model::Model;
use crate::cli::dashboard::navigation::Filter;

/// Returns the rank and the style of a state. The worst has rank 0.
const fn verdict(state: State) -> (u8, Style) {
    match state {
        State::Failed | State::Stalled | State::RolledBack => (0, BAD),
        State::Progressing => (1, WARNING),
        State::Unspecified => (2, DIM),
        State::Deployed => (3, GOOD),
        State::Uninstalled => (4, DIM),
    }
}

/// Returns the charts, the worst first.
fn sorted(model: &Model) -> Vec<&ChartStatus> {
    let nodes = model.status.value.iter().flat_map(|status| &status.nodes);
    let mut charts: Vec<_> =
        of_leader(nodes.filter_map(|node| node.config.as_ref())).iter().collect();
    charts.sort_by_key(|chart| (verdict(chart.state()).0, &chart.name));
    charts
}

/// Returns the heads, and then one line for each chart. A detail is too long for a cell.
fn chart_table(charts: &[&ChartStatus], width: u16) -> Lines {
    let cells = |chart: &&ChartStatus| {
        let [name, namespace, version, revision, state, _] = ChartView::from(*chart).row();
        let state = span(state, verdict(chart.state()).1);
        vec![plain(name), state, plain(version), plain(revision), plain(namespace)]
    };
    let heads = ["NAME", "STATE", "VERSION", "REVISION", "NAMESPACE"];
    table(&heads, charts.iter().map(cells).collect(), width)
}

fn object_line(model: &Model) -> Option<Vec<Span<'static>>> {
    let object = model.object.value.as_ref()?.as_ref()?;
    let is_stale = model.object.stale_for(model.intervals().object(), model.now).is_some();
    let style = match object.condition.as_str() {
        _ if is_stale => DIM,
        "Ready" => GOOD,
        "Stalled" => BAD,
        _ => WARNING,
    };
    Some(vec![
        span(if is_stale { "STALE " } else { "" }, BAD),
        span("MusterConfig ", BOLD),
        span(&object.condition, style),
        plain(format!(" ({}): {}", object.reason, object.message)),
    ])
}

fn section(model: &Model, charts: &[&ChartStatus], lines: Lines) -> Section {
    let stale = model.status.stale_for(model.intervals().status, model.now);
    let title = match (charts, object_line(model)) {
        ([], Some(_)) => "GitOps",
        (_, Some(_)) => "GitOps and charts",
        (_, None) => "Charts",
    };
    let mut section = Section { key: "5", ..Section::new(title, stale, lines) };
    let count = |state| charts.iter().filter(|chart| chart.state() == state).count();
    let wanted = charts.len() - count(State::Uninstalled);
    if wanted > 0 {
        section.title.push(plain(format!(" {}/{wanted} deployed", count(State::Deployed))));
    }
    section
}

pub(super) fn page(model: &Model, width: u16, filter: &Filter) -> Section {
    let all = sorted(model);
    let is_listed = |chart: &&ChartStatus| {
        let ChartStatus { name, namespace, version, detail, .. } = chart;
        let state = state_word(chart.state());
        filter.matches(&format!("{name} {state} {version} {namespace} {detail}"))
    };
    let listed: Vec<_> = all.iter().copied().filter(is_listed).collect();
    let mut lines = object_line(model).map_or_default(|line| wrap(&line, width));
    if model.object.error.is_some() {
        lines.extend(missing(&model.object, width));
    }
    if model.status.value.is_none() {
        lines.extend(missing(&model.status, width));
    } else if all.is_empty() {
        lines.push(span("the leader lists no chart", DIM).into());
    } else {
        let mut rows = chart_table(&listed, width).into_iter();
        lines.extend(rows.next());
        for (row, chart) in rows.zip(listed) {
            lines.push(row);
            if !chart.detail.is_empty() {
                lines.extend(wrap(&[plain(format!("  {}", chart.detail))], width));
            }
        }
    }
    section(model, &all, lines)
}

/// Returns `None` if there is nothing to show. The conditions have the reasons, so each chart gets one line.
pub(super) fn brief(model: &Model, width: u16) -> Option<Section> {
    let charts = sorted(model);
    let rows = chart_table(&charts, width).split_off(1);
    let lines: Lines = object_line(model).map(Line::from).into_iter().chain(rows).collect();
    (!lines.is_empty()).then(|| section(model, &charts, lines))
}
