//! Rollouts as tables.

use muster_messages::operator::disruption::{Kind, rotate};
use muster_messages::operator::rollout::{Node, Phase, Progress, Stage};
use muster_messages::operator::{Check, ListRolloutsReply, Rollout};
use serde::Serialize;

use super::components::ComponentChange;
use super::restarted::Restarted;
use crate::cli::conditions::ConditionView;
use crate::clock::{format_span, rfc3339};
use crate::output::{Render, non_empty, or_dash, table};

const WORST_FIRST: [Progress; 7] = [
    Progress::Failed,
    Progress::Abandoned,
    Progress::Disrupted,
    Progress::Returning,
    Progress::Waiting,
    Progress::Skipped,
    Progress::Done,
];

/// One rollout; `None` if there was none.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RolloutView {
    rollout: Option<RolloutData>,
    /// Reasons why the rollout waits.
    waiting_for: Vec<String>,
    /// Empty for a rollout that is over.
    conditions: Vec<ConditionView>,
    /// Only in the plan of an upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    changes: Option<Vec<ComponentChange>>,
    /// Only in a plan.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    restarts: Vec<Restarted>,
    #[serde(skip)]
    lacks_majority: bool,
    #[serde(skip)]
    now: i64,
    /// The error of the command gives the reason of the pause, and the advice.
    #[serde(skip)]
    is_pause_in_error: bool,
}

/// A rollout with its nodes.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct RolloutData {
    /// `None` for one that is only planned.
    id: Option<u64>,
    action: String,
    phase: String,
    reason: Option<String>,
    /// The progress of its worst node.
    status: Option<String>,
    started_by: String,
    started_at: Option<String>,
    nodes: Vec<NodeData>,
    #[serde(skip)]
    stage: Stage,
    #[serde(skip)]
    kind: Option<Kind>,
    #[serde(skip)]
    is_paused_for_pods: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeData {
    name: String,
    progress: String,
    failure: Option<String>,
    #[serde(skip)]
    is_undrained: bool,
    #[serde(skip)]
    since: i64,
}

impl From<Node> for NodeData {
    fn from(node: Node) -> Self {
        let progress = Progress::word_of(node.progress);
        Self {
            name: node.name,
            progress,
            failure: non_empty(node.failure),
            is_undrained: node.undrained,
            since: node.since_ms,
        }
    }
}

impl From<Rollout> for RolloutData {
    fn from(rollout: Rollout) -> Self {
        let stage = rollout.stage();
        let Rollout { id, disruption, created_ms, created_by, phase, reason, nodes, .. } = rollout;
        let kind = disruption.and_then(|disruption| disruption.kind);
        let action = match kind.clone() {
            Some(Kind::RestartNode(_)) => "restart musterd".to_owned(),
            Some(Kind::RestartUnit(restart)) => format!("restart {}", restart.unit),
            Some(Kind::Upgrade(upgrade)) if rollout.stage == 0 => {
                format!("upgrade to {}", upgrade.version)
            }
            Some(Kind::Upgrade(upgrade)) => format!(
                "upgrade to {}, stage {} of 3: {}",
                upgrade.version,
                rollout.stage,
                Stage::word_of(rollout.stage)
            ),
            Some(Kind::RestartMachine(_)) => "restart the machine".to_owned(),
            Some(Kind::Reboot(reboot)) if reboot.os.is_empty() => "reboot".to_owned(),
            Some(Kind::Reboot(reboot)) => format!("reboot into {}", reboot.os),
            Some(Kind::Shutdown(_)) => "shut down".to_owned(),
            Some(Kind::Reset(_)) => "reset".to_owned(),
            Some(Kind::Rollback(rollback)) if stage == Stage::Unspecified => {
                format!("roll {} back", rollback.version)
            }
            Some(Kind::Rollback(rollback)) => format!(
                "roll {} back, stage {} of 3: {}",
                rollback.version,
                4 - rollout.stage,
                Stage::word_of(rollout.stage)
            ),
            Some(Kind::Rotate(rotation)) => {
                let keys: Vec<_> = rotation.keys.into_iter().map(rotate::Key::word_of).collect();
                format!(
                    "rotate {}, phase {} of 3: {}",
                    keys.join(" "),
                    rotation.phase,
                    rotate::Phase::word_of(rotation.phase)
                )
            }
            None => "unknown to this musterctl".to_owned(),
        };
        let worst = WORST_FIRST
            .into_iter()
            .find(|progress| nodes.iter().any(|node| node.progress() == *progress));
        Self {
            status: worst.map(Progress::word),
            id: (id != 0).then_some(id),
            action,
            phase: Phase::word_of(phase),
            reason: non_empty(reason),
            started_by: created_by,
            started_at: rfc3339(created_ms),
            nodes: nodes.into_iter().map(NodeData::from).collect(),
            stage,
            kind,
            is_paused_for_pods: rollout.is_paused_for_pods,
        }
    }
}

