//! The effect of each command about rollouts. The rule that at most one control-plane node is
//! disrupted is here.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use muster_messages::OperatorMethod;
use muster_types::text::sanitize_within;
use muster_types::{LogIndex, NodeId, UnixMillis};

use super::{
    Disruption, NodeProgress, Pause, Rollout, RolloutNode, RolloutOptions, RolloutPhase, Rollouts,
};
use crate::command::{ControlRollout, RolloutAction, RolloutStep, StartRollout, StepRollout};
use crate::{Actor, ApplyContext, ClusterState, Member, Outcome, Refusal, RefusalKind, limits};

fn refuse(kind: RefusalKind, message: impl Into<String>) -> Refusal {
    Refusal::new(kind, message)
}

impl ClusterState {
    pub(crate) fn start_rollout(
        &mut self,
        at: ApplyContext,
        start: &StartRollout,
    ) -> Result<Outcome, Refusal> {
        self.authorize_actor(&start.by, OperatorMethod::StartRollout)?;
        if self.rollouts().any(|rollout| rollout.nonce == start.nonce) {
            return Ok(Outcome::Unchanged);
        }
        let planned = Rollout { id: at.index, ..self.planned_rollout(start)? };
        self.rollouts.current = Some(Arc::new(planned));
        Ok(Outcome::Done)
    }

    /// Returns the rollout that a command starts, without an id.
    pub fn planned_rollout(&self, start: &StartRollout) -> Result<Rollout, Refusal> {
        if let Some(rollout) = self.rollout() {
            return Err(refuse(
                RefusalKind::Conflict,
                format!(
                    "rollout {} by {} is not over; see `musterctl rollout status`, or end it with \
                     `musterctl rollout abort`",
                    rollout.id, rollout.created_by
                ),
            ));
        }
        self.check_start(start)?;
        let node = |node: &NodeId| RolloutNode {
            node: *node,
            progress: NodeProgress::Waiting,
            since: self.now(),
        };
        let is_worker = |node: &RolloutNode| !self.is_control_plane(&node.node);
        let mut nodes: Vec<_> = start.nodes.iter().map(node).collect();
        nodes.sort_by_key(is_worker);
        Ok(Rollout {
            id: LogIndex::default(),
            nonce: start.nonce,
            disruption: start.disruption.clone(),
            options: start.options.clone(),
            created_at: self.now(),
            created_by: self.actor_name(&start.by),
            phase: RolloutPhase::Running,
            nodes,
        })
    }

    fn is_control_plane(&self, node: &NodeId) -> bool {
        self.member(node).is_some_and(Member::is_control_plane)
    }

    fn check_start(&self, start: &StartRollout) -> Result<(), Refusal> {
        let invalid = |message: &str| Err(refuse(RefusalKind::Invalid, message));
        if let Disruption::RestartUnit { unit } = &start.disruption
            && (unit.is_empty() || unit.len() > limits::MAX_NAME)
        {
            return invalid("a unit has a name of at most 63 bytes");
        }
        let distinct: BTreeSet<_> = start.nodes.iter().collect();
        if start.nodes.is_empty() || distinct.len() != start.nodes.len() {
            return invalid("a rollout names at least one node, and each once");
        }
        if let Some(stranger) = start.nodes.iter().find(|node| self.member(node).is_none()) {
            let message =
                format!("node {} is not a member; see `musterctl members`", stranger.short());
            return Err(refuse(RefusalKind::NotAMember, message));
        }
        let by_itself = matches!(start.by, Actor::Node(node) if start.nodes == [node]);
        if by_itself != (start.disruption == Disruption::RestartMachine) {
            return Err(refuse(
                RefusalKind::NotAllowed,
                "a node may announce the restart of its own machine, and nobody else may",
            ));
        }
        if let Disruption::Upgrade { release } = &start.disruption {
            self.check_upgrade(release, &start.nodes)?;
        }
        let RolloutOptions { settle, deadline, max_unavailable, canaries, .. } = &start.options;
        let (settle, deadline) = (settle.as_duration(), deadline.as_duration());
        if settle > limits::MAX_ROLLOUT_TIME || deadline > limits::MAX_ROLLOUT_TIME {
            return invalid("the times of a rollout are at most 1 day");
        }
        if deadline <= settle {
            return invalid("the deadline for a node must be longer than the time to settle");
        }
        if *max_unavailable == 0 || *canaries == Some(0) {
            return invalid(
                "a rollout disrupts at least one node at a time, and has no canaries or at least one",
            );
        }
        let RolloutOptions { windows, checks, .. } = &start.options;
        let is_long = |texts: &Vec<String>| {
            texts.len() > limits::MAX_ROLLOUT_CONDITIONS
                || texts.iter().any(|text| text.len() > limits::MAX_ROLLOUT_CONDITION)
        };
        if is_long(windows) || is_long(checks) {
            return invalid(
                "a rollout has at most 8 maintenance windows and 8 checks, each of at most 512 bytes",
            );
        }
        Ok(())
    }

