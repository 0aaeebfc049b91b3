//! The rule of the condition about charts. Pure.

use muster_messages::operator as wire;
use muster_messages::operator::chart_status::State;
use muster_state::{ClusterState, Member};
use muster_types::text::sanitize;

use super::finding::{RuleOutcome, found};
use super::inputs::HealthInputs;
use crate::config::agreed;
use crate::status::ALL_CHARTS;

/// A configuration that cannot be read may have some.
pub(super) fn are_configured(state: &ClusterState) -> bool {
    let has_none = agreed::of_state(state).is_ok_and(|config| config.charts().is_empty());
    state.kubernetes().is_some() && !has_none
}

pub(super) fn unfinished(inputs: &HealthInputs) -> RuleOutcome {
    let is_control_plane = |node: &&wire::NodeStatusReply| {
        inputs.state.find(&node.name).is_ok_and(Member::is_control_plane)
    };
    let nodes = inputs.answering().filter(is_control_plane);
    let mut configs: Vec<_> = nodes.filter_map(|node| node.config.as_ref()).collect();
    // Only the leader lists charts. Before its first list, any of these nodes may be the leader.
    if configs.iter().any(|config| !config.charts.is_empty()) {
        configs.retain(|config| !config.charts.is_empty());
    }
    let current = inputs.state.config_version().0;
    let is_outdated = configs.iter().any(|config| describes_earlier_version(config, current));
    let unseen = is_outdated.then(|| format!("the leader has not begun with version {current}"));
    let charts = || configs.iter().flat_map(|config| &config.charts);
    let unchecked = charts().find(|chart| chart.state() == State::Unspecified);
    let unchecked = unchecked.map(|chart| sanitize(&format!("{} {}", chart.setting, chart.detail)));
    found(charts().filter_map(finding)).unless(unseen.or(unchecked))
}

/// Returns true if the condition has a finding for the setting with this path.
pub(super) fn reports(config: &wire::NodeConfigStatus, path: &str) -> bool {
    config.charts.iter().any(|chart| chart.setting == path && finding(chart).is_some())
}

/// Right after a change, the list still says that the charts of the version before are deployed.
fn describes_earlier_version(config: &wire::NodeConfigStatus, current: u64) -> bool {
    // A node that cannot read the version stays behind, and `config-applied` says so.
    let is_catching_up = config.version < current && config.failures().next().is_none();
    is_catching_up || config.pending.iter().any(|part| part.path == ALL_CHARTS)
}

fn finding(chart: &wire::ChartStatus) -> Option<String> {
    let what = match chart.state() {
        State::Unspecified | State::Deployed | State::Uninstalled => return None,
        State::Progressing => "is progressing",
        State::Failed => "has failed",
        State::Stalled => "is stalled",
        State::RolledBack => "was rolled back",
    };
    let wire::ChartStatus { setting, detail, .. } = chart;
    let separator = if detail.is_empty() { "" } else { ": " };
    Some(sanitize(&format!("{setting} {what}{separator}{detail}")))
}
