//! The leader's next step in a change from the object. Pure. It depends on the replicated state and on what the nodes say,
//! so any new leader continues where the last one stopped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_messages::operator::disruption::{Kind, Rollback, Upgrade};
use muster_messages::operator::{self as wire, NodeStatusReply};
use muster_messages::{ConfigProgress, NeededRestart};
use muster_release::Digest;
use muster_state::command::RolloutAction;
use muster_state::gitops::{EtcdHistory, OBJECT_ACTOR, ObjectChange, ObjectPhase, ObjectRequest};
use muster_state::rollout::{
    Disruption, DrainPolicy, NodeProgress, PauseReason, RolloutNode, RolloutPhase, view,
};
use muster_state::{ClusterState, ConfigRevision, Member, Rollout};
use muster_types::time::whole_millis;
use muster_types::{DurationMillis, LogIndex, OBJECT_FILE, UnixMillis};

use super::request::UPGRADE_SETTLE;
use crate::operation_error::ErrorKind;
use crate::operations::node_status::config_status_of;

/// Time for which every node must be reachable with new settings before they are confirmed.
const TRIAL_SETTLE: Duration = Duration::from_secs(10);

const CANARY_TIME: Duration = Duration::from_mins(5);

/// Settings need at most a reboot and a restart. A third rollout is for nodes that were away.
const MAX_RESTARTS: u32 = 3;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    Record(Box<ObjectChange>),
    /// Import the release.
    Fetch,
    /// Make this the object's file of the configuration, on trial or for good.
    Apply {
        file: Option<String>,
        is_trial: bool,
    },
    Confirm,
    Start(Box<wire::StartRolloutRequest>),
    Control(LogIndex, RolloutAction),
    /// Nothing, for this reason.
    Wait(String),
}

impl Step {
    /// Returns true for a step that the cluster may refuse, as it would refuse an operator.
    pub(super) fn is_operation(&self) -> bool {
        matches!(self, Self::Fetch | Self::Apply { .. } | Self::Start(_))
    }

    /// Returns true if another attempt would end with the same error.
    pub(super) fn is_refused_by(&self, kind: ErrorKind) -> bool {
        match kind {
            ErrorKind::Invalid | ErrorKind::Refused => true,
            // The catalogue has another release of this version. Any other conflict is with a change that ends.
            ErrorKind::Conflict => *self == Self::Fetch,
            _ => false,
        }
    }
}

fn record(change: ObjectChange) -> Step {
    Step::Record(Box::new(change))
}

/// The inputs of the decision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation<'a> {
    pub(super) state: &'a ClusterState,
    /// The status of every member.
    pub(super) nodes: &'a [NodeStatusReply],
    pub(super) now: UnixMillis,
}

/// Returns true if the object may be older than the machines' settings, or may be that of another cluster.
pub(super) fn is_suspended(state: &ClusterState, request: &ObjectRequest) -> bool {
    let may_be_older =
        |last: &ObjectChange| last.history != state.etcd_history() && last.request != *request;
    state.has_foreign_object() || state.object_change().is_some_and(may_be_older)
}

/// Returns true if the request would begin a change, once the one before allows that.
pub(super) fn is_new(state: &ClusterState, request: &ObjectRequest) -> bool {
    let is_due = |last: &ObjectChange| {
        last.is_resumed || last.request != *request || may_succeed_now(state, last)
    };
    state.object_change().is_none_or(is_due) && !is_suspended(state, request)
}

/// Returns true if the change's release was refused, and an operator has changed the configuration since: it has the
/// trusted keys. No machine has seen that change, so another attempt disrupts nothing twice.
fn may_succeed_now(state: &ClusterState, last: &ObjectChange) -> bool {
    let needs_release =
        last.request.release.as_ref().is_some_and(|it| Some(&it.image) != last.installed.as_ref());
    let was_refused =
        last.phase == ObjectPhase::Failed && needs_release && last.releases.is_empty();
    // An operator's edit of the object's settings must stay.
    let is_untouched = state.object_file() == last.former_file;
    let is_later = |revision: Arc<ConfigRevision>| {
        revision.version > last.config_version && revision.created_by != OBJECT_ACTOR
    };
    was_refused && is_untouched && state.revisions().any(is_later)
}