    pub(crate) fn control_rollout(
        &mut self,
        at: ApplyContext,
        control: &ControlRollout,
    ) -> Result<Outcome, Refusal> {
        self.authorize_actor(&control.by, OperatorMethod::ControlRollout)?;
        let is_repeated =
            matches!(control.action, RolloutAction::Abort { .. })
                && self.rollouts.ended.iter().any(|ended| {
                    ended.id == control.rollout && ended.phase == RolloutPhase::Aborted
                });
        if is_repeated {
            return Ok(Outcome::Unchanged);
        }
        self.change_rollout(control.rollout, |rollout| rollout.control(at, &control.action))
    }

    pub(crate) fn step_rollout(
        &mut self,
        at: ApplyContext,
        step: &StepRollout,
    ) -> Result<Outcome, Refusal> {
        if let RolloutStep::Grant { node, .. } = &step.step {
            self.check_grant(node)?;
        }
        self.change_rollout(step.rollout, |rollout| rollout.step(at, &step.step))
    }

    /// Refuses the slot to a second control-plane node, and to more workers than the options allow.
    fn check_grant(&self, node: &NodeId) -> Result<(), Refusal> {
        let Some(rollout) = self.rollout() else { return Ok(()) };
        let others: Vec<_> = rollout.disrupted().filter(|other| other.node != *node).collect();
        let max = if self.is_control_plane(node) { 1 } else { rollout.options.max_unavailable };
        let is_full = u32::try_from(others.len()).is_ok_and(|others| others >= max);
        if is_full || others.iter().any(|other| self.is_control_plane(&other.node)) {
            return Err(refuse(RefusalKind::NotNow, "another node holds the disruption slot"));
        }
        Ok(())
    }

    /// Frees the slot of a removed node.
    pub(crate) fn remove_from_rollout(&mut self, at: ApplyContext, node: &NodeId) {
        let Some(id) = self.rollout().map(|rollout| rollout.id) else { return };
        let removed = self.change_rollout(id, |rollout| {
            let found = rollout.node(node)?;
            if found.progress != NodeProgress::Done {
                found.set(at, NodeProgress::Skipped);
            }
            Ok(())
        });
        removed.ok(); // it may not be part of the rollout
    }

    /// Changes the current rollout if it has this id, and ends it if it is over.
    fn change_rollout(
        &mut self,
        id: LogIndex,
        change: impl FnOnce(&mut Rollout) -> Result<(), Refusal>,
    ) -> Result<Outcome, Refusal> {
        let current = self.rollouts.current.as_ref().filter(|rollout| rollout.id == id);
        let current = current.ok_or_else(|| {
            refuse(
                RefusalKind::Stale,
                format!("rollout {id} is over; see `musterctl rollout list`"),
            )
        })?;
        let mut changed = Rollout::clone(current);
        change(&mut changed)?;
        if changed == **current {
            return Ok(Outcome::Unchanged);
        }
        if changed.is_over() {
            if changed.phase != RolloutPhase::Aborted {
                changed.phase = RolloutPhase::Finished;
            }
            self.rollouts.end(changed);
        } else {
            self.rollouts.current = Some(Arc::new(changed));
        }
        Ok(Outcome::Done)
    }
}

impl Rollouts {
    /// Moves the current rollout to the ended ones, and drops the oldest beyond the limits.
    fn end(&mut self, rollout: Rollout) {
        self.current = None;
        self.ended.push_back(Arc::new(rollout));
        let nodes =
            |ended: &VecDeque<Arc<Rollout>>| ended.iter().map(|r| r.nodes.len()).sum::<usize>();
        while self.ended.len() > limits::MAX_ROLLOUTS
            || self.ended.len() > 1 && nodes(&self.ended) > limits::MAX_ROLLOUT_NODES
        {
            self.ended.pop_front();
        }
    }
}

impl RolloutNode {
    fn set(&mut self, at: ApplyContext, progress: NodeProgress) {
        if self.progress != progress {
            (self.progress, self.since) = (progress, at.now);
        }
    }
}

