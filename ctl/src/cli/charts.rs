//! The charts and the MusterConfig object, as `config status` and the dashboard show them. No I/O.

use muster_messages::operator::chart_status::State;
use muster_messages::operator::{ChartStatus, NodeConfigStatus, ObjectStatus};
use serde::Serialize;

use crate::output::or_dash;

/// Returns the leader's list. For a moment, a former leader may still have an older one.
pub(super) fn of_leader<'a>(
    nodes: impl IntoIterator<Item = &'a NodeConfigStatus>,
) -> &'a [ChartStatus] {
    let listing = nodes.into_iter().filter(|node| !node.charts.is_empty());
    listing.max_by_key(|node| node.version).map_or_default(|node| node.charts.as_slice())
}

pub(super) const fn state_word(state: State) -> &'static str {
    match state {
        State::Unspecified => "checking",
        State::Progressing => "progressing",
        State::Deployed => "deployed",
        State::Failed => "failed",
        State::Stalled => "stalled",
        State::RolledBack => "rolled-back",
        State::Uninstalled => "uninstalled",
    }
}

#[derive(Debug, Serialize)]
pub(super) struct ChartView {
    name: String,
    namespace: String,
    setting: String,
    /// Of the last revision that Muster has deployed; empty without one.
    version: String,
    /// 0 without one.
    revision: u32,
    state: &'static str,
    detail: String,
}

impl From<&ChartStatus> for ChartView {
    fn from(chart: &ChartStatus) -> Self {
        let state = state_word(chart.state());
        let ChartStatus { setting, name, namespace, version, revision, detail, .. } = chart.clone();
        Self { name, namespace, setting, version, revision, state, detail }
    }
}

impl ChartView {
    pub(super) const HEADS: [&str; 6] =
        ["CHART", "NAMESPACE", "VERSION", "REVISION", "STATE", "DETAIL"];

    /// Returns the cells under [`Self::HEADS`].
    pub(super) fn row(&self) -> [String; 6] {
        [
            self.name.clone(),
            self.namespace.clone(),
            or_dash(&self.version),
            if self.revision == 0 { "-".to_owned() } else { self.revision.to_string() },
            self.state.to_owned(),
            or_dash(&self.detail),
        ]
    }
}

#[derive(Debug, Serialize)]
pub(super) struct ObjectView {
    condition: String,
    reason: String,
    message: String,
}

impl From<ObjectStatus> for ObjectView {
    fn from(ObjectStatus { condition, reason, message }: ObjectStatus) -> Self {
        Self { condition, reason, message }
    }
}

impl ObjectView {
    pub(super) fn line(&self) -> String {
        let Self { condition, reason, message } = self;
        format!("MusterConfig object: {condition} ({reason}): {message}")
    }
}