/// Returns true if a finished change has left out nodes, and no operator has changed the configuration since. The restarts
/// for an operator's version are that operator's decision.
pub(super) fn may_catch_up(state: &ClusterState, change: &ObjectChange) -> bool {
    change.phase == ObjectPhase::Done
        && change.excused.iter().any(|node| state.member(node).is_some())
        && state.current_revision().is_some_and(|current| current.created_by == OBJECT_ACTOR)
}

/// Returns the change after the cluster has refused its step.
pub(super) fn after_refusal(
    state: &ClusterState,
    change: &ObjectChange,
    why: &str,
) -> ObjectChange {
    // The settings of a change that this one has replaced may be in force too.
    let has_settings =
        change.phase != ObjectPhase::Upgrade && state.object_file() != change.former_file;
    if has_settings && !change.is_taken_back() {
        change.advance(state, ObjectPhase::Revert).because(why)
    } else {
        change.failed(why)
    }
}

impl<'a> Situation<'a> {
    /// Returns `None` if there is nothing to do. `request`: that of the object, if it is readable and valid.
    pub(super) fn next_step(self, request: Option<&ObjectRequest>) -> Option<Step> {
        let state = self.state;
        let last = self.state.object_change();
        if state.has_foreign_object() {
            // The state keeps only the last restore.
            if last.is_none_or(|last| last.history != EtcdHistory::FOREIGN) {
                return Some(record(ObjectChange::suspended(state)));
            }
        } else if let Some(request) = request {
            if is_new(state, request) && last.is_none_or(|last| self.may_replace(last)) {
                let image = |of: &ObjectRequest| of.release.as_ref().map(|it| it.image.clone());
                // The next change would leave those nodes with the release.
                let withdrawn = last.filter(|last| {
                    last.phase == ObjectPhase::Upgrade
                        && image(&last.request) != image(request)
                        && self.switched(last).is_some()
                });
                return Some(match withdrawn {
                    Some(last) => self.take_back(last, "the object no longer names the release"),
                    None => record(self.accept(request)),
                });
            }
            if let Some(last) =
                last.filter(|it| it.history != state.etcd_history() && it.request == *request)
            {
                return Some(record(ObjectChange {
                    history: state.etcd_history(),
                    ..last.clone()
                }));
            }
        }
        let change = last?;
        self.end_former_rollout(change).or_else(|| self.continue_change(change))
    }

    /// A change must not hold up its correction while it only waits.
    fn may_replace(self, change: &ObjectChange) -> bool {
        let is_idle = |rollout: &Rollout| {
            rollout.awaits_window(self.now)
                || matches!(
                    rollout.phase,
                    RolloutPhase::Finished
                        | RolloutPhase::Paused(PauseReason::Canaries | PauseReason::Pods { .. })
                )
                || rollout.unavailable().next().is_none() && !rollout.has_upgraded_a_node()
        };
        change.is_over() || !change.is_taken_back() && self.own_rollout(change).is_none_or(is_idle)
    }

    fn accept(self, request: &ObjectRequest) -> ObjectChange {
        let has_trouble = |node: &wire::NodeConfigStatus| {
            self.progress(node) == ConfigProgress::Unreachable
                || node.failures().next().is_some()
                || !node.pending.is_empty()
        };
        let troubled = self.configs().filter(has_trouble);
        let excused = troubled.filter_map(|node| Some(self.state.find(&node.node).ok()?.id));
        ObjectChange::new(self.state, request.clone(), excused.collect())
    }

    /// Aborts the rollout of a change that was replaced or has failed. A failed node may never free its slot.
    fn end_former_rollout(self, change: &ObjectChange) -> Option<Step> {
        let mut open = self.state.open_rollouts();
        let former = open.find(|it| it.created_by == OBJECT_ACTOR && it.nonce != change.nonce)?;
        let is_late = |node: &RolloutNode| {
            self.now.saturating_duration_since(node.since) > former.options.deadline.as_duration()
        };
        let force = matches!(former.phase, RolloutPhase::Paused(PauseReason::ByLeader { .. }))
            || former.disrupted().next().is_some() && former.disrupted().all(is_late);
        Some(if former.phase == RolloutPhase::Aborted && !force {
            Step::Wait(format!("rollout {} is not over", former.id))
        } else {
            Step::Control(former.id, RolloutAction::Abort { force })
        })
    }

