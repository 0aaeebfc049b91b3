//! The disruption slot as the one lock of the control plane. Rollouts hold it through their nodes, and operators'
//! calls through a [`SlotHold`]. [`ClusterState::may_disrupt`] decides for both.
//!
//! A hold begins before its call acts, and ends with evidence that the unit works again, or with the node's removal.

use std::time::Duration;

use muster_types::{NodeId, UnixMillis};
use serde::{Deserialize, Serialize};

use super::{HoldPhase, NodeProgress, RolloutPhase, SlotOperation};
use crate::command::{SlotChange, TakeSlot};
use crate::feature_level::SLOT_HOLDS;
use crate::{ApplyContext, ClusterState, CommandOutcome, CommandRefusal, RefusalKind, limits};

/// Time after which a call must act no more, and after which a unit that has not returned is away.
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(30);

/// Time in which an order has its effect. etcd is killed three seconds after its stop.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of calls that act on one node. Of the other holds, a node has one for each unit.
const MAX_CALLS: usize = 32;

/// The claim of an operator's call to the disruption slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotHold {
    /// As in [`TakeSlot`].
    pub nonce: u64,
    pub node: NodeId,
    pub operation: SlotOperation,
    pub phase: HoldPhase,
    /// Time at which the call took the slot.
    #[serde(rename = "since_ms")]
    pub since: UnixMillis,
    /// As the audit log names the actor.
    pub by: String,
}

impl SlotHold {
    /// Returns true while the unit may still go down.
    pub const fn is_pending(&self) -> bool {
        matches!(self.phase, HoldPhase::Acting | HoldPhase::Expired)
    }

    /// Decides the next change. `works`: the unit has served after this hold was read. `age`: time in this phase.
    pub fn next_change(&self, works: bool, age: Duration) -> Option<SlotChange> {
        let nonce = self.nonce;
        if works && !self.is_pending() {
            return Some(SlotChange::Free { nonce });
        }
        let (limit, phase) = match self.phase {
            HoldPhase::Acting => (HOLD_TIMEOUT, HoldPhase::Expired),
            HoldPhase::Expired => (EFFECT_TIMEOUT, HoldPhase::Away),
            HoldPhase::Returning => (HOLD_TIMEOUT, HoldPhase::Away),
            HoldPhase::Away => return None,
        };
        (age > limit).then_some(SlotChange::Advance { nonce, phase })
    }
}

/// A disruption that is about to begin.
#[derive(Debug, Clone, Copy)]
pub enum SlotClaim<'a> {
    /// The current rollout's disruption of a node.
    Rollout { node: NodeId },
    /// An operator's call. `accepts_outage`: the operator has confirmed that etcd may lose its majority.
    Call { node: NodeId, operation: &'a SlotOperation, accepts_outage: bool },
    /// A disruption of the whole control plane.
    Cluster,
}

impl SlotClaim<'_> {
    /// The node that is disrupted; `None` for all.
    pub const fn node(&self) -> Option<NodeId> {
        match self {
            Self::Rollout { node } | Self::Call { node, .. } => Some(*node),
            Self::Cluster => None,
        }
    }

    /// Returns true if the disruption must wait for this hold. A call about the holder itself may be its repair.
    pub fn waits_for(&self, hold: &SlotHold) -> bool {
        let acts = hold.is_pending();
        match *self {
            Self::Cluster => acts,
            Self::Rollout { node } => acts || hold.node != node,
            Self::Call { node, operation, accepts_outage } => {
                let needs_unit = *operation == SlotOperation::Defragment
                    || hold.phase == HoldPhase::Returning && !accepts_outage;
                hold.node != node
                    && (acts || needs_unit && hold.operation.unit() == operation.unit())
            }
        }
    }
}

impl TakeSlot {
    /// The disruption that it asks for.
    pub const fn claim(&self) -> SlotClaim<'_> {
        let Self { node, operation, accepts_outage, .. } = self;
        SlotClaim::Call { node: *node, operation, accepts_outage: *accepts_outage }
    }
}

fn taken_by_rollout(reason: &str) -> CommandRefusal {
    let rule = "only one control-plane node may be away at a time";
    let message = format!("{reason}, and {rule}; see `musterctl rollout status`");
    CommandRefusal::new(RefusalKind::NotNow, message)
}

