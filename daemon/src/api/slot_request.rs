//! Requests of nodes for the disruption slot, because their own updater restarts the machine.

use std::time::Duration;

use muster_kubernetes::api::{Client, drain};
use muster_kubernetes::spec::KeyFile;
use muster_messages::node::RequestSlotReply;
use muster_state::command::StartRollout;
use muster_state::rollout::{Disruption, Rollout, RolloutOptions};
use muster_state::{Actor, ClusterState, Command};
use muster_types::{DurationMillis, NodeId};
use tokio::time::timeout;
use tonic::Status;

use super::status::unavailable;
use crate::raft::Group;
use crate::status::StatusReader;

/// Time for which the node must be ready again before it gives the slot back.
const SETTLE: DurationMillis = DurationMillis::from_millis(10_000);

/// Time for a machine to restart, with the installation of its update. Then the rollout pauses.
const DEADLINE: DurationMillis = DurationMillis::from_millis(30 * 60 * 1000);

/// Time for which the answer to a worker waits for the slot. The updater asks again.
const GRANT_TIMEOUT: Duration = Duration::from_secs(10);

/// The same on a control-plane node. Its gate takes the time to settle, and once more after a handover. Zincati asks
/// again only after five minutes, in which the node would hold the slot for nothing.
const OWN_GRANT_TIMEOUT: Duration = SETTLE.as_duration().saturating_mul(4);

/// Returns the rollout by which this node restarts its machine.
fn own_rollout<'a>(state: &'a ClusterState, node: &NodeId) -> Option<&'a Rollout> {
    let rollout =
        state.rollout().filter(|rollout| rollout.disruption == Disruption::RestartMachine);
    rollout
        .filter(|rollout| rollout.nodes.iter().any(|found| found.node == *node))
        .map(|found| &**found)
}

fn holds_slot(state: &ClusterState, node: &NodeId) -> bool {
    own_rollout(state, node).is_some_and(|rollout| state.holds_slot(node, rollout.id))
}

/// Asks for the slot for `node`, or for its end.
pub async fn request_slot(
    group: &Group,
    status: &StatusReader,
    node: NodeId,
    is_done: bool,
) -> Result<RequestSlotReply, Status> {
    let state = group.catch_up().await.map_err(|error| unavailable(&error))?;
    let is_held = holds_slot(&state, &node);
    if is_done {
        let reason = if is_held { "the cluster still observes whether the node works" } else { "" };
        return Ok(RequestSlotReply { is_held, reason: reason.to_owned() });
    }
    if own_rollout(&state, &node).is_none() {
        let options = RolloutOptions::new(SETTLE, DEADLINE);
        let start = StartRollout::new(
            rand::random(),
            Disruption::RestartMachine,
            options,
            vec![node],
            Actor::Node(node),
        );
        let proposed = group.propose(Command::StartRollout(Box::new(start))).await;
        if let Err(refusal) = proposed.map_err(|error| unavailable(&error))?.into_result() {
            return Ok(RequestSlotReply { is_held: false, reason: refusal.message });
        }
    }
    let mut changes = group.watch_state();
    let granted = changes.wait_for(|state| holds_slot(state, &node));
    let limit = if node == group.me() { OWN_GRANT_TIMEOUT } else { GRANT_TIMEOUT };
    if timeout(limit, granted).await.is_ok_and(|state| state.is_ok()) {
        let reason = undrained(group, status, &node).await?;
        return Ok(RequestSlotReply {
            is_held: reason.is_none(),
            reason: reason.unwrap_or_default(),
        });
    }
    let reason = "the cluster needs this node now; see `musterctl rollout status`".to_owned();
    Ok(RequestSlotReply { is_held: false, reason })
}

/// Returns the reason why the pods of the node are not ready for the restart.
async fn undrained(
    group: &Group,
    status: &StatusReader,
    node: &NodeId,
) -> Result<Option<String>, Status> {
    let state = group.state();
    let Some(member) = state.member(node).filter(|_| state.kubernetes().is_some()) else {
        return Ok(None);
    };
    match status.get(|own| own.kubernetes.specs.clone()) {
        Some(specs) => {
            Ok(Box::pin(drain::run(&mut Client::local(&specs, KeyFile::AdminClient), &member.name))
                .await)
        }
        None if *node == group.me() => Ok(None),
        None => {
            Err(Status::unavailable("this node runs no Kubernetes, so it cannot drain another"))
        }
    }
}
