//! The disruption slot for the duration of an operator's call: a stop, a restart, a defragmentation or a removal.

use std::sync::Arc;
use std::time::Duration;

use muster_state::command::{SlotChange, TakeSlot};
use muster_state::feature_level::SLOT_HOLDS;
use muster_state::rollout::{HOLD_TIMEOUT, HoldPhase, SlotClaim, SlotOperation};
use muster_state::{ClusterState, Command};
use muster_types::NodeId;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use crate::operation_error::OperationError;
use crate::operations::context::{Caller, Operations};
use crate::raft::RaftGroup;
use crate::rollout::holds;
use crate::rollout::observer::RolloutObserver;

/// Time for which a call waits for earlier ones. It leaves half of the caller's time for its own work.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(1);

/// Time for which it waits for a unit that is away. That may have been started a moment ago.
const RETURN_TIMEOUT: Duration = Duration::from_secs(3);

/// Mean interval between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Time for which a reply waits for the change of its hold. That may also follow.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(1);

/// The slot of one call. Dropped before [`Self::begin`], it is freed. Dropped later, the call's effect is unknown, and
/// the slot stays taken until the leader has evidence.
#[must_use]
pub(crate) struct SlotGuard {
    group: RaftGroup,
    /// `None` for a worker, which needs no slot.
    lock: Option<Lock>,
    has_begun: bool,
}

enum Lock {
    Hold { nonce: u64 },
    Flag(OwnedSemaphorePermit),
}

impl SlotGuard {
    /// Checks that the call still has the slot. The disruption must follow at once.
    pub(crate) async fn begin(&mut self) -> Result<(), OperationError> {
        if let Some(Lock::Hold { nonce }) = self.lock {
            let state = self.group.catch_up().await.map_err(not_begun)?;
            let mut holds = state.slot_holds().iter();
            if !holds.any(|hold| hold.nonce == nonce && hold.phase == HoldPhase::Acting) {
                let message = "the call has lost the disruption slot; repeat the command";
                return Err(OperationError::unavailable(message).not_begun());
            }
        }
        self.has_begun = true;
        Ok(())
    }

    /// Ends the call. If it has begun, the unit keeps the slot until it works.
    pub(crate) async fn leave(self, phase: HoldPhase) {
        if !self.has_begun {
            return self.free().await;
        }
        self.end(|nonce| SlotChange::Advance { nonce, phase }).await;
    }

    /// Ends a call that leaves nothing disrupted.
    pub(crate) async fn free(self) {
        self.end(|nonce| SlotChange::Free { nonce }).await;
    }

    async fn end(mut self, change: impl FnOnce(u64) -> SlotChange) {
        // A removal ends its own hold, and this node may be the removed one.
        if let Some(Lock::Hold { nonce }) = self.lock.take()
            && self.group.state().slot_holds().iter().any(|hold| hold.nonce == nonce)
        {
            let proposal = tokio::runtime::Handle::current().spawn(self.propose(change(nonce)));
            timeout(CHANGE_TIMEOUT, proposal).await.ok();
        }
    }

    fn propose(&self, change: SlotChange) -> impl Future<Output = ()> + use<> {
        let group = self.group.clone();
        async move {
            // After a failure, the leader ends the hold.
            group.propose(Command::ChangeSlot(change)).await.ok();
        }
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        match self.lock.take() {
            Some(Lock::Hold { nonce }) if !self.has_begun => {
                runtime.spawn(self.propose(SlotChange::Free { nonce }));
            }
            Some(Lock::Flag(flag)) if self.has_begun => {
                runtime.spawn(async move {
                    sleep(HOLD_TIMEOUT).await;
                    drop(flag);
                });
            }
            _ => {}
        }
    }
}

fn not_begun(error: impl Into<OperationError>) -> OperationError {
    error.into().not_begun()
}

/// Returns the time until which a call waits for earlier ones.
pub(crate) fn queue_deadline(caller: &Caller) -> Instant {
    Instant::now() + caller.time_left().map_or(QUEUE_TIMEOUT, |left| QUEUE_TIMEOUT.min(left / 2))
}