impl ClusterState {
    /// Decides if a disruption may begin, as far as other disruptions are concerned. Only an observation shows failures.
    pub fn may_disrupt(&self, claim: SlotClaim<'_>) -> Result<(), CommandRefusal> {
        // A restore may take over from one whose source has died.
        if claim.node().is_some() {
            self.check_no_restore()?;
        }
        if claim.node().is_some_and(|node| !self.is_control_plane(&node)) {
            return Ok(());
        }
        self.check_rollout_holder(claim.node())?;
        if let Some(hold) = self.slot_holds().iter().find(|hold| claim.waits_for(hold)) {
            let message = format!(
                "only one control-plane node may be away at a time, and {}",
                self.describe_hold(hold)
            );
            return Err(CommandRefusal::new(RefusalKind::NotNow, message));
        }
        match claim {
            // A removal changes the number of voters, and has its own check.
            SlotClaim::Call { node, operation, accepts_outage: false }
                if operation.affects_etcd()
                    && !matches!(operation, SlotOperation::Remove | SlotOperation::Demote) =>
            {
                self.check_held_majority(&node)
            }
            _ => Ok(()),
        }
    }

    /// Refuses the removal of this control-plane node while another one is being disrupted.
    pub fn check_slot(&self, node: &NodeId) -> Result<(), CommandRefusal> {
        let operation = &SlotOperation::Remove;
        self.may_disrupt(SlotClaim::Call { node: *node, operation, accepts_outage: true })?;
        if self.feature_level() < SLOT_HOLDS { self.check_next_grant(node) } else { Ok(()) }
    }

    /// Refuses a disruption that takes no hold while a rollout has another control-plane node in the slot, or may
    /// have at any moment. Reads maintenance windows, so `apply` must not call it.
    pub fn check_slot_at(&self, node: &NodeId, now: UnixMillis) -> Result<(), CommandRefusal> {
        if !self.is_control_plane(node) || self.rollout().is_none_or(|it| it.awaits_window(now)) {
            return Ok(());
        }
        self.check_rollout_holder(Some(*node))?;
        self.check_next_grant(node)
    }

    /// The holds of operators' calls, oldest first.
    pub fn slot_holds(&self) -> &[SlotHold] {
        &self.rollouts.holds
    }

    /// Returns true if a call has taken this node's etcd away, or may at any moment.
    pub fn is_etcd_held(&self, node: &NodeId) -> bool {
        self.slot_holds().iter().any(|hold| hold.node == *node && hold.operation.affects_etcd())
    }

    /// Returns true if a call may perform this operation now.
    pub fn is_acting(&self, node: &NodeId, operation: &SlotOperation) -> bool {
        self.slot_holds().iter().any(|hold| {
            (&hold.node, &hold.operation, hold.phase) == (node, operation, HoldPhase::Acting)
        })
    }

    /// Returns true while a removal, a demotion or a reset may take this node's member from etcd.
    pub(crate) fn is_leaving_etcd(&self, node: &NodeId) -> bool {
        let runs = self.rollout().is_some_and(|rollout| rollout.phase == RolloutPhase::Running);
        runs && self.power_action_of(node).is_some()
            || self.is_acting(node, &SlotOperation::Remove)
            || self.is_acting(node, &SlotOperation::Demote)
    }

    /// Describes a hold, with the next step. Reads well after "waits, because".
    pub fn describe_hold(&self, hold: &SlotHold) -> String {
        let (name, unit, by) = (self.name_or_id(&hold.node), hold.operation.unit(), &hold.by);
        let (verb, noun) = match hold.operation {
            SlotOperation::Stop { .. } => ("stopping", "stop"),
            SlotOperation::Restart { .. } => ("restarting", "restart"),
            SlotOperation::Defragment => ("defragmenting", "defragmentation"),
            SlotOperation::Remove => ("removing", "unfinished removal"),
            SlotOperation::Demote => ("removing", "unfinished demotion"),
            SlotOperation::ChangeNetwork => ("changing the network of", "change of network"),
        };
        if hold.phase != HoldPhase::Away {
            return format!("{by} is {verb} the {unit} of {name} (`musterctl audit`)");
        }
        let next = match hold.operation {
            SlotOperation::Stop { .. } => format!("service start {unit} -n {name}"),
            SlotOperation::Remove => format!("node remove {name}"),
            SlotOperation::Demote => format!("node demote {name}"),
            _ => format!("logs {unit} -n {name}"),
        };
        format!(
            "the {unit} of {name} does not answer since its {noun} by {by} (`musterctl {next}`)"
        )
    }

    /// Refuses while the rollout disrupts a control-plane node other than `node`; without one, any node.
    fn check_rollout_holder(&self, node: Option<NodeId>) -> Result<(), CommandRefusal> {
        let Some(rollout) = self.rollout() else { return Ok(()) };
        let holder = match node {
            Some(node) => self.disrupted_control_plane().filter(|holder| *holder != node),
            None => rollout.disrupted().next().map(|holder| holder.node),
        };
        let Some(name) = holder.map(|holder| self.name_or_id(&holder)) else { return Ok(()) };
        Err(taken_by_rollout(&format!("rollout {} disrupts {name} now", rollout.id)))
    }

