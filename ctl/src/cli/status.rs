//! `status`: shows the one condition that each node waits for.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use clap::Args;
use muster_messages::hello::NodeRole;
use muster_messages::operator::{
    AuditEntry, BootStatus, ControllerStatus, Member, MembersReply, NodeStatusReply, OsStatus,
    StatusReply, Unit, unit,
};
use muster_types::text::sanitize;
use muster_types::wire::NOT_ASKED;
use serde::Serialize;

use super::admit::{ApplicantView, applicant_table};
use super::answers::show_answers;
use super::audit::EntryView;
use super::conditions::{ConditionView, unknown_line};
use super::failure::CommandFailure;
use super::members::version_cell;
use super::pki::LeafView;
use super::watch::Watch;
use crate::client::{ApiClient, CallError, FailedAttempt, NodeAnswers, UnformedNode};
use crate::output::{Printer, Render, non_empty, or_dash, table, unanswered};

/// Nodes for which the next command is shown.
const MAX_NEXT_STEPS: usize = 3;

/// Warnings about machines in the text. Many machines may have the same one.
const MAX_WARNINGS: usize = 10;

/// Last lines of crashed units in the text. Many nodes may have the same ones.
const MAX_LAST_LINES: usize = 15;

/// Show what each node waits for, even before the cluster exists
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl status\n  \
    musterctl status -n cp-1,cp-2\n  \
    musterctl status --watch            while a cluster forms")]
pub(crate) struct Status {
    #[command(flatten)]
    watch: Watch,
}

impl Status {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        self.watch.run(out, async |out| show(api, out).await).await
    }
}

async fn show(api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
    let fetched =
        if api.has_target_node() { fetch_selected(api).await } else { fetch_all(api).await };
    match fetched {
        Ok((cluster, answered, reply)) => show_answers(answered, out, |nodes| StatusView {
            paused_rollout: Some(reply.paused_rollout).filter(|id| *id != 0),
            conditions: reply.conditions.into_iter().map(ConditionView::from).collect(),
            applicants: reply.applicants.into_iter().map(ApplicantView::from).collect(),
            ..StatusView::of(cluster, nodes, reply.refused)
        }),
        Err(CallError::NoCluster { nodes, attempts }) => {
            Ok(out.show(&StatusView::without_cluster(nodes, attempts))?)
        }
        Err(error) => Err(error.into()),
    }
}

/// The cluster, the status of its nodes, and the rest of the reply.
type Fetched = (MembersReply, NodeAnswers<NodeStatusReply>, StatusReply);

/// Asks the nodes that `--node` selects for their status.
async fn fetch_selected(api: &mut ApiClient) -> Result<Fetched, CallError> {
    let answered = api.status_of_selected("ask the node for its status").await?;
    Ok((api.list_members().await?, answered, StatusReply::default()))
}

/// Asks a node for the status of all.
async fn fetch_all(api: &mut ApiClient) -> Result<Fetched, CallError> {
    let mut reply = api.status_of_all().await?;
    let answers = reply.nodes.drain(..).map(|node| (node.name.clone(), node)).collect();
    let answered = NodeAnswers { answers, failures: Vec::new() };
    Ok((api.list_members().await?, answered, reply))
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusView {
    cluster_name: Option<String>,
    cluster_id: Option<String>,
    nodes: Vec<NodeView>,
    refused: Vec<EntryView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    applicants: Vec<ApplicantView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    paused_rollout: Option<u64>,
    /// Empty with `--node`, and without a cluster.
    conditions: Vec<ConditionView>,
    /// No majority has confirmed the list of members.
    #[serde(skip)]
    is_stale: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NodeView {
    name: Option<String>,
    ready: bool,
    waiting_for: Option<String>,
    unreachable: Option<String>,
    /// The reason why an unreachable node has stopped itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    stop_reason: Option<String>,
    /// The command that reads its log if it runs Muster OS and has stopped.
    #[serde(skip)]
    os_logs: Option<String>,
    /// The condition `history` has the next step for it.
    #[serde(skip)]
    is_history_open: bool,
    version: Option<String>,
    /// `None` without `muster-init`.
    pub(super) release: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) disk_commit_us: Option<u64>,
    pub(super) units: Vec<UnitView>,
    clock_ms: Option<i64>,
    pub(super) clock_offset_ms: Option<i64>,
    pub(super) leaves: Vec<LeafView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    boot: Option<BootView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    os: Option<OsView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    controllers: Vec<ControllerView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ControllerView {
    name: String,
    running: bool,
    failures: u64,
    /// `None` unless its last round has failed.
    failing_ms: Option<u64>,
    last_error: Option<String>,
    last_error_ms: Option<i64>,
}

impl From<ControllerStatus> for ControllerView {
    fn from(status: ControllerStatus) -> Self {
        Self {
            name: sanitize(&status.name),
            running: status.running,
            failures: status.failures,
            failing_ms: status.failing_ms,
            last_error: non_empty(sanitize(&status.last_error)),
            last_error_ms: (status.failures > 0).then_some(status.last_error_ms),
        }
    }
}

/// The protection and the additions of a machine of Muster OS.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct OsView {
    secure_boot: bool,
    encrypted: bool,
    platform: Option<String>,
    extensions: Vec<String>,
}

impl From<OsStatus> for OsView {
    fn from(os: OsStatus) -> Self {
        let OsStatus { secure_boot, encrypted, platform, extensions } = os;
        Self { secure_boot, encrypted, platform: non_empty(platform), extensions }
    }
}

/// The slots of a node under `muster-init`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct BootView {
    slot: String,
    release: String,
    attempts_left: Option<u32>,
    next_release: Option<String>,
    failed_release: Option<String>,
    failure: Option<String>,
}