    fn continue_change(self, change: &ObjectChange) -> Option<Step> {
        let advance = |phase| record(change.advance(self.state, phase));
        let ObjectRequest { file, release, .. } = &change.request;
        Some(match change.phase {
            ObjectPhase::Done => return self.catch_up(change),
            ObjectPhase::Failed => return None,
            _ if let Some(rollout) = self.own_rollout(change) => self.attend(change, rollout),
            ObjectPhase::Fetch | ObjectPhase::Apply | ObjectPhase::Trial | ObjectPhase::Revert
                if self.is_overridden(change) =>
            {
                record(
                    change.failed("an operator has changed the object's settings, and they stay"),
                )
            }
            ObjectPhase::Fetch
                if release
                    .as_ref()
                    .is_some_and(|it| Some(&it.image) != change.installed.as_ref()) =>
            {
                Step::Fetch
            }
            ObjectPhase::Fetch => advance(ObjectPhase::Apply),
            _ if self.state.config_trial().is_some() && !self.has_own_trial() => {
                Step::Wait("an operator's version of the configuration is on trial".to_owned())
            }
            // Settings that have cut off the leader may be reverted before it could record their trial.
            ObjectPhase::Apply
                if self.state.object_file() == *file || self.has_applied_since(change) =>
            {
                advance(ObjectPhase::Trial)
            }
            ObjectPhase::Apply => Step::Apply { file: file.clone(), is_trial: true },
            ObjectPhase::Trial => self.judge_trial(change),
            ObjectPhase::Restart => {
                self.restart(change, MAX_RESTARTS).unwrap_or_else(|| advance(ObjectPhase::Upgrade))
            }
            ObjectPhase::Upgrade => self.upgrade(change),
            ObjectPhase::Revert
                if change.round == 0 && self.state.object_file() != change.former_file =>
            {
                Step::Apply { file: change.former_file.clone(), is_trial: false }
            }
            ObjectPhase::Revert => self
                .restart(change, 1)
                .unwrap_or_else(|| record(change.failed("the settings were taken back"))),
            ObjectPhase::Rollback => self.roll_back(change),
        })
    }

    /// Gives a node its turn that was off during the change. It has come back with its former settings.
    fn catch_up(self, change: &ObjectChange) -> Option<Step> {
        let waits = self.configs().filter(|node| {
            self.is_excused(change, node) && self.progress(node) == ConfigProgress::RestartPending
        });
        let back: Vec<_> =
            waits.filter_map(|node| Some(self.state.find(&node.node).ok()?.id)).collect();
        if back.is_empty() || !may_catch_up(self.state, change) {
            return None;
        }
        let mut next = change.advance(self.state, ObjectPhase::Restart);
        next.excused.retain(|node| !back.contains(node));
        // They are installed already.
        next.releases.clear();
        Some(record(next))
    }

    fn own_revisions(self) -> impl Iterator<Item = Arc<ConfigRevision>> {
        self.state.revisions().filter(|revision| revision.created_by == OBJECT_ACTOR)
    }

    fn has_applied_since(self, change: &ObjectChange) -> bool {
        self.own_revisions().any(|revision| {
            revision.version > change.config_version
                && revision.files.get(OBJECT_FILE) == change.request.file.as_ref()
        })
    }

    /// Returns true if an operator has written the object's file during this change.
    fn is_overridden(self, change: &ObjectChange) -> bool {
        let file = self.state.object_file();
        file != change.request.file
            && file != change.former_file
            && self.own_revisions().all(|own| own.files.get(OBJECT_FILE) != file.as_ref())
    }

    fn has_own_trial(self) -> bool {
        self.state.config_trial().is_some()
            && self
                .state
                .current_revision()
                .is_some_and(|current| current.created_by == OBJECT_ACTOR)
    }

    fn own_rollout(&self, change: &ObjectChange) -> Option<&Rollout> {
        self.state.rollouts().find(|rollout| rollout.nonce == change.nonce).map(AsRef::as_ref)
    }

