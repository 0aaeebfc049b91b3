//! `config status`: which node has applied the configuration, and what it could not do.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use muster_messages::operator::chart_status::State;
use muster_messages::operator::{
    ChartStatus, ConfigProblem, ConfigStatusReply, ConfigStatusRequest, NodeConfigStatus,
};
use muster_poll::Poller;
use serde::Serialize;
use tokio::time::Instant;

use crate::cli::charts::{self, ChartView, ObjectView};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::watch::Watch;
use crate::client::{ApiClient, CALL_TIMEOUT, CallError};
use crate::clock::{format_span, rfc3339};
use crate::output::{Printer, ProgressDisplay, Render, or_dash, print_notice, shell_word, table};

/// Remark on a unit that waits for its restart.
const RESTART_PENDING: &str = "runs with earlier flags or files until `musterctl config rollout`";
const REBOOT_PENDING: &str =
    "runs with earlier settings until `musterctl config rollout` reboots it";

/// The next step if the version before has the same failure.
const OLDER_FAILURE: &str = "correct the entry of that chart, which an earlier version has changed";

/// Interval at which `--wait` asks.
const WAIT_INTERVAL: Duration = Duration::from_millis(500);

/// Default limit of `--wait`; `--timeout` overrides it.
const WAIT_TIMEOUT: Duration = Duration::from_mins(5);

/// Time to which charts that are progressing extend the default limit.
const CHART_TIMEOUT: Duration = Duration::from_mins(30);

/// Time before `--wait` shows progress. Most changes are over by then.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// Show which nodes have applied the current version, which settings they could not make, and each chart's state
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl config status --watch")]
pub(crate) struct Status {
    #[command(flatten)]
    watch: Watch,
}

impl Status {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        self.watch.run(out, async |out| show(api, out).await).await
    }
}

pub(super) async fn fetch_status(api: &mut ApiClient) -> Result<ConfigStatusReply, CallError> {
    let what = "show the state of the configuration";
    api.config_status(what, ConfigStatusRequest {}).await
}

/// Reason why the nodes have not converged.
#[derive(Debug, thiserror::Error)]
enum WaitError {
    #[error(
        "version {version} is current, but not every node could apply it\n{lines}\ntry: {next}"
    )]
    Problems { version: u64, lines: String, next: String },
    #[error(
        "version {0} is current, but not every node has applied it in time\n{1}\ntry: musterctl config status"
    )]
    Late(u64, String),
    #[error(
        "version {0} was replaced before every node had applied it\ntry: musterctl config history"
    )]
    Replaced(u64),
}

impl CommandError for WaitError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Problems { .. } | Self::Replaced(_) => ExitCode::Failed,
            Self::Late(..) => ExitCode::NotReady,
        }
    }
}

/// Returns the command that takes a version back. That removes what the version has added, which needs `--yes`. So it
/// names the context: the current one may be another.
fn way_back(version: u64, context: &str) -> String {
    let is_plain = context.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    let context = if is_plain { context.to_owned() } else { shell_word(context) };
    match version.saturating_sub(1) {
        0 => "musterctl config status".to_owned(),
        before => format!("musterctl config rollback {before} --yes --context {context}"),
    }
}

/// Removes the problems of settings that only have no effect on the node, and returns a line for each.
pub(super) fn take_warnings(status: &mut NodeConfigStatus) -> Vec<String> {
    let harmless = status.problems.extract_if(.., |one| one.harmless);
    harmless.map(|one| format!("{}: {}: {}", status.node, one.path, one.message)).collect()
}

/// Removes a node's charts, with their problems.
fn forget_charts(node: &mut NodeConfigStatus) {
    let charts = std::mem::take(&mut node.charts);
    let is_of_machine = |one: &ConfigProblem| charts.iter().all(|chart| chart.setting != one.path);
    node.problems.retain(is_of_machine);
    node.pending.retain(is_of_machine);
}