/// Returns true for a rollback. It passes the stages of an upgrade backwards.
pub(super) fn is_rollback(rollout: &Rollout) -> bool {
    let kind = rollout.disruption.as_ref().and_then(|disruption| disruption.kind.as_ref());
    matches!(kind, Some(Kind::Rollback(_)))
}

impl RolloutData {
    /// Returns the action for people. A plan and a finished upgrade are in no stage.
    fn title(&self) -> &str {
        match self.action.split_once(", stage ") {
            Some((upgrade, _)) if self.id.is_none() || self.phase == "finished" => upgrade,
            _ => &self.action,
        }
    }

    /// Describes the stages of an upgrade: those of a plan, those that are over, or the result of an abort.
    fn stage_note(&self) -> &'static str {
        let phase = if self.id.is_some() { self.phase.as_str() } else { "planned" };
        let is_rollback = matches!(self.kind, Some(Kind::Rollback(_)));
        match (phase, self.stage) {
            (_, Stage::Unspecified) | ("finished", _) => "",
            ("aborted", _) if is_rollback => {
                "\nThe versions of Kubernetes may be mixed now; `musterctl kubernetes status` shows them.\n\
                 To go on, run `musterctl rollback` again. To undo it, run the last `musterctl upgrade` again."
            }
            _ if is_rollback => {
                "\nThe control plane passes three stages: kubelets, controllers, API servers. The table shows one of them."
            }
            ("planned", Stage::ApiServers) => {
                "\nThe control plane passes three stages: API servers, controllers, kubelets. Workers follow in the last."
            }
            ("planned", Stage::Controllers) => {
                "\nTwo of three stages are left: controllers, kubelets. Workers follow in the last."
            }
            ("planned", Stage::Kubelets) => "\nOnly the last of three stages is left: kubelets.",
            ("aborted", _) => {
                "\nThe versions of Kubernetes may be mixed now; `musterctl kubernetes status` shows them.\n\
                 To go on, run the same `musterctl upgrade` again, or one to a corrected release. \
                 To go back, run `musterctl rollback`."
            }
            (_, Stage::ApiServers) => {
                "\nThe controllers and the kubelets follow. Workers wait for stage 3."
            }
            (_, Stage::Controllers) => {
                "\nStage 1 (API servers) is over. The table shows the progress in stage 2."
            }
            (_, Stage::Kubelets) => {
                "\nStages 1 (API servers) and 2 (controllers) are over. The table shows the progress in stage 3."
            }
        }
    }

    /// Names the worst node and the next command, if a person may have to act.
    fn advice(&self, lacks_majority: bool) -> Option<String> {
        self.id?;
        let is_returning = |node: &NodeData| node.progress == Progress::Returning.word();
        if self.is_paused_for_pods && self.nodes.iter().any(is_returning) {
            let advice = "repair the pod, or go on without it: musterctl rollout skip NAMESPACE/POD; \
                then musterctl rollout resume";
            return Some(format!("\ntry: {advice}"));
        }
        let worst = self.nodes.iter().filter(|node| Some(&node.progress) == self.status.as_ref());
        // Of several, the last one has caused the pause.
        let NodeData { name, progress, is_undrained, .. } = worst.max_by_key(|node| node.since)?;
        let next = match (self.phase.as_str(), progress.as_str()) {
            ("paused", "failed") if *is_undrained => {
                let advice = "let its pods leave (kubectl get pdb -A); then musterctl rollout retry, or abort";
                return Some(format!("\ntry: {advice}"));
            }
            ("paused", "failed") => format!(
                "logs musterd -n {name}; then musterctl rollout retry, or abort; resume goes on with the other nodes"
            ),
            ("paused", "disrupted") if matches!(self.kind, Some(Kind::Shutdown(_))) => format!(
                "logs musterd -n {name}, for its drain and its driver; then musterctl rollout resume, or abort --force to free its slot"
            ),
            ("paused" | "aborted", "disrupted") if lacks_majority => format!(
                "health, and start the other nodes; if one stays down, read its log first; `musterctl rollout abort --force` frees the slot of {name}"
            ),
            ("paused", "disrupted") => format!(
                "status, which has the next step for {name}; then musterctl rollout resume, or abort"
            ),
            ("paused", _) => {
                return Some(
                    "\ntry: musterctl rollout resume, or musterctl rollout abort".to_owned(),
                );
            }
            (_, "failed" | "abandoned") | ("aborted", "disrupted") => format!("status -n {name}"),
            _ => return None,
        };
        let is_on_trial = progress == "disrupted" && matches!(self.kind, Some(Kind::Upgrade(_)));
        let fallback =
            " Unless it is accepted, it falls back by itself, a minute or more after --deadline.";
        let fallback = if is_on_trial { fallback } else { "" };
        Some(format!("\nIts worst node is {name}: {progress}.{fallback}\ntry: musterctl {next}"))
    }
}