    /// The object cannot change a chart, so a chart neither delays its change, nor fails it, nor excuses the leader.
    fn configs(self) -> impl Iterator<Item = wire::NodeConfigStatus> {
        self.nodes.iter().cloned().map(config_status_of).map(|mut node| {
            let is_of_machine = |one: &wire::ConfigProblem| {
                node.charts.iter().all(|chart| chart.setting != one.path)
            };
            node.problems.retain(is_of_machine);
            node.pending.retain(is_of_machine);
            node
        })
    }

    fn progress(self, node: &wire::NodeConfigStatus) -> ConfigProgress {
        node.progress(self.state.config_version().0)
    }

    fn is_excused(self, change: &ObjectChange, node: &wire::NodeConfigStatus) -> bool {
        !self.state.find(&node.node).is_ok_and(|member| !change.excused.contains(&member.id))
    }

    fn take_back(self, change: &ObjectChange, why: &str) -> Step {
        record(match change.phase {
            ObjectPhase::Upgrade => change.advance(self.state, ObjectPhase::Rollback).because(why),
            // A new nonce lets the next step abort the rollout.
            ObjectPhase::Revert | ObjectPhase::Rollback => change
                .advance(self.state, ObjectPhase::Failed)
                .because(&format!("taking it back has failed too: {why}")),
            _ => change.advance(self.state, ObjectPhase::Revert).because(why),
        })
    }

    fn judge_trial(self, change: &ObjectChange) -> Step {
        if self.state.object_file() != change.request.file {
            return self.take_back(change, "the settings were not confirmed in time");
        }
        let Some(current) = self.state.current_revision().filter(|_| self.has_own_trial()) else {
            return record(change.advance(self.state, ObjectPhase::Restart));
        };
        let mut waits = None;
        for node in self.configs().filter(|node| !self.is_excused(change, node)) {
            match (self.progress(&node), node.failures().next()) {
                (ConfigProgress::Problems, Some(problem)) => {
                    return self.take_back(
                        change,
                        &format!("{}: {}: {}", node.node, problem.path, problem.message),
                    );
                }
                (ConfigProgress::Unreachable | ConfigProgress::Behind, _) => {
                    waits = Some(format!("{} has not applied them yet", node.node));
                }
                _ => {}
            }
        }
        let settle = change
            .request
            .rollout
            .settle
            .map_or(TRIAL_SETTLE, |it| it.as_duration().min(TRIAL_SETTLE));
        let is_early = self.now.saturating_duration_since(current.created_at) < settle;
        waits
            .or(is_early.then(|| "the nodes must stay reachable".to_owned()))
            .map_or(Step::Confirm, Step::Wait)
    }

    /// Returns `None` if nothing is left to restart. A node that is off gets its turn from [`Self::catch_up`].
    fn restart(self, change: &ObjectChange, max_rounds: u32) -> Option<Step> {
        let undrained = self.undrained(change);
        let nodes: Vec<_> = self.configs().filter(|node| !undrained.contains(&node.node)).collect();
        let is_behind = |node: &&wire::NodeConfigStatus| {
            // It cannot read the configuration, and the release may be its cure.
            let is_stuck = self.is_excused(change, node) && node.failures().next().is_some();
            self.progress(node) == ConfigProgress::Behind && !is_stuck
        };
        if let Some(node) = nodes.iter().find(is_behind) {
            return Some(Step::Wait(format!("{} has not got the current version yet", node.node)));
        }
        let needed = NeededRestart::of(&nodes)?;
        if change.round < max_rounds {
            return Some(self.start(change, needed.kind, needed.nodes));
        }
        Some(
            self.take_back(
                change,
                &format!("{} still runs with earlier settings", needed.nodes[0]),
            ),
        )
    }

    /// Returns the nodes that the drain policy has left out of this phase. A further round would only drain them again.
    fn undrained(self, change: &ObjectChange) -> BTreeSet<String> {
        let own = self.state.rollouts().rev().filter(|it| it.created_by == OBJECT_ACTOR);
        let rounds = own.take(change.round as usize);
        let rounds = rounds.filter(|it| it.options.drain_policy == DrainPolicy::Skip);
        let nodes = rounds.flat_map(|rollout| &rollout.nodes);
        let skipped = nodes.filter(|node| node.progress == NodeProgress::Skipped);
        skipped.map(|node| self.state.name_or_id(&node.node)).collect()
    }