/// Returns the limit of a wait in which a chart was last progressing after `progressing_until`. A chart has a deadline of
/// its own, and the manifests that need it follow only then.
fn wait_limit(timeout: Option<Duration>, progressing_until: Duration) -> Duration {
    timeout.unwrap_or((progressing_until + WAIT_TIMEOUT).min(CHART_TIMEOUT))
}

/// Waits until every node has made the settings of a version, and its charts are deployed. With `only`, it waits for those
/// machines, and for no chart. A unit that waits for its restart is no obstacle, and a setting without effect gets a warning.
pub(super) async fn wait_until_applied(
    api: &mut ApiClient,
    version: u64,
    changed: &[&str],
    only: Option<&BTreeSet<String>>,
    timeout: Option<Duration>,
) -> Result<(), CommandFailure> {
    let mut progress = ProgressDisplay::new();
    let outcome = wait(api, version, changed, only, timeout, &mut progress).await;
    progress.finish();
    for warning in outcome? {
        print_notice(&warning);
    }
    Ok(())
}

/// Returns the warnings.
async fn wait(
    api: &mut ApiClient,
    version: u64,
    changed: &[&str],
    only: Option<&BTreeSet<String>>,
    timeout: Option<Duration>,
    progress: &mut ProgressDisplay,
) -> Result<BTreeSet<String>, CommandFailure> {
    let start = Instant::now();
    let mut progressing_until = Duration::ZERO;
    api.set_timeout(CALL_TIMEOUT);
    // In a large cluster, one reply may not cover all nodes.
    let mut done = BTreeSet::new();
    let mut warnings = BTreeSet::new();
    loop {
        let timeout_error: CommandFailure = match fetch_status(api).await {
            Err(error) if error.is_final_answer() => return Err(error.into()),
            Err(error) => error.into(),
            Ok(reply) if reply.version > version => return Err(WaitError::Replaced(version).into()),
            Ok(mut reply) => {
                if let Some(only) = only {
                    reply.nodes.retain(|node| only.contains(&node.node));
                    reply.nodes.iter_mut().for_each(forget_charts);
                }
                let mut progressing = charts::of_leader(&reply.nodes).to_vec();
                progressing.retain(|chart| chart.state() == State::Progressing);
                if !progressing.is_empty() {
                    progressing_until = start.elapsed();
                }
                let current = reply.nodes.iter_mut().filter(|node| node.version == version);
                warnings.extend(current.flat_map(take_warnings));
                let is_older =
                    reply.nodes.iter().all(|node| has_only_older_failures(node, changed));
                let nodes = reply.nodes.into_iter().map(|node| NodeView::new(node, version));
                let (applied, mut left): (Vec<_>, Vec<_>) =
                    nodes.partition(|node| matches!(node.state, "applied" | "restart-pending"));
                done.extend(applied.into_iter().map(|node| node.node));
                // A node that has become the leader since has the manifests to apply.
                for node in left.iter().filter(|node| matches!(node.state, "behind" | "problems")) {
                    done.remove(&node.node);
                }
                left.retain(|node| !done.contains(&node.node));
                let lines: Vec<_> = left.iter().map(NodeView::line).collect();
                if left.is_empty() {
                    return Ok(warnings);
                } else if left.iter().any(|node| node.state == "problems")
                    && (!is_older || progressing.is_empty())
                {
                    let next = if is_older {
                        OLDER_FAILURE.to_owned()
                    } else {
                        way_back(version, &api.context().name)
                    };
                    return Err(
                        WaitError::Problems { version, lines: lines.join("\n"), next }.into()
                    );
                }
                if start.elapsed() > QUIET_TIME {
                    show_progress(&progressing, &lines, progress);
                }
                WaitError::Late(version, lines.join("\n")).into()
            }
        };
        let deadline = start + wait_limit(timeout, progressing_until);
        if !Poller::until(WAIT_INTERVAL, deadline).next_attempt().await {
            return Err(timeout_error);
        }
    }
}

