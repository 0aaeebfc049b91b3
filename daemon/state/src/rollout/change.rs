//! The effect of each command about rollouts.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_messages::OperatorMethod;
use muster_types::text::sanitize_within;
use muster_types::{LogIndex, NodeId, UnixMillis};

use super::{
    AwaitedPods, Disruption, DrainPolicy, NOT_DRAINED, NodeProgress, PauseReason, Rollout,
    RolloutNode, RolloutOptions, RolloutPhase, Rollouts, SlotClaim,
};
use crate::command::{ControlRollout, RolloutAction, RolloutStep, StartRollout, StepRollout};
use crate::{
    ApplyContext, AuditActor, ClusterState, CommandOutcome, CommandRefusal, RefusalKind, limits,
};

fn refuse(kind: RefusalKind, message: impl Into<String>) -> CommandRefusal {
    CommandRefusal::new(kind, message)
}

impl ClusterState {
    pub(crate) fn start_rollout(
        &mut self,
        at: ApplyContext,
        start: &StartRollout,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&start.by, start.disruption.required_method())?;
        if self.rollouts().any(|rollout| rollout.nonce == start.nonce) {
            return Ok(CommandOutcome::Unchanged);
        }
        let planned = Rollout { id: at.index, ..self.planned_rollout(start)? };
        if let (Disruption::Rotate { keys, .. }, Some(new)) =
            (&start.disruption, &start.replacement)
        {
            self.begin_rotation(keys, new);
        }
        let overtaken = self.rollouts.current.replace(Arc::new(planned));
        self.rollouts.deferred.extend(overtaken);
        Ok(CommandOutcome::Done)
    }

    /// Returns the rollout that a command starts, without an id.
    pub fn planned_rollout(&self, start: &StartRollout) -> Result<Rollout, CommandRefusal> {
        self.check_deferral(start)?;
        self.check_start(start)?;
        if matches!(start.disruption, Disruption::Reset { .. }) {
            self.check_reset(&start.nodes)?;
        }
        let node = |(at, node): (usize, &NodeId)| RolloutNode {
            node: *node,
            progress: NodeProgress::Waiting,
            since: self.now(),
            domain: start.domains.get(at).copied().unwrap_or_default(),
            needs_drain: start.drains.get(at) == Some(&true),
        };
        let mut nodes: Vec<_> = start.nodes.iter().enumerate().map(node).collect();
        nodes.sort_by_key(|node| (!self.is_control_plane(&node.node), node.domain));
        let mut disruption = start.disruption.clone();
        if let Disruption::Rotate { keys, phase, .. } = &mut disruption {
            *phase = self.check_rotation(keys, start.replacement.as_ref())?;
            nodes = self.every_user_of(keys, &nodes);
        }
        Ok(Rollout {
            id: LogIndex::default(),
            nonce: start.nonce,
            disruption,
            options: start.options.clone(),
            created_at: self.now(),
            created_by: self.actor_name(&start.by),
            phase: RolloutPhase::Running,
            nodes,
            has_reencrypted: false,
            stage: start.stage.filter(|_| start.disruption.is_switch()),
            converges: self.is_convergence(start),
            left_out: self.left_out(start),
            pods: AwaitedPods::default(),
        })
    }

    /// The slot of a node that is reset is free before it has joined again, so nothing would keep the cluster from
    /// losing all its nodes.
    fn check_reset(&self, nodes: &[NodeId]) -> Result<(), CommandRefusal> {
        match nodes {
            [node] if self.control_plane_ids() == [*node].into() => Err(refuse(
                RefusalKind::LastControlPlane,
                "the last control-plane node cannot be reset; join another one first",
            )),
            [_] => Ok(()),
            _ => Err(refuse(
                RefusalKind::Invalid,
                "reset one node at a time, and wait until it has joined again",
            )),
        }
    }

    fn check_start(&self, start: &StartRollout) -> Result<(), CommandRefusal> {
        let invalid = |message: &str| Err(refuse(RefusalKind::Invalid, message));
        if let Disruption::RestartUnit { unit } = &start.disruption
            && (unit.is_empty() || unit.len() > limits::MAX_NAME)
        {
            return invalid("a unit has a name of at most 63 bytes");
        }
        if let Disruption::Reboot { os: Some(os) } = &start.disruption
            && !is_argument(os)
        {
            return invalid("an operating system is named by one word: a version or an image");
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
        let by_itself = matches!(start.by, AuditActor::Node(node) if start.nodes == [node]);
        if by_itself != start.disruption.is_routine() {
            return Err(refuse(
                RefusalKind::NotAllowed,
                "a node may announce the restart of its own machine or kubelet, and nobody else may",
            ));
        }
        if self.is_convergence(start) && (start.nodes.len() > 1 || self.rollout().is_some()) {
            return Err(refuse(
                RefusalKind::Conflict,
                "the cluster upgrades one node at a time by itself, and overtakes no rollout",
            ));
        }
        if let Disruption::Upgrade { release } = &start.disruption {
            self.check_upgrade(release, &start.nodes)?;
        }
        let RolloutOptions { settle, deadline, max_unavailable, canaries, .. } = &start.options;
        let (settle, deadline) = (settle.as_duration(), deadline.as_duration());
        if settle > limits::MAX_ROLLOUT_TIME || deadline > limits::MAX_ROLLOUT_TIME {
            return invalid(&format!(
                "--settle is {settle:?} and --deadline {deadline:?}; each may be at most 1 day"
            ));
        }
        if deadline <= settle {
            return invalid(&format!(
                "the deadline of {deadline:?} must be longer than the time to settle, {settle:?}; raise --deadline"
            ));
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
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&control.by, OperatorMethod::ControlRollout)?;
        let is_repeated =
            matches!(control.action, RolloutAction::Abort { .. })
                && self.rollouts.ended.iter().any(|ended| {
                    ended.id == control.rollout && ended.phase == RolloutPhase::Aborted
                });
        let continues = matches!(control.action, RolloutAction::Resume | RolloutAction::Retry);
        if is_repeated || continues && self.has_next_phase(control.rollout) {
            return Ok(CommandOutcome::Unchanged);
        }
        if let Some(rollout) = self.rollout().filter(|_| continues) {
            self.authorize_actor(&control.by, rollout.disruption.required_method())?;
        }
        if let Some(outcome) = self.control_deferred(control) {
            return Ok(outcome);
        }
        self.change_rollout(at, control.rollout, |rollout| rollout.control(at, &control.action))
    }

    pub(crate) fn step_rollout(
        &mut self,
        at: ApplyContext,
        step: &StepRollout,
    ) -> Result<CommandOutcome, CommandRefusal> {
        if let RolloutStep::Grant { node, .. } = &step.step {
            self.check_grant(node)?;
            self.may_disrupt(SlotClaim::Rollout { node: *node })?;
        }
        self.check_drain_end(step)?;
        let serves_updater = self.serves_updater();
        let outcome = self.change_rollout(at, step.rollout, |rollout| {
            rollout.step(at, &step.step)?;
            rollout.end_unattended(at);
            // No person attends it, and a pause would hold back all other rollouts.
            if serves_updater && matches!(step.step, RolloutStep::FreeSlot { failure: Some(_), .. })
            {
                rollout.phase = RolloutPhase::Aborted;
            }
            Ok(())
        })?;
        let is_granted = matches!(step.step, RolloutStep::Grant { .. });
        if serves_updater && is_granted && outcome == CommandOutcome::Done {
            self.rollouts.unpermitted = Some(step.rollout);
        }
        Ok(outcome)
    }

    /// Refuses the slot to a second control-plane node, and to more workers than the options allow.
    fn check_grant(&self, node: &NodeId) -> Result<(), CommandRefusal> {
        let Some(rollout) = self.rollout() else { return Ok(()) };
        let others: Vec<_> = rollout.disrupted().filter(|other| other.node != *node).collect();
        let max = if self.is_control_plane(node) { 1 } else { rollout.options.max_unavailable };
        let is_full = u32::try_from(others.len()).is_ok_and(|others| others >= max);
        let domain =
            rollout.nodes.iter().find(|found| found.node == *node).map(|found| found.domain);
        let excludes = |other: &&RolloutNode| {
            self.is_control_plane(&other.node) || domain.is_some_and(|own| own != other.domain)
        };
        if is_full || others.iter().any(excludes) {
            return Err(refuse(RefusalKind::NotNow, "another node holds the disruption slot"));
        }
        Ok(())
    }

    /// Pauses the rollout that is running, if any, and the deferred ones.
    pub(crate) fn pause_rollout(&mut self, at: ApplyContext) {
        for deferred in &mut self.rollouts.deferred {
            Arc::make_mut(deferred).phase = RolloutPhase::Paused(PauseReason::ByOperator);
        }
        let Some(id) = self.rollout().map(|rollout| rollout.id) else { return };
        let paused = self.change_rollout(at, id, |one| one.control(at, &RolloutAction::Pause));
        paused.ok(); // it may be aborted
    }

    /// Frees the slot of a removed node.
    pub(crate) fn remove_from_rollout(&mut self, at: ApplyContext, node: &NodeId, is_reset: bool) {
        self.rollouts.holds.retain(|hold| hold.node != *node);
        let Some(id) = self.rollout().map(|rollout| rollout.id) else { return };
        let removed = self.change_rollout(at, id, |rollout| {
            let found = rollout.node(node)?;
            if found.progress != NodeProgress::Done {
                found.set(at, if is_reset { NodeProgress::Done } else { NodeProgress::Skipped });
            }
            Ok(())
        });
        removed.ok(); // it may not be part of the rollout
    }

    /// Continues the last deferred rollout if no other runs, without the nodes that were removed meanwhile.
    fn continue_deferred(&mut self, at: ApplyContext) {
        let Rollouts { current, deferred, .. } = &mut self.rollouts;
        let Some(next) = deferred.pop_if(|_| current.is_none()) else { return };
        *current = Some(Arc::clone(&next));
        for RolloutNode { node, .. } in &next.nodes {
            if self.member(node).is_none() {
                self.remove_from_rollout(at, node, false);
            }
        }
    }

    /// Changes the current rollout if it has this id, and ends it if it is over.
    fn change_rollout(
        &mut self,
        at: ApplyContext,
        id: LogIndex,
        change: impl FnOnce(&mut Rollout) -> Result<(), CommandRefusal>,
    ) -> Result<CommandOutcome, CommandRefusal> {
        let current = self.rollouts.current.as_ref().filter(|rollout| rollout.id == id);
        let current = current.ok_or_else(|| {
            let is_deferred = self.deferred_rollouts().iter().any(|rollout| rollout.id == id);
            let state = if is_deferred { "waits for a later one" } else { "is over" };
            refuse(
                RefusalKind::Stale,
                format!("rollout {id} {state}; see `musterctl rollout list`"),
            )
        })?;
        let mut changed = Rollout::clone(current);
        change(&mut changed)?;
        changed.drop_unneeded_pods();
        if changed == **current {
            return Ok(CommandOutcome::Unchanged);
        }
        changed.pause_for_clients(current);
        self.begin_next_stage(at, &mut changed, &current.phase);
        let continues =
            changed.holds_next_phase() || changed.must_reencrypt() || changed.has_stages_left();
        if changed.is_over() && !continues {
            (self.rollouts.current, self.rollouts.unpermitted) = (None, None);
            changed.pods = AwaitedPods::default();
            if changed.phase != RolloutPhase::Aborted {
                changed.phase = RolloutPhase::Finished;
                self.continue_rotation(at, &changed);
            }
            self.absorb_convergence(&mut changed);
            let level = self.feature_level();
            self.rollouts.end(changed, level);
            self.continue_deferred(at);
        } else {
            self.rollouts.current = Some(Arc::new(changed));
        }
        Ok(CommandOutcome::Done)
    }
}