    fn upgrade(self, change: &ObjectChange) -> Step {
        let Some(digest) = change.releases.get(change.round as usize) else {
            let named = change.request.release.as_ref().map(|release| release.image.clone());
            let installed = named.or_else(|| change.installed.clone());
            return record(ObjectChange {
                installed,
                ..change.advance(self.state, ObjectPhase::Done)
            });
        };
        let Some(release) = self.state.releases().iter().find(|release| release.digest == *digest)
        else {
            return record(change.failed("an operator has removed the release"));
        };
        let version = release.version.to_string();
        let architecture = release.architecture.to_string();
        // A silent node belongs to the first plan, so that it converges later.
        let fits = |node: &&NodeStatusReply| {
            node.architecture == architecture || node.architecture.is_empty() && change.round == 0
        };
        let nodes = self.nodes.iter().filter(fits).map(|node| node.name.clone()).collect();
        // A change is tried once, and only because somebody has changed the object or resumed it.
        let upgrade = Upgrade { version, architecture, retries_failed: true, ..Upgrade::default() };
        self.start(change, Kind::Upgrade(upgrade), nodes)
    }

    /// Returns the last of the change's releases that a node has got since that release's last rollback.
    fn switched(self, change: &ObjectChange) -> Option<Digest> {
        let has_changed = |rollout: &Rollout| {
            rollout.has_upgraded_a_node()
                || rollout.nodes.iter().any(|it| it.progress == NodeProgress::Abandoned)
        };
        change.releases.iter().copied().rfind(|&release| {
            let newest_first = self.state.rollouts().rev();
            newest_first
                .take_while(|it| it.disruption != Disruption::Rollback { release })
                .any(|it| it.disruption == Disruption::Upgrade { release } && has_changed(it))
        })
    }

    /// Makes one rollback for each architecture.
    fn roll_back(self, change: &ObjectChange) -> Step {
        let Some(release) = self.switched(change) else {
            return record(change.failed("the nodes have their former release"));
        };
        let kept = self.state.releases().iter().find(|kept| kept.digest == release);
        let Some(kept) = kept.filter(|_| (change.round as usize) < change.releases.len()) else {
            return record(
                change.failed("some nodes keep the release; see `musterctl rollout list`"),
            );
        };
        let version = kept.version.to_string();
        self.start(change, Kind::Rollback(Rollback { version, ..Rollback::default() }), Vec::new())
    }