/// Returns true if all that has failed on a node are charts that none of the `changed` paths belongs to.
fn has_only_older_failures(node: &NodeConfigStatus, changed: &[&str]) -> bool {
    let is_changed = |setting: &str| {
        changed.iter().any(|path| {
            path.strip_prefix(setting).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        })
    };
    let is_older = |chart: &ChartStatus| {
        matches!(chart.state(), State::Stalled | State::RolledBack) && !is_changed(&chart.setting)
    };
    node.failures().all(|failure| {
        node.charts.iter().any(|chart| chart.setting == failure.path && is_older(chart))
    })
}

/// Shows a line for each chart that is progressing. Without any, one line stands for the nodes: they may be many.
fn show_progress(charts: &[ChartStatus], nodes: &[String], progress: &mut ProgressDisplay) {
    const NODES: &str = "nodes";
    // The key stays the same, because a reason may count seconds.
    let mut show = |subject: &str, why: &str| {
        progress.update_keyed(subject, "", &format!("not yet: {why}"));
    };
    let mut subjects: Vec<_> = charts.iter().map(|chart| chart.setting.as_str()).collect();
    for ChartStatus { setting, detail, .. } in charts {
        show(setting, if detail.is_empty() { "is progressing" } else { detail });
    }
    if let ([], [first, others @ ..]) = (charts, nodes) {
        let more =
            if others.is_empty() { String::new() } else { format!("; and {} more", others.len()) };
        show(NODES, &format!("{first}{more}"));
        subjects.push(NODES);
    }
    progress.keep_only(&subjects);
}

/// Returns a line for each node that has not applied the current version, and whether it has failed to.
pub(crate) async fn unapplied(api: &mut ApiClient) -> Result<Vec<(String, bool)>, CallError> {
    let ConfigStatusReply { version, mut nodes, .. } = fetch_status(api).await?;
    for node in &mut nodes {
        take_warnings(node);
    }
    let views = nodes.into_iter().map(|node| NodeView::new(node, version));
    let left = views.filter(|node| matches!(node.state, "behind" | "problems"));
    Ok(left.map(|node| (node.line(), node.state == "problems")).collect())
}