impl Rollout {
    fn node(&mut self, node: &NodeId) -> Result<&mut RolloutNode, Refusal> {
        let found = self.nodes.iter_mut().find(|found| found.node == *node);
        found.ok_or_else(|| {
            let message = format!("node {} is not part of the rollout", node.short());
            refuse(RefusalKind::NotAMember, message)
        })
    }

    fn control(&mut self, at: ApplyContext, action: &RolloutAction) -> Result<(), Refusal> {
        let is_aborted = self.phase == RolloutPhase::Aborted;
        match action {
            RolloutAction::Abort { force } => {
                self.phase = RolloutPhase::Aborted;
                for node in self.nodes.iter_mut().filter(|node| *force && node.is_disrupted()) {
                    node.set(at, NodeProgress::Abandoned);
                }
            }
            _ if is_aborted => {
                return Err(refuse(
                    RefusalKind::Conflict,
                    "the rollout is aborted; start another one",
                ));
            }
            RolloutAction::Pause => {
                if self.phase == RolloutPhase::Running {
                    self.phase = RolloutPhase::Paused(Pause::ByOperator);
                }
            }
            RolloutAction::Resume => self.phase = RolloutPhase::Running,
            RolloutAction::Retry => {
                for node in &mut self.nodes {
                    if matches!(node.progress, NodeProgress::Failed { .. }) {
                        node.set(at, NodeProgress::Waiting);
                    }
                }
                self.phase = RolloutPhase::Running;
            }
            RolloutAction::Skip { node } => {
                let found = self.node(node)?;
                match found.progress {
                    NodeProgress::Waiting | NodeProgress::Failed { .. } => {
                        found.set(at, NodeProgress::Skipped);
                    }
                    NodeProgress::Skipped => {}
                    NodeProgress::Disrupted { .. }
                    | NodeProgress::Done
                    | NodeProgress::Abandoned => {
                        return Err(refuse(
                            RefusalKind::Stale,
                            "the node is disrupted already; only one that waits or has failed can be skipped",
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    fn step(&mut self, at: ApplyContext, step: &RolloutStep) -> Result<(), Refusal> {
        match step {
            RolloutStep::Grant { node, instance } => {
                let runs = self.phase == RolloutPhase::Running;
                let found = self.node(node)?;
                let granted = NodeProgress::Disrupted { instance: *instance };
                if found.progress != granted {
                    if !runs || found.progress != NodeProgress::Waiting {
                        return Err(refuse(
                            RefusalKind::Stale,
                            "the node does not wait for the slot",
                        ));
                    }
                    found.set(at, granted);
                }
            }
            RolloutStep::Settle { node, granted_at, failure } => {
                self.settle(at, (node, *granted_at), failure.as_deref())?;
            }
            RolloutStep::Halt { reason } => {
                if self.phase == RolloutPhase::Running {
                    let reason = bounded(reason);
                    self.phase = RolloutPhase::Paused(Pause::ByLeader { reason });
                }
            }
        }
        Ok(())
    }

    fn settle(
        &mut self,
        at: ApplyContext,
        (node, granted_at): (&NodeId, UnixMillis),
        failure: Option<&str>,
    ) -> Result<(), Refusal> {
        let found = self.node(node)?;
        if !found.is_disrupted() || found.since != granted_at {
            return Err(refuse(
                RefusalKind::Stale,
                "the node does not hold the slot, or got it again",
            ));
        }
        found.set(
            at,
            match failure {
                None => NodeProgress::Done,
                Some(reason) => NodeProgress::Failed { reason: bounded(reason) },
            },
        );
        let count = |progress: &NodeProgress| {
            self.nodes.iter().filter(|node| node.progress == *progress).count()
        };
        let has_canaries = |canaries: u32| {
            failure.is_none()
                && u32::try_from(count(&NodeProgress::Done)).is_ok_and(|done| done == canaries)
        };
        let pause = if failure.is_some() {
            Some(Pause::Failed { node: *node })
        } else {
            let reached = self.options.canaries.is_some_and(has_canaries);
            (reached && count(&NodeProgress::Waiting) > 0).then_some(Pause::Canaries)
        };
        if let Some(pause) = pause.filter(|_| self.phase == RolloutPhase::Running) {
            self.phase = RolloutPhase::Paused(pause);
        }
        Ok(())
    }
}

/// Makes a text of another node one line of bounded length.
fn bounded(text: &str) -> String {
    sanitize_within(text, limits::MAX_ROLLOUT_REASON)
}