    fn silent_control_plane(self) -> Option<&'a Member> {
        let silent = self.nodes.iter().filter(|node| !node.unreachable.is_empty());
        silent.filter_map(|node| self.state.find(&node.name).ok()).find(|it| it.is_control_plane())
    }

    /// A rollout would wait for a silent control-plane node, and would keep the cluster from replacing it.
    fn start(self, change: &ObjectChange, kind: Kind, nodes: Vec<String>) -> Step {
        if let Some(node) = self.silent_control_plane() {
            return Step::Wait(format!("the control-plane node {} does not answer", node.name));
        }
        let own = &change.request.rollout;
        let millis = |time: Option<DurationMillis>| time.map(|it| whole_millis(it.as_duration()));
        let settle =
            if matches!(kind, Kind::Upgrade(_)) { whole_millis(UPGRADE_SETTLE) } else { 0 };
        // A repair waits for no window.
        let is_repair = change.is_taken_back();
        let options = wire::RolloutOptions {
            settle_ms: millis(own.settle).unwrap_or(settle),
            deadline_ms: millis(own.deadline).unwrap_or(0),
            max_unavailable: own.max_unavailable,
            canaries: (!is_repair).into(),
            allow_outage: own.allow_outage,
            windows: if is_repair { Vec::new() } else { own.windows.clone() },
            drain_policy: view::drain_policy(own.drain_policy).into(),
            ..wire::RolloutOptions::default()
        };
        Step::Start(Box::new(wire::StartRolloutRequest {
            disruption: Some(wire::Disruption { kind: Some(kind) }),
            options: Some(options),
            nodes,
            nonce: change.nonce,
            ..wire::StartRolloutRequest::default()
        }))
    }

    /// Does for the change's rollout what its operator would do.
    fn attend(self, change: &ObjectChange, rollout: &Rollout) -> Step {
        let id = rollout.id;
        let name = |node| self.state.name_or_id(node);
        let failure = rollout.nodes.iter().find_map(|node| match &node.progress {
            NodeProgress::Failed { reason } => {
                Some(format!("{} has failed in rollout {id}: {reason}", name(&node.node)))
            }
            _ => None,
        });
        match (&rollout.phase, failure) {
            (RolloutPhase::Finished, _) => record(change.advance(self.state, change.phase)),
            (RolloutPhase::Aborted, _) => {
                record(change.failed(&format!("an operator has aborted rollout {id}")))
            }
            (RolloutPhase::Paused(PauseReason::Canaries), _) => self.judge_canary(change, rollout),
            (RolloutPhase::Paused(PauseReason::Pods { node, .. }), _)
                if !rollout.pods.by_node.contains_key(node) =>
            {
                Step::Control(id, RolloutAction::Resume)
            }
            // The nodes have accepted the release, and an application may be slow for reasons of its own.
            (RolloutPhase::Paused(PauseReason::Pods { reason, .. }), _)
                if change.phase == ObjectPhase::Upgrade =>
            {
                Step::Wait(format!("rollout {id} is paused: {reason}"))
            }
            (
                RolloutPhase::Paused(
                    PauseReason::ByLeader { reason } | PauseReason::Pods { reason, .. },
                ),
                _,
            ) => self.take_back(change, &format!("rollout {id} has stopped: {reason}")),
            (RolloutPhase::Paused(PauseReason::Failed { .. }), Some(why)) => {
                self.take_back(change, &why)
            }
            (RolloutPhase::Paused(_), _) => {
                Step::Wait(format!("rollout {id} is paused; see `musterctl rollout status`"))
            }
            // The rollout makes way for the healing, and begins again afterwards.
            (RolloutPhase::Running, _)
                if rollout.unavailable().next().is_none()
                    && self
                        .silent_control_plane()
                        .is_some_and(|node| self.state.is_recorded_as_down(&node.id)) =>
            {
                record(ObjectChange {
                    round: change.round,
                    ..change.advance(self.state, change.phase)
                })
            }
            (RolloutPhase::Running, _) => {
                // A worker that is off gets the settings at its start, and the release by convergence.
                let off = rollout.nodes.iter().find(|it| {
                    it.progress == NodeProgress::Waiting
                        && self.state.is_recorded_as_down(&it.node)
                        && !self.state.is_control_plane(&it.node)
                });
                let is_current = self.state.rollout().is_some_and(|current| current.id == id);
                match off.filter(|_| is_current && !rollout.awaits_window(self.now)) {
                    Some(off) => Step::Control(id, RolloutAction::Skip { node: off.node }),
                    None if rollout.awaits_window(self.now) => {
                        Step::Wait(format!("rollout {id} waits for its window"))
                    }
                    None => {
                        Step::Wait(format!("rollout {id} runs; see `musterctl rollout status`"))
                    }
                }
            }
        }
    }

    fn judge_canary(self, change: &ObjectChange, rollout: &Rollout) -> Step {
        let resume = Step::Control(rollout.id, RolloutAction::Resume);
        let Some(canary) = rollout.nodes.iter().find(|node| node.progress == NodeProgress::Done)
        else {
            return resume;
        };
        let name = self.state.name_or_id(&canary.node);
        let time =
            change.request.rollout.canary_time.map_or(CANARY_TIME, DurationMillis::as_duration);
        let age = self.now.saturating_duration_since(canary.since);
        match self.nodes.iter().find(|node| node.name == name).filter(|node| !node.ready) {
            None if age >= time => resume,
            // One silent moment is no failure. It has the time that any node has to become ready.
            Some(node) if age >= time + rollout.options.deadline.as_duration() => self.take_back(
                change,
                &format!(
                    "the canary {name} is not ready: {}{}",
                    node.waiting_for, node.unreachable
                ),
            ),
            _ => Step::Wait(format!("{name} is the canary of rollout {}", rollout.id)),
        }
    }
}

#[cfg(test)]
mod tests;