impl RolloutNode {
    pub(super) fn set(&mut self, at: ApplyContext, progress: NodeProgress) {
        if self.progress != progress {
            (self.progress, self.since) = (progress, at.now);
        }
    }
}

impl Rollout {
    pub(super) fn node(&mut self, node: &NodeId) -> Result<&mut RolloutNode, CommandRefusal> {
        let found = self.nodes.iter_mut().find(|found| found.node == *node);
        found.ok_or_else(|| {
            let message = format!(
                "node {} is not part of the rollout; see `musterctl rollout status`",
                node.short()
            );
            refuse(RefusalKind::NotAMember, message)
        })
    }

    fn control(&mut self, at: ApplyContext, action: &RolloutAction) -> Result<(), CommandRefusal> {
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
                    self.phase = RolloutPhase::Paused(PauseReason::ByOperator);
                }
            }
            RolloutAction::Resume => self.phase = RolloutPhase::Running,
            RolloutAction::Retry => {
                for node in &mut self.nodes {
                    let is_cause = self.phase
                        == RolloutPhase::Paused(PauseReason::OldApiServer { node: node.node });
                    if is_cause || matches!(node.progress, NodeProgress::Failed { .. }) {
                        node.set(at, NodeProgress::Waiting);
                    }
                }
                self.phase = RolloutPhase::Running;
            }
            RolloutAction::SkipPod { pod } => {
                if !self.skip_pods(|_, noted| noted.full_name() == *pod) {
                    return Err(refuse(
                        RefusalKind::Stale,
                        "the rollout waits for no pod of that name; see `musterctl rollout status`",
                    ));
                }
            }
            RolloutAction::Skip { node } if self.returning().any(|(it, _)| it.node == *node) => {
                self.skip_pods(|owner, _| owner == node);
            }
            RolloutAction::Skip { .. } if matches!(self.disruption, Disruption::Rotate { .. }) => {
                return Err(refuse(
                    RefusalKind::Invalid,
                    "a rotation needs every member; start the node, and see `musterctl status` if it stays down",
                ));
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
                            "only a node that waits, is returning or has failed can be skipped; see `musterctl rollout status`",
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    fn step(&mut self, at: ApplyContext, step: &RolloutStep) -> Result<(), CommandRefusal> {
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
            RolloutStep::FreeSlot { node, granted_at, failure } => {
                self.free_slot(at, (node, *granted_at), failure.as_deref())?;
            }
            RolloutStep::Pods(step) => self.step_pods(at.now, step)?,
            RolloutStep::Reencrypt if self.must_reencrypt() => self.has_reencrypted = true,
            RolloutStep::Reencrypt => {
                return Err(refuse(
                    RefusalKind::Stale,
                    "the rollout does not wait for its Secrets",
                ));
            }
            RolloutStep::Halt { reason } => {
                if self.phase == RolloutPhase::Running {
                    let reason = bounded(reason);
                    self.phase = RolloutPhase::Paused(PauseReason::ByLeader { reason });
                }
            }
        }
        Ok(())
    }

    fn free_slot(
        &mut self,
        at: ApplyContext,
        (node, granted_at): (&NodeId, UnixMillis),
        failure: Option<&str>,
    ) -> Result<(), CommandRefusal> {
        let skips = self.options.drain_policy == DrainPolicy::Skip && failure == Some(NOT_DRAINED);
        let found = self.node(node)?;
        if !found.is_disrupted() || found.since != granted_at {
            return Err(refuse(
                RefusalKind::Stale,
                "the node does not hold the slot, or got it again",
            ));
        }
        if skips {
            found.set(at, NodeProgress::Skipped);
            return Ok(());
        }
        found.set(
            at,
            match failure {
                None => NodeProgress::Done,
                Some(reason) => NodeProgress::Failed { reason: bounded(reason) },
            },
        );
        if failure.is_none() && !self.pods.by_node.contains_key(node) {
            self.pause_after_canaries();
        } else if failure.is_some() && self.phase == RolloutPhase::Running {
            self.phase = RolloutPhase::Paused(PauseReason::Failed { node: *node });
        }
        Ok(())
    }
}

/// Makes a text of another node one line of bounded length.
pub(super) fn bounded(text: &str) -> String {
    sanitize_within(text, limits::MAX_ROLLOUT_REASON)
}

/// Returns true for a text that neither a driver nor its shell can take for more than a name.
fn is_argument(text: &str) -> bool {
    text.len() <= limits::MAX_ROLLOUT_CONDITION
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-./:@_~".contains(c))
}
