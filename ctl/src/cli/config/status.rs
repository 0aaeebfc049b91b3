//! `config status`: which node has applied the configuration, and what it could not do.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use muster_messages::operator::{ConfigStatusReply, ConfigStatusRequest, NodeConfigStatus};
use muster_poll::Poller;
use serde::Serialize;

use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::watch::Watch;
use crate::client::{ApiClient, CALL_TIMEOUT, CallError};
use crate::clock::{format_span, rfc3339};
use crate::output::{Printer, Render, or_dash, print_notice, shell_word, table};

/// Remark on a unit that waits for its restart.
const RESTART_PENDING: &str = "runs with earlier flags or files until `musterctl config rollout`";
const REBOOT_PENDING: &str =
    "runs with earlier settings until `musterctl config rollout` reboots it";

/// Interval at which `--wait` asks.
const WAIT_INTERVAL: Duration = Duration::from_millis(500);

/// Default limit of `--wait`; `--timeout` overrides it.
const WAIT_TIMEOUT: Duration = Duration::from_mins(5);

/// Show which nodes have applied the current version, and which settings they could not make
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

/// Waits until every node, or each of `only`, has made the settings of a version. A unit that waits for its restart is
/// no obstacle, and a setting without effect gets a warning.
pub(super) async fn wait_until_applied(
    api: &mut ApiClient,
    version: u64,
    only: Option<&BTreeSet<String>>,
    timeout: Option<Duration>,
) -> Result<(), CommandFailure> {
    let poller = Poller::new(WAIT_INTERVAL, timeout.unwrap_or(WAIT_TIMEOUT));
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
                reply.nodes.retain(|node| only.is_none_or(|only| only.contains(&node.node)));
                let current = reply.nodes.iter_mut().filter(|node| node.version == version);
                warnings.extend(current.flat_map(take_warnings));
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
                    for line in &warnings {
                        print_notice(line);
                    }
                    return Ok(());
                } else if left.iter().any(|node| node.state == "problems") {
                    let next = way_back(version, &api.context().name);
                    return Err(
                        WaitError::Problems { version, lines: lines.join("\n"), next }.into()
                    );
                }
                WaitError::Late(version, lines.join("\n")).into()
            }
        };
        if !poller.next_attempt().await {
            return Err(timeout_error);
        }
    }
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
    let reply = fetch_status(api).await?;
    let current = reply.version;
    let nodes = reply.nodes.into_iter().map(|node| NodeView::new(node, current)).collect();
    let reverted_in_ms = reply.trial.map(|trial| trial.left_ms);
    Ok(out.show(&StatusView { version: current, reverted_in_ms, nodes })?)
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusView {
    version: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    reverted_in_ms: Option<u64>,
    nodes: Vec<NodeView>,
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
            ..
        } = status;
        // A node lists its outdated units among the problems too.
        problems.retain(|problem| !outdated_units.contains(&problem.path));
        let problem = |path: String, why: String| {
            if path.is_empty() { why } else { format!("{path}: {why}") }
        };
        let mut problems: Vec<_> =
            problems.into_iter().chain(pending).map(|one| problem(one.path, one.message)).collect();
        problems.extend((!unreachable.is_empty()).then_some(unreachable));
        let restored = drift.into_iter().map(|drift| {
            format!("{} at {}", drift.path, rfc3339(drift.time_ms).unwrap_or_default())
        });
        Self {
            node,
            version,
            digest,
            state,
            problems,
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
                node.problems.iter().cloned().chain(pending).chain(restored).collect();
            let remarks = if remarks.is_empty() { "-".to_owned() } else { remarks.join("; ") };
            [
                node.node.clone(),
                if node.version == 0 { "-".to_owned() } else { node.version.to_string() },
                or_dash(&node.digest),
                node.state.to_owned(),
                remarks,
            ]
        });
        table(["NODE", "VERSION", "DIGEST", "STATE", "REMARKS"], rows)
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
    use muster_messages::operator::ConfigProblem;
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
        let text = StatusView { version: 2, reverted_in_ms: None, nodes: vec![pending] }.text();
        assert_eq!(text.matches("kubelet").count(), 1, "{text}");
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