    /// Refuses while the rollout may give the slot to a control-plane node other than this one.
    fn check_next_grant(&self, node: &NodeId) -> Result<(), CommandRefusal> {
        let running = self.rollout().filter(|rollout| {
            rollout.phase == RolloutPhase::Running
                && self.is_control_plane(node)
                && !self.holds_slot(node, rollout.id)
        });
        let Some(rollout) = running else { return Ok(()) };
        let mut waiting = rollout.nodes.iter().filter(|it| it.progress == NodeProgress::Waiting);
        let next = waiting.find(|other| other.node != *node && self.is_control_plane(&other.node));
        let Some(name) = next.map(|next| self.name_or_id(&next.node)) else { return Ok(()) };
        Err(taken_by_rollout(&format!(
            "rollout {} may disrupt {name} at any moment (`musterctl rollout pause`)",
            rollout.id
        )))
    }

    /// Refuses to take a further member of etcd away if no majority would remain.
    fn check_held_majority(&self, node: &NodeId) -> Result<(), CommandRefusal> {
        let holds = self.slot_holds().iter();
        let others = holds.filter(|hold| hold.node != *node && hold.operation.affects_etcd());
        let others: Vec<_> = others.map(|hold| self.describe_hold(hold)).collect();
        let remains = |voter: &NodeId| voter != node && !self.is_etcd_held(voter);
        if others.is_empty() || self.etcd().has_majority(remains) {
            return Ok(());
        }
        let (name, others) = (self.name_or_id(node), others.join("; "));
        let message = format!("without {name}, etcd would have no majority; {others}");
        Err(CommandRefusal::new(RefusalKind::QuorumAtRisk, message))
    }

    pub(crate) fn change_slot(
        &mut self,
        at: ApplyContext,
        change: &SlotChange,
    ) -> Result<CommandOutcome, CommandRefusal> {
        let holds = &mut self.rollouts.holds;
        match *change {
            SlotChange::Take(ref take) => return self.take_slot(at, take),
            SlotChange::PermitReboot { rollout, node } => {
                return self.permit_reboot(rollout, &node);
            }
            SlotChange::Advance { nonce, phase } => {
                let found = holds.iter_mut().find(|it| it.nonce == nonce && it.phase < phase);
                let Some(hold) = found else { return Ok(CommandOutcome::Unchanged) };
                hold.phase = phase;
                if hold.is_pending() {
                    return Ok(CommandOutcome::Done);
                }
                let (node, unit) = (hold.node, hold.operation.unit().to_owned());
                // It replaces the earlier holds of that unit: the same evidence ends them.
                holds.retain(|other| {
                    other.nonce == nonce
                        || other.is_pending()
                        || (other.node, other.operation.unit()) != (node, &unit)
                });
            }
            SlotChange::Free { nonce } => {
                let found = holds.iter().position(|hold| hold.nonce == nonce);
                let Some(position) = found else { return Ok(CommandOutcome::Unchanged) };
                holds.remove(position);
            }
        }
        Ok(CommandOutcome::Done)
    }

    fn take_slot(
        &mut self,
        at: ApplyContext,
        take: &TakeSlot,
    ) -> Result<CommandOutcome, CommandRefusal> {
        if self.slot_holds().iter().any(|hold| hold.nonce == take.nonce) {
            return Ok(CommandOutcome::Unchanged);
        }
        let name = &self.require_control_plane(&take.node)?.name;
        if take.operation.unit().len() > limits::MAX_NAME {
            let message = "a unit has a name of at most 63 bytes";
            return Err(CommandRefusal::new(RefusalKind::Invalid, message));
        }
        let acting = self.slot_holds().iter().filter(|hold| hold.is_pending());
        if acting.filter(|hold| hold.node == take.node).count() >= MAX_CALLS {
            let message = format!("too many calls act on {name}; try again in a minute");
            return Err(CommandRefusal::new(RefusalKind::Full, message));
        }
        self.may_disrupt(take.claim())?;
        let hold = SlotHold {
            nonce: take.nonce,
            node: take.node,
            operation: take.operation.clone(),
            phase: HoldPhase::Acting,
            since: at.now,
            by: self.actor_name(&take.by),
        };
        self.rollouts.holds.push(hold);
        Ok(CommandOutcome::Done)
    }
}
