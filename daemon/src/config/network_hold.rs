//! The disruption slot for the trial of other network settings, which may cut a control-plane node off.

use std::time::Duration;

use muster_state::Command;
use muster_state::command::{AuditActor, SlotChange, TakeSlot};
use muster_state::rollout::{HoldPhase, SlotOperation};
use muster_types::NodeId;
use muster_types::error::chain;
use tokio::time::{Instant, sleep};

use crate::raft::RaftGroup;

/// Time for which a node waits before it reports the obstacle. Four other nodes may try and revert in it.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(5);

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A hold of this node. If it is dropped, the leader frees it once the node's etcd answers.
pub(super) struct NetworkHold {
    group: RaftGroup,
    nonce: u64,
}

impl NetworkHold {
    /// Waits for the slot. A node that is not ready and reaches no leader needs none: its change may be the repair.
    pub(super) async fn take(
        group: RaftGroup,
        node: NodeId,
        is_ready: impl Fn() -> bool,
    ) -> Result<Option<Self>, String> {
        let (nonce, end) = (rand::random(), Instant::now() + QUEUE_TIMEOUT);
        let (operation, by) = (SlotOperation::ChangeNetwork, AuditActor::Node(node));
        let take = TakeSlot { nonce, node, operation, accepts_outage: false, by };
        loop {
            let allowed = group.catch_up().await.map(|state| state.may_disrupt(take.claim()));
            let outcome = match allowed {
                Ok(Ok(())) => {
                    let command = Command::ChangeSlot(SlotChange::Take(take.clone()));
                    group.propose(command).await.map(|outcome| outcome.into_result().map(drop))
                }
                other => other,
            };
            let obstacle = match outcome {
                Ok(Ok(())) => return Ok(Some(Self { group, nonce })),
                Ok(Err(refusal)) => refusal.to_string(),
                Err(_) if !is_ready() => return Ok(None),
                Err(error) => chain(&error),
            };
            if Instant::now() >= end {
                return Err(format!("waits for its turn: {obstacle}"));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Ends the trial. The node keeps the slot until its etcd answers.
    pub(super) async fn leave(self) {
        let change = SlotChange::Advance { nonce: self.nonce, phase: HoldPhase::Returning };
        self.group.propose(Command::ChangeSlot(change)).await.ok(); // else it expires
    }
}
