//! The disruption slot for what a control-plane node does to itself: a trial of other network settings, the restart of a
//! unit, or a maintenance action.

use std::convert::Infallible;
use std::time::Duration;

use muster_state::command::{AuditActor, SlotChange, TakeSlot};
use muster_state::rollout::{HOLD_TIMEOUT, HoldPhase, SlotOperation, maintenance_obstacle};
use muster_state::{Command, CommandRefusal, RefusalKind};
use muster_types::error::chain;
use tokio::time::{Instant, sleep};

use super::voters;
use crate::raft::RaftGroup;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A hold of this node. If it is dropped, the leader frees it once the node's etcd answers.
#[derive(Debug)]
pub struct OwnHold {
    group: RaftGroup,
    take: TakeSlot,
}

impl OwnHold {
    /// Waits for the slot. A node that is not ready and reaches no leader needs none: its change may be the repair.
    pub async fn take(
        group: RaftGroup,
        operation: SlotOperation,
        patience: Duration,
        is_ready: impl Fn() -> bool,
    ) -> Result<Option<Self>, String> {
        let (nonce, end) = (rand::random(), Instant::now() + patience);
        let (node, by) = (group.me(), AuditActor::Node(group.me()));
        // The repair of a member that is away takes no further one away.
        let accepts_outage =
            operation != SlotOperation::ChangeNetwork && group.state().is_etcd_held(&node);
        let take = TakeSlot { nonce, node, operation, accepts_outage, by };
        loop {
            let allowed = group.catch_up().await.map(|state| state.may_disrupt(take.claim()));
            let outcome = match allowed {
                Ok(Ok(()))
                    if let Some(why) = Box::pin(lost_majority(&group, &take.operation)).await =>
                {
                    Ok(Err(CommandRefusal::new(RefusalKind::QuorumAtRisk, why)))
                }
                Ok(Ok(())) => {
                    let command = Command::ChangeSlot(SlotChange::Take(take.clone()));
                    group.propose(command).await.map(|outcome| outcome.into_result().map(drop))
                }
                other => other,
            };
            let obstacle = match outcome {
                Ok(Ok(())) => return Ok(Some(Self { group, take })),
                Ok(Err(refusal)) => refusal.to_string(),
                // The holder of the slot may have been the leader, so an election is waited for.
                Err(_)
                    if !is_ready()
                        && (group.state().may_disrupt(take.claim()).is_ok()
                            || Instant::now() >= end) =>
                {
                    return Ok(None);
                }
                Err(error) => chain(&error),
            };
            if Instant::now() >= end {
                return Err(format!("waits for its turn: {obstacle}"));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Keeps the slot for as long as it is polled. A hold expires, so each is replaced by a new one in time.
    pub(crate) async fn keep(&mut self) -> Infallible {
        loop {
            sleep(HOLD_TIMEOUT / 3).await;
            let next = TakeSlot { nonce: rand::random(), ..self.take.clone() };
            let taken =
                self.group.propose(Command::ChangeSlot(SlotChange::Take(next.clone()))).await;
            if taken.is_ok_and(|outcome| outcome.into_result().is_ok()) {
                self.free().await;
                self.take = next;
            }
        }
    }

    /// Ends a hold under which nothing has gone down.
    pub async fn free(&self) {
        let change = SlotChange::Free { nonce: self.take.nonce };
        self.group.propose(Command::ChangeSlot(change)).await.ok(); // else it expires
    }

    /// Keeps the slot, if there is one, during `work`, and then until the unit answers.
    pub(crate) async fn during<T>(hold: Option<Self>, work: impl Future<Output = T>) -> T {
        let Some(mut hold) = hold else { return work.await };
        let result = tokio::select! {
            result = work => result,
            never = hold.keep() => match never {},
        };
        hold.leave().await;
        result
    }

    async fn leave(self) {
        let change = SlotChange::Advance { nonce: self.take.nonce, phase: HoldPhase::Returning };
        self.group.propose(Command::ChangeSlot(change)).await.ok(); // else it expires
    }
}

/// Returns the reason why the others cannot do without this node while it tries another network.
async fn lost_majority(group: &RaftGroup, operation: &SlotOperation) -> Option<String> {
    if *operation != SlotOperation::ChangeNetwork {
        return None;
    }
    match voters::observe(group).await {
        Ok(evidence) => maintenance_obstacle(&group.state(), &evidence, &group.me(), false),
        Err(error) => Some(format!("the other voters cannot be asked: {}", chain(&error))),
    }
}