/// Sleeps for a random time, so that two calls that yield to each other do not meet again.
async fn back_off() {
    sleep(RETRY_INTERVAL.mul_f32(2.0 * rand::random::<f32>())).await;
}

impl Operations {
    /// Takes the slot. Observations that decide about the disruption must follow, not precede it.
    pub(crate) async fn take_slot(
        &self,
        caller: &Caller,
        node: NodeId,
        operation: SlotOperation,
        accepts_outage: bool,
    ) -> Result<SlotGuard, OperationError> {
        let nonce = rand::random();
        let deadline = queue_deadline(caller);
        let take = TakeSlot { nonce, node, operation, accepts_outage, by: caller.actor };
        let mut guard = SlotGuard { group: self.group.clone(), lock: None, has_begun: false };
        loop {
            let state = self.wait_for_slot(take.claim(), deadline).await?;
            if !state.is_control_plane(&node) {
                return Ok(guard);
            }
            let refusal = if state.feature_level() < SLOT_HOLDS {
                guard.lock = self.raise_flag(&state, &take).await?.map(Lock::Flag);
                if guard.lock.is_some() {
                    return Ok(guard);
                }
                not_begun(OperationError::unavailable(
                    "another call disrupts a control-plane node, and only one may be away at a time; see \
                     `musterctl audit`",
                ))
            } else {
                guard.lock = Some(Lock::Hold { nonce });
                let command = Command::ChangeSlot(SlotChange::Take(take.clone()));
                let outcome = self.group.propose(command).await;
                match outcome.map_err(not_begun)?.into_result() {
                    Ok(_) => return Ok(guard),
                    Err(refusal) => not_begun(refusal),
                }
            };
            guard.lock = None;
            if Instant::now() >= deadline {
                return Err(refusal);
            }
            back_off().await;
        }
    }

    /// Waits for the calls before this one, but for no rollout. Returns a state that allows the claim.
    pub(crate) async fn wait_for_slot(
        &self,
        claim: SlotClaim<'_>,
        deadline: Instant,
    ) -> Result<Arc<ClusterState>, OperationError> {
        let soon = deadline.min(Instant::now() + RETURN_TIMEOUT);
        loop {
            let state = self.without_returned_holds(claim.node()).await?;
            let Err(refusal) = state.may_disrupt(claim) else { return Ok(state) };
            let others = state.slot_holds().iter().filter(|hold| Some(hold.node) != claim.node());
            let limit = others.map(|it| if it.phase == HoldPhase::Away { soon } else { deadline });
            if limit.max().is_none_or(|limit| Instant::now() >= limit) {
                return Err(not_begun(refusal));
            }
            back_off().await;
        }
    }

    /// Frees the slot of the units that work again, which the leader may not have seen yet. Leaves out those of the
    /// node `except`. Returns the current state.
    pub(crate) async fn without_returned_holds(
        &self,
        except: Option<NodeId>,
    ) -> Result<Arc<ClusterState>, OperationError> {
        let state = self.before_change().await?;
        let mut others = state.slot_holds().to_vec();
        others.retain(|hold| Some(hold.node) != except && !hold.is_pending());
        if others.is_empty() {
            return Ok(state);
        }
        let mut observer = RolloutObserver::new(&self.group, &self.participant);
        Box::pin(holds::advance(&mut observer, &others, |_| Duration::ZERO)).await;
        self.before_change().await
    }

    /// Raises this node's flag. `None` if another call has raised one.
    async fn raise_flag(
        &self,
        state: &ClusterState,
        take: &TakeSlot,
    ) -> Result<Option<OwnedSemaphorePermit>, OperationError> {
        let Some(flag) = self.participant.call_flag.raise() else { return Ok(None) };
        let observer = RolloutObserver::new(&self.group, &self.participant);
        if Box::pin(observer.sees_call_flag(state)).await {
            return Ok(None);
        }
        // A rollout that starts after this state sees the flag.
        let state = self.before_change().await?;
        state.check_slot_at(&take.node, self.group.deadline_time()).map_err(not_begun)?;
        Ok((state.feature_level() < SLOT_HOLDS).then_some(flag))
    }
}