/// Returns the time of the last change of any node.
pub(super) fn last_change(rollout: &Rollout) -> i64 {
    rollout.nodes.iter().map(|node| node.since_ms).max().unwrap_or_default()
}

/// Returns the sentences of `rollout status` about the last rollout.
pub(crate) fn explain_last(reply: &ListRolloutsReply) -> String {
    RolloutView::of_reply(reply.rollouts.last().cloned(), reply).prose()
}

impl RolloutView {
    /// `now`: the cluster's time, in milliseconds since 1970.
    pub(super) fn new(rollout: Option<Rollout>, waiting_for: Vec<String>, now: i64) -> Self {
        Self {
            rollout: rollout.map(RolloutData::from),
            waiting_for,
            conditions: Vec::new(),
            changes: None,
            restarts: Vec::new(),
            lacks_majority: false,
            is_pause_in_error: false,
            now,
        }
    }

    /// Shows a rollout of a reply. The reply's reasons concern only its last one.
    pub(super) fn of_reply(rollout: Option<Rollout>, reply: &ListRolloutsReply) -> Self {
        if rollout.as_ref() != reply.rollouts.last() {
            return Self::new(rollout, Vec::new(), reply.now_ms);
        }
        let view = Self::new(rollout, reply.waiting_for.clone(), reply.now_ms);
        Self {
            lacks_majority: reply.lacks_majority,
            ..view.with_conditions(reply.conditions.clone())
        }
    }

    pub(super) fn with_conditions(self, conditions: Vec<Check>) -> Self {
        Self { conditions: conditions.into_iter().map(ConditionView::from).collect(), ..self }
    }

    pub(super) fn with_changes(self, changes: Option<Vec<ComponentChange>>) -> Self {
        Self { changes, ..self }
    }

    pub(super) fn with_restarts(self, restarts: Vec<Restarted>) -> Self {
        Self { restarts, ..self }
    }