async fn show(api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
    Ok(out.show(&StatusView::from(fetch_status(api).await?))?)
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusView {
    version: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    reverted_in_ms: Option<u64>,
    nodes: Vec<NodeView>,
    charts: Vec<ChartView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    object: Option<ObjectView>,
}

impl From<ConfigStatusReply> for StatusView {
    fn from(reply: ConfigStatusReply) -> Self {
        let ConfigStatusReply { version, trial, nodes, object } = reply;
        let charts = charts::of_leader(&nodes).iter().map(ChartView::from).collect();
        Self {
            version,
            reverted_in_ms: trial.map(|trial| trial.left_ms),
            nodes: nodes.into_iter().map(|node| NodeView::new(node, version)).collect(),
            charts,
            object: object.map(ObjectView::from),
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeView {
    node: String,
    version: u64,
    digest: String,
    /// `applied`, `restart-pending`, `behind`, `problems`, `unreachable` or `not-asked`.
    state: &'static str,
    problems: Vec<String>,
    /// The same, without the reasons that the table of charts has.
    #[serde(skip)]
    brief_problems: Vec<String>,
    /// Units that run with the flags of an earlier version.
    pending_restarts: Vec<String>,
    /// Settings that something else changed, and that the node restored.
    restored: Vec<String>,
}

impl NodeView {
    fn line(&self) -> String {
        let why =
            if self.problems.is_empty() { self.state.to_owned() } else { self.problems.join("; ") };
        format!("{}: {why}", self.node)
    }

    fn new(status: NodeConfigStatus, current: u64) -> Self {
        let state = status.progress(current).as_str();
        let NodeConfigStatus {
            node,
            version,
            mut problems,
            drift,
            unreachable,
            digest,
            outdated_units,
            pending,
            charts,
            ..
        } = status;
        // A node lists its outdated units among the problems too.
        problems.retain(|problem| !outdated_units.contains(&problem.path));
        problems.extend(pending);
        if !unreachable.is_empty() {
            problems.push(ConfigProblem { message: unreachable, ..ConfigProblem::default() });
        }
        let line = |ConfigProblem { path, message, .. }: &ConfigProblem| {
            if path.is_empty() { message.clone() } else { format!("{path}: {message}") }
        };
        let brief_line = |one: &ConfigProblem| {
            let explains =
                |chart: &ChartStatus| chart.setting == one.path && !chart.detail.is_empty();
            if charts.iter().any(explains) { format!("{}: see below", one.path) } else { line(one) }
        };
        let lines = problems.iter().map(line).collect();
        let brief_lines = problems.iter().map(brief_line).collect();
        let restored = drift.into_iter().map(|drift| {
            format!("{} at {}", drift.path, rfc3339(drift.time_ms).unwrap_or_default())
        });
        Self {
            node,
            version,
            digest,
            state,
            problems: lines,
            brief_problems: brief_lines,
            pending_restarts: outdated_units,
            restored: restored.collect(),
        }
    }
}

impl Render for StatusView {
    fn text(&self) -> String {
        let rows = self.nodes.iter().map(|node| {
            let restored = node.restored.iter().map(|one| format!("restored: {one}"));
            let pending = node.pending_restarts.iter().map(|unit| {
                format!(
                    "{unit}: {}",
                    if unit == muster_config::MACHINE { REBOOT_PENDING } else { RESTART_PENDING }
                )
            });
            let remarks: Vec<_> =
                node.brief_problems.iter().cloned().chain(pending).chain(restored).collect();
            let remarks = if remarks.is_empty() { "-".to_owned() } else { remarks.join("; ") };
            [
                node.node.clone(),
                if node.version == 0 { "-".to_owned() } else { node.version.to_string() },
                or_dash(&node.digest),
                node.state.to_owned(),
                remarks,
            ]
        });
        let mut parts = vec![table(["NODE", "VERSION", "DIGEST", "STATE", "REMARKS"], rows)];
        if !self.charts.is_empty() {
            parts.push(table(ChartView::HEADS, self.charts.iter().map(ChartView::row)));
        }
        parts.extend(self.object.as_ref().map(ObjectView::line));
        parts.join("\n\n")
    }

    fn prose(&self) -> String {
        let version = self.version;
        self.reverted_in_ms.map_or_else(String::new, |left| {
            let left = format_span(left);
            format!("Version {version} is reverted in {left} unless you run `musterctl config confirm {version}`.")
        })
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::ObjectStatus;
    use muster_types::wire::NOT_ASKED;

    use super::*;

    #[test]
    fn a_member_that_was_not_asked_is_not_unreachable() {
        let states = [NOT_ASKED, "no answer"].map(|why| {
            let status = NodeConfigStatus { unreachable: why.to_owned(), ..Default::default() };
            NodeView::new(status, 2).state
        });
        assert_eq!(states, ["not-asked", "unreachable"]);
    }

    /// The bug: the state was `problems` after every correct change of `extraArgs`.
    #[test]
    fn a_pending_restart_is_no_problem_and_hides_none() {
        let view = |paths: &[&str]| {
            let problem = |path: &&str| ConfigProblem {
                path: (*path).to_owned(),
                message: "why".to_owned(),
                ..Default::default()
            };
            let status = NodeConfigStatus {
                version: 2,
                problems: paths.iter().map(problem).collect(),
                outdated_units: vec!["kubelet".to_owned()],
                ..NodeConfigStatus::default()
            };
            NodeView::new(status, 2)
        };
        let (pending, broken) = (view(&["kubelet"]), view(&["kubelet", "machine.files"]));
        assert_eq!((pending.state, broken.state), ("restart-pending", "problems"));
        assert_eq!(broken.problems, ["machine.files: why"]);
        let empty = StatusView::from(ConfigStatusReply::default());
        let text = StatusView { nodes: vec![pending], ..empty }.text();
        assert_eq!(text.matches("kubelet").count(), 1, "{text}");
    }

    /// Returns a leader with one chart, which it repeats as the daemon does.
    fn leader(state: State) -> NodeConfigStatus {
        let chart = ChartStatus {
            setting: "cluster.helmCharts.web".to_owned(),
            name: "web".to_owned(),
            namespace: "shop".to_owned(),
            version: "1.2.3".to_owned(),
            revision: 4,
            state: state.into(),
            detail: "no such image".to_owned(),
        };
        let (path, message) = (chart.setting.clone(), chart.detail.clone());
        let mut node = NodeConfigStatus { version: 2, charts: vec![chart], ..Default::default() };
        let list = if state == State::Progressing { &mut node.pending } else { &mut node.problems };
        list.push(ConfigProblem { path, message, harmless: false });
        node
    }

    #[test]
    fn a_charts_reason_is_once_in_the_text_and_stays_among_the_nodes_problems() {
        let former = NodeConfigStatus {
            version: 1,
            charts: vec![ChartStatus::default()],
            ..Default::default()
        };
        let [condition, reason, message] = ["Stalled", "Failed", "why"].map(str::to_owned);
        let view = StatusView::from(ConfigStatusReply {
            version: 2,
            trial: None,
            nodes: vec![leader(State::RolledBack), former],
            object: Some(ObjectStatus { condition, reason, message }),
        });
        let json = serde_json::to_value(&view).unwrap();
        let chart = serde_json::json!({
            "name": "web", "namespace": "shop", "setting": "cluster.helmCharts.web", "version": "1.2.3",
            "revision": 4, "state": "rolled-back", "detail": "no such image",
        });
        assert_eq!(json["charts"], serde_json::json!([chart]));
        assert_eq!(json["nodes"][0]["problems"][0], "cluster.helmCharts.web: no such image");
        assert_eq!(json["object"]["reason"], "Failed");
        let text = view.text();
        assert_eq!(text.matches("no such image").count(), 1, "{text}");
        assert!(text.ends_with("Stalled (Failed): why"), "{text}");
    }

    #[test]
    fn without_its_charts_a_leader_has_only_the_problems_of_its_machine() {
        for state in [State::Progressing, State::Stalled] {
            let mut node = leader(state);
            forget_charts(&mut node);
            assert_eq!(NodeView::new(node, 2).state, "applied");
        }
        let mut node = leader(State::Stalled);
        node.problems.push(ConfigProblem::default());
        forget_charts(&mut node);
        assert_eq!(NodeView::new(node, 2).state, "problems");
    }

    #[test]
    fn a_progressing_chart_extends_only_the_default_limit() {
        let minutes = Duration::from_mins;
        assert_eq!(wait_limit(None, Duration::ZERO), minutes(5));
        assert_eq!(wait_limit(None, minutes(5)), minutes(10));
        assert_eq!(wait_limit(None, minutes(29)), minutes(30));
        assert_eq!(wait_limit(Some(minutes(1)), minutes(5)), minutes(1));
    }

    /// The bug: one such setting made every later `--wait` fail.
    #[test]
    fn a_setting_without_effect_is_only_a_warning_of_a_wait() {
        for (harmless, warnings, state) in [(true, 1, "applied"), (false, 0, "problems")] {
            let problems =
                vec![ConfigProblem { path: "a".to_owned(), message: "why".to_owned(), harmless }];
            let mut status = NodeConfigStatus { version: 2, problems, ..Default::default() };
            assert_eq!(take_warnings(&mut status).len(), warnings);
            assert_eq!(NodeView::new(status, 2).state, state);
        }
    }

    /// The bug: `--wait` failed, and advised a rollback, while a good manifest was being applied.
    #[test]
    fn only_a_part_that_has_failed_is_a_problem() {
        let state = |problems, pending| {
            NodeView::new(
                NodeConfigStatus { version: 2, problems, pending, ..Default::default() },
                2,
            )
            .state
        };
        let one = |harmless| vec![ConfigProblem { harmless, ..Default::default() }];
        assert_eq!(state(Vec::new(), one(false)), "behind");
        assert_eq!(state(one(true), Vec::new()), "applied");
        assert_eq!(state(one(false), one(false)), "problems");
    }
}
