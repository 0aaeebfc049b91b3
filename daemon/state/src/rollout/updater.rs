//! The end of a drain for a machine's own updater. No order stops an updater that was allowed to reboot. So the log
//! decides between that permission and the deadline: the first one excludes the other.

use muster_types::{LogIndex, NodeId, UnixMillis};

use super::{Disruption, NOT_DRAINED, Rollout, RolloutPhase};
use crate::command::{RolloutStep, StepRollout};
use crate::feature_level::SLOT_HOLDS;
use crate::{ClusterState, CommandOutcome, CommandRefusal, RefusalKind};

impl ClusterState {
    /// Returns true if the current rollout is an updater's, and these rules apply to it.
    pub(super) fn serves_updater(&self) -> bool {
        self.feature_level() >= SLOT_HOLDS
            && self.rollout().is_some_and(|it| it.disruption == Disruption::RestartMachine)
    }

    /// Returns true if the updater of this rollout has the slot, and certainly no permission to reboot.
    fn updater_awaits_permission(&self, rollout: LogIndex) -> bool {
        self.rollouts.unpermitted == Some(rollout)
    }

    pub(super) fn permit_reboot(
        &mut self,
        rollout: LogIndex,
        node: &NodeId,
    ) -> Result<CommandOutcome, CommandRefusal> {
        let awaits = self.updater_awaits_permission(rollout);
        let is_aborted = self.rollout().is_some_and(|it| it.phase == RolloutPhase::Aborted);
        if !self.holds_slot(node, rollout) || awaits && is_aborted {
            let message = "the rollout of this node has ended; see `musterctl rollout list`";
            return Err(CommandRefusal::new(RefusalKind::Stale, message));
        }
        self.rollouts.unpermitted = None;
        Ok(if awaits { CommandOutcome::Done } else { CommandOutcome::Unchanged })
    }

    /// Refuses to end the drain for an updater that may reboot.
    pub(super) fn check_drain_end(&self, step: &StepRollout) -> Result<(), CommandRefusal> {
        if let RolloutStep::FreeSlot { failure: Some(why), .. } = &step.step
            && why.starts_with(NOT_DRAINED)
            && self.serves_updater()
            && !self.updater_awaits_permission(step.rollout)
        {
            return Err(CommandRefusal::new(RefusalKind::Stale, "the updater may reboot by now"));
        }
        Ok(())
    }

    /// Returns the step that takes the slot from an updater without permission: at the deadline, or after an abort.
    /// `waiting_for`: the last condition of its node.
    pub(super) fn updater_drain_end(
        &self,
        rollout: &Rollout,
        waiting_for: impl FnOnce(&NodeId) -> Option<String>,
        now: UnixMillis,
    ) -> Option<RolloutStep> {
        let holder =
            rollout.disrupted().next().filter(|_| self.updater_awaits_permission(rollout.id))?;
        let held = now.saturating_duration_since(holder.since);
        let end = match rollout.phase {
            RolloutPhase::Aborted => "abort",
            _ if held > rollout.options.deadline.as_duration() => "deadline",
            _ => return None,
        };
        let why = waiting_for(&holder.node).map(|why| format!("; it waited for {why}"));
        let failure = format!(
            "{NOT_DRAINED} and allowed to reboot before the {end}{}",
            why.unwrap_or_default()
        );
        Some(RolloutStep::FreeSlot {
            node: holder.node,
            granted_at: holder.since,
            failure: Some(failure),
        })
    }
}