    /// Returns the last change of each node as a line, oldest first.
    pub(super) fn events(&self) -> Vec<String> {
        let mut nodes: Vec<_> = self.rollout.iter().flat_map(|rollout| &rollout.nodes).collect();
        nodes.sort_by_key(|node| node.since);
        let line = |NodeData { name, progress, failure, since, .. }: &NodeData| {
            let time = or_dash(rfc3339(*since).unwrap_or_default());
            let failure = failure.as_ref().map_or_else(String::new, |why| format!(": {why}"));
            format!("{time} {name} {progress}{failure}").replace('\n', " ")
        };
        nodes.into_iter().map(line).collect()
    }

    /// Drops the sentences that the error of a paused rollout would repeat. Returns the advice for that error.
    pub(super) fn leave_pause_to_error(&mut self) -> Option<String> {
        self.is_pause_in_error = true;
        self.rollout.as_ref()?.advice(self.lacks_majority)
    }
}

impl Render for RolloutView {
    fn text(&self) -> String {
        let Some(rollout) = &self.rollout else { return String::new() };
        let rows = rollout.nodes.iter().map(|node| {
            let since = u64::try_from(self.now.saturating_sub(node.since)).unwrap_or(0);
            let failure = or_dash(node.failure.clone().unwrap_or_default());
            [node.name.clone(), node.progress.clone(), format_span(since), failure]
        });
        table(["NODE", "PROGRESS", "FOR", "FAILURE"], rows)
    }

    fn prose(&self) -> String {
        let Some(rollout) = &self.rollout else { return "No rollout is in progress.".to_owned() };
        if self.is_pause_in_error {
            return String::new();
        }
        let RolloutData { id, phase, reason, .. } = rollout;
        let action = rollout.title();
        let reason = reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
        let mut text = match id {
            Some(id) => format!("Rollout {id} ({action}) is {phase}{reason}."),
            None => {
                format!("Plan: {action} on these nodes, one after the other. Nothing was started.")
            }
        };
        text.push_str(rollout.stage_note());
        if let Some(changes) = self.changes.as_ref().filter(|changes| !changes.is_empty()) {
            text.push('\n');
            text.push_str(&ComponentChange::list(changes));
        }
        if !self.restarts.is_empty() {
            text.push('\n');
            text.push_str(&Restarted::list(&self.restarts));
        }
        // The first line and the table show these two.
        let conditions = self
            .conditions
            .iter()
            .filter(|one| !["rollout-paused", "rollout-progress"].contains(&one.id.as_str()));
        let lines: Vec<_> =
            conditions.filter_map(|one| one.line("musterctl rollout status")).collect();
        let mut reasons = self.waiting_for.clone();
        reasons.retain(|reason| !lines.iter().any(|line| line.contains(reason)));
        if !reasons.is_empty() {
            text.push_str("\nIt waits: ");
            text.push_str(&reasons.join("; "));
        }
        text.extend(lines.iter().flat_map(|line| ["\n", line]));
        text.extend(rollout.advice(self.lacks_majority));
        text
    }
}

/// The rollouts that the cluster keeps.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RolloutListView {
    rollouts: Vec<RolloutData>,
}

impl From<ListRolloutsReply> for RolloutListView {
    fn from(reply: ListRolloutsReply) -> Self {
        Self { rollouts: reply.rollouts.into_iter().map(RolloutData::from).collect() }
    }
}

impl Render for RolloutListView {
    fn text(&self) -> String {
        let rows = self.rollouts.iter().map(|rollout| {
            let done = rollout.nodes.iter().filter(|node| node.progress == Progress::Done.word());
            [
                rollout.id.unwrap_or_default().to_string(),
                rollout.title().to_owned(),
                rollout.phase.clone(),
                format!("{} of {}", done.count(), rollout.nodes.len()),
                rollout.started_by.clone(),
                or_dash(rollout.started_at.clone().unwrap_or_default()),
            ]
        });
        table(["ID", "ACTION", "PHASE", "DONE", "STARTED BY", "STARTED"], rows)
    }
}