impl From<BootStatus> for BootView {
    fn from(boot: BootStatus) -> Self {
        Self {
            slot: boot.slot,
            release: boot.release,
            attempts_left: boot.attempts_left,
            next_release: non_empty(boot.next_release),
            failed_release: non_empty(boot.failed_release),
            failure: non_empty(boot.failure),
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct UnitView {
    pub(super) name: String,
    pub(super) phase: String,
    /// The same as `phase`, under its earlier name.
    state: String,
    pub(super) pid: Option<u32>,
    pub(super) restarts: u32,
    pub(super) last_exit: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    last_lines: Vec<String>,
}

impl NodeView {
    /// Describes a switch of releases that is not over, or has failed.
    fn switch(&self) -> Option<String> {
        let boot = self.boot.as_ref()?;
        let state = match (boot.attempts_left, &boot.next_release) {
            (Some(left), _) => format!("on trial; starts left: {left}"),
            (None, Some(next)) => format!("and waits for a restart into {next}"),
            (None, None) => format!(
                "after a fallback from {}: {}",
                boot.failed_release.as_ref()?,
                boot.failure.as_ref()?
            ),
        };
        let name = self.name.as_ref()?;
        // The texts are the node's own.
        Some(sanitize(&format!("{name} runs {} (slot {}) {state}", boot.release, boot.slot)))
    }

    /// Returns the row of a machine of Muster OS. The texts are the node's own.
    fn os_row(&self) -> Option<[String; 5]> {
        let os = self.os.as_ref()?;
        let cells = [
            self.name.as_deref()?,
            if os.secure_boot { "on" } else { "off" },
            if os.encrypted { "LUKS2, TPM" } else { "none" },
            os.platform.as_deref().unwrap_or_default(),
            &os.extensions.join(", "),
        ];
        Some(cells.map(|cell| or_dash(sanitize(cell))))
    }

    /// Returns a line for each problem of the machine. The texts are the node's own.
    fn warning_lines(&self) -> Vec<String> {
        let name = self.name.as_deref().unwrap_or_default();
        self.warnings.iter().map(|text| sanitize(&format!("warning: {name}: {text}"))).collect()
    }

    /// Returns the node, the unit and the text of each last line of a crashed unit.
    fn last_lines(&self) -> Vec<[String; 3]> {
        let node = self.name.clone().unwrap_or_default();
        let mut rows = Vec::new();
        for UnitView { name, last_lines, .. } in &self.units {
            rows.extend(last_lines.iter().map(|line| [&node, name, line].map(String::clone)));
        }
        rows
    }

    /// The next step for a member that is not ready. A removal needs a majority.
    fn next_step(&self, is_stale: bool) -> Option<String> {
        let was_asked = self.unreachable.as_deref() != Some(NOT_ASKED);
        let name =
            self.name.as_ref().filter(|_| was_asked && !self.ready && !self.is_history_open)?;
        if self.unreachable.is_some() {
            // A node that has stopped itself may have the only good data, and may not have told the cluster.
            let last_resort = match (&self.stop_reason, is_stale) {
                (Some(_), _) => "; it has the next step".to_owned(),
                (None, true) => {
                    "; only if the majority is gone for good, musterctl recover".to_owned()
                }
                (None, false) => {
                    format!("; only if the machine is gone for good, musterctl node remove {name}")
                }
            };
            let of_os =
                self.os_logs.as_ref().map_or_default(|line| format!(" (Muster OS: {line})"));
            return Some(format!(
                "try: read the log on {name} with `journalctl -u musterd`{of_os}{last_resort}"
            ));
        }
        Some(match self.units.iter().find(|unit| unit.phase != "running") {
            Some(unit) if unit.phase == "stopped" => {
                format!("try: musterctl service start {} -n {name}", unit.name)
            }
            Some(unit) if unit.last_exit.is_some() => {
                format!("try: musterctl logs {} -n {name}", unit.name)
            }
            _ => format!("try: musterctl logs musterd -n {name}"),
        })
    }

    /// The condition that the node waits for, or the reason why it could not be asked.
    pub(super) fn waits_for(&self) -> String {
        match (self.ready, &self.unreachable, &self.waiting_for) {
            (true, _, _) => "nothing".to_owned(),
            (false, Some(why), _) => unanswered(why),
            (false, None, waiting) => or_dash(waiting.clone().unwrap_or_default()),
        }
    }
}

impl From<NodeStatusReply> for NodeView {
    fn from(reply: NodeStatusReply) -> Self {
        let NodeStatusReply { name, ready, waiting_for, unreachable, version, units, .. } = reply;
        let answered = unreachable.is_empty();
        Self {
            name: non_empty(name),
            ready,
            waiting_for: non_empty(waiting_for),
            unreachable: non_empty(unreachable),
            stop_reason: non_empty(sanitize(&reply.stop_reason)),
            os_logs: None,
            is_history_open: reply.history.is_some(),
            version: non_empty(version),
            release: reply.boot.as_ref().map(|boot| sanitize(&boot.release)),
            disk_commit_us: reply.disk_commit_us,
            units: units.into_iter().map(UnitView::from).collect(),
            clock_ms: answered.then_some(reply.clock_ms),
            clock_offset_ms: answered.then_some(reply.clock_offset_ms),
            leaves: reply.leaves.into_iter().map(LeafView::from).collect(),
            boot: reply.boot.map(BootView::from),
            warnings: reply.machine_warnings,
            os: reply.os.map(OsView::from),
            controllers: reply.controllers.into_iter().map(ControllerView::from).collect(),
        }
    }
}

impl From<Unit> for UnitView {
    fn from(unit: Unit) -> Self {
        let Unit { name, phase, pid, restarts, last_exit, last_lines, .. } = unit;
        let phase = unit::Phase::word_of(phase);
        let pid = (pid != 0).then_some(pid);
        let last_lines = last_lines.iter().map(String::as_str).map(sanitize).collect();
        Self {
            name,
            state: phase.clone(),
            phase,
            pid,
            restarts,
            last_exit: non_empty(last_exit),
            last_lines,
        }
    }
}

/// A worker knows no operator, and takes the code on its screen instead.
fn os_logs_command(member: &Member) -> Option<String> {
    let address = member.address.parse::<SocketAddr>().ok()?.ip();
    let code = if member.role() == NodeRole::Worker { " --code" } else { "" };
    Some(format!("musterctl os logs {address}{code}"))
}

impl StatusView {
    fn of(
        cluster: MembersReply,
        nodes: Vec<(String, NodeStatusReply)>,
        refused: Vec<AuditEntry>,
    ) -> Self {
        let members: BTreeMap<_, _> = cluster.members.iter().map(|one| (&one.name, one)).collect();
        let view = |(_, node): (String, NodeStatusReply)| NodeView {
            os_logs: members.get(&node.name).and_then(|member| os_logs_command(member)),
            ..node.into()
        };
        Self {
            nodes: nodes.into_iter().map(view).collect(),
            refused: refused.into_iter().map(EntryView::from).collect(),
            cluster_name: non_empty(cluster.cluster_name),
            cluster_id: non_empty(cluster.cluster_id),
            is_stale: cluster.stale,
            ..Self::default()
        }
    }

    /// Returns the conditions with findings, except those that repeat the lines of the nodes.
    fn condition_lines(&self) -> impl Iterator<Item = String> {
        let repeats = |id: &str| {
            id.ends_with("-ready") || id.ends_with("-reachable") || id == "machine-preflight"
        };
        let others = self.conditions.iter().filter(move |condition| !repeats(&condition.id));
        let lines = others.filter_map(|condition| condition.line("musterctl status"));
        lines.chain(unknown_line(&self.conditions))
    }

    fn without_cluster(nodes: Vec<UnformedNode>, attempts: Vec<FailedAttempt>) -> Self {
        let node = |name, waiting_for, unreachable, version| NodeView {
            name,
            ready: false,
            waiting_for,
            unreachable,
            stop_reason: None,
            os_logs: None,
            is_history_open: false,
            version,
            units: Vec::new(),
            controllers: Vec::new(),
            clock_ms: None,
            clock_offset_ms: None,
            leaves: Vec::new(),
            boot: None,
            release: None,
            disk_commit_us: None,
            warnings: Vec::new(),
            os: None,
        };
        let mut all: Vec<NodeView> = nodes
            .into_iter()
            .map(|n| node(non_empty(n.name), non_empty(n.waiting_for), None, non_empty(n.version)))
            .collect();
        all.extend(
            attempts
                .into_iter()
                .map(|a| node(None, None, Some(format!("{}: {}", a.endpoint, a.why)), None)),
        );
        Self { nodes: all, ..Self::default() }
    }
}

impl Render for StatusView {
    fn text(&self) -> String {
        let rows = self.nodes.iter().map(|node| {
            let ready = if node.ready { "yes" } else { "no" };
            let is_running = |unit: &&UnitView| unit.phase == "running";
            let count =
                Some(node.units.iter().filter(is_running).count()).filter(|count| *count > 1);
            let named = node.units.iter().filter(|unit| count.is_none() || !is_running(unit));
            let named = named.map(|unit| format!("{} {}", unit.name, unit.phase));
            let units: Vec<_> =
                count.map(|count| format!("{count} running")).into_iter().chain(named).collect();
            [
                or_dash(node.name.clone().unwrap_or_default()),
                ready.to_owned(),
                version_cell(node.version.as_deref().unwrap_or("-"), node.release.as_deref()),
                or_dash(units.join(", ")),
                node.waits_for(),
            ]
        });
        let mut nodes = table(["NAME", "READY", "VERSION", "UNITS", "WAITS FOR"], rows);
        let machines: Vec<_> = self.nodes.iter().filter_map(NodeView::os_row).collect();
        if !machines.is_empty() {
            let head = ["MUSTER OS", "SECURE BOOT", "ENCRYPTION", "PLATFORM", "EXTENSIONS"];
            nodes = [nodes, table(head, machines)].join("\n\n");
        }
        let lines: Vec<_> =
            self.nodes.iter().flat_map(NodeView::last_lines).take(MAX_LAST_LINES).collect();
        if !lines.is_empty() {
            nodes = [nodes, table(["NODE", "UNIT", "LAST LINES"], lines)].join("\n\n");
        }
        if !self.applicants.is_empty() {
            nodes = [nodes, applicant_table(&self.applicants)].join("\n\n");
        }
        if self.refused.is_empty() {
            return nodes;
        }
        let refused = self.refused.iter().map(EntryView::columns);
        let refused = refused.map(|[time, .., subject, outcome]| [subject, time, outcome]);
        format!("{nodes}\n\n{}", table(["REFUSED", "AT", "REASON"], refused))
    }

    fn prose(&self) -> String {
        match (&self.cluster_name, &self.cluster_id) {
            (Some(name), Some(id)) => {
                let next = self.nodes.iter().filter_map(|node| node.next_step(self.is_stale));
                let paused =
                    |id| format!("Rollout {id} is paused; see `musterctl rollout status`.");
                [format!("Cluster {name} ({id})")]
                    .into_iter()
                    .chain(self.condition_lines())
                    .chain(self.paused_rollout.filter(|_| self.conditions.is_empty()).map(paused))
                    .chain(self.nodes.iter().filter_map(NodeView::switch))
                    .chain(self.nodes.iter().flat_map(NodeView::warning_lines).take(MAX_WARNINGS))
                    .chain(next.take(MAX_NEXT_STEPS))
                    .collect::<Vec<_>>()
                    .join("\n")
            }
            _ => "There is no cluster yet.".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests;
