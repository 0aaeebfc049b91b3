//! Rollouts that wait for their maintenance window while a later one runs. Each continues when that one is over.
//!
//! Replicas may have different time zone data. So the proposer checks that the window is closed, and `apply` that no
//! node is disrupted.

use std::sync::Arc;

use muster_types::UnixMillis;

use super::{Disruption, PauseReason, Rollout, RolloutPhase, window};
use crate::command::{ControlRollout, RolloutAction, StartRollout};
use crate::feature_level::SLOT_HOLDS;
use crate::{ClusterState, CommandOutcome, CommandRefusal, RefusalKind};

/// Maximum number of deferred rollouts. There are several if the window of an overtaking one closes too.
const MAX_DEFERRED: usize = 4;

impl Rollout {
    /// Returns true if it disrupts no node, and will not before its window opens.
    pub fn awaits_window(&self, now: UnixMillis) -> bool {
        self.is_idle() && window::closed(&self.options.windows, now).is_some()
    }

    fn is_idle(&self) -> bool {
        self.phase == RolloutPhase::Running
            && self.unavailable().next().is_none()
            && !self.must_reencrypt()
    }

    /// Returns what both would change. The plan of the earlier one would no longer hold.
    const fn common_subject(&self, other: &Disruption) -> Option<&'static str> {
        match (&self.disruption, other) {
            (Disruption::Rotate { .. }, Disruption::Rotate { .. }) => Some("keys"),
            (own, other) if own.is_switch() && other.is_switch() => Some("the release"),
            _ => None,
        }
    }

    fn conflict(&self, detail: &str) -> CommandRefusal {
        let message = format!(
            "rollout {} by {} is not over{detail}; see `musterctl rollout status`, or end it with \
             `musterctl rollout abort`",
            self.id, self.created_by
        );
        CommandRefusal::new(RefusalKind::Conflict, message)
    }
}

impl ClusterState {
    /// The rollouts that the current one has overtaken, oldest first.
    pub fn deferred_rollouts(&self) -> &[Arc<Rollout>] {
        &self.rollouts.deferred
    }

    /// The rollouts that are not over: the deferred ones, and the current one.
    pub fn open_rollouts(&self) -> impl DoubleEndedIterator<Item = &Arc<Rollout>> {
        self.deferred_rollouts().iter().chain(self.rollout())
    }

    /// Checks a start as its proposer must. It overtakes only a rollout that waits for its window, and only if it
    /// need not wait itself.
    pub fn check_start_at(
        &self,
        start: &StartRollout,
        now: UnixMillis,
    ) -> Result<(), CommandRefusal> {
        if let Some(current) = self.rollout()
            && (!current.awaits_window(now)
                || window::closed(&start.options.windows, now).is_some())
        {
            return Err(current.conflict(""));
        }
        self.planned_rollout(start).map(drop)
    }

    /// Pauses or aborts a deferred rollout. Returns `None` for any other rollout or action.
    pub(super) fn control_deferred(&mut self, control: &ControlRollout) -> Option<CommandOutcome> {
        let (level, deferred) = (self.feature_level(), &mut self.rollouts.deferred);
        let place = deferred.iter().position(|rollout| rollout.id == control.rollout)?;
        match control.action {
            RolloutAction::Pause if deferred[place].phase != RolloutPhase::Running => {
                return Some(CommandOutcome::Unchanged);
            }
            RolloutAction::Pause => {
                Arc::make_mut(&mut deferred[place]).phase =
                    RolloutPhase::Paused(PauseReason::ByOperator);
            }
            // It disrupts no node, so it is over at once.
            RolloutAction::Abort { .. } => {
                let aborted = Arc::unwrap_or_clone(deferred.remove(place));
                self.rollouts.end(Rollout { phase: RolloutPhase::Aborted, ..aborted }, level);
            }
            RolloutAction::Resume
            | RolloutAction::Retry
            | RolloutAction::Skip { .. }
            | RolloutAction::SkipPod { .. } => {
                return None;
            }
        }
        Some(CommandOutcome::Done)
    }

    /// Refuses a start unless the current rollout, if any, can be deferred.
    pub(super) fn check_deferral(&self, start: &StartRollout) -> Result<(), CommandRefusal> {
        let Some(current) = self.rollout() else { return Ok(()) };
        if self.feature_level() < SLOT_HOLDS
            || current.options.windows.is_empty()
            || !current.is_idle()
            || self.deferred_rollouts().len() >= MAX_DEFERRED
        {
            return Err(current.conflict(""));
        }
        for open in self.open_rollouts() {
            if let Some(subject) = open.common_subject(&start.disruption) {
                return Err(open.conflict(&format!(", and changes {subject} too")));
            }
        }
        Ok(())
    }
}
