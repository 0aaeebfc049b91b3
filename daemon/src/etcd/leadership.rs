//! Moves etcd's leadership away from a node.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use muster_state::ClusterState;
use muster_types::NodeId;
use muster_types::error::chain;
use muster_units::units::etcd::client::MemberClient;
use tokio::time::timeout;
use tracing::warn;

use crate::operation_error::OperationError;
use crate::pki::etcd_clients::{self, EtcdClients};
use crate::process::clock;
use crate::raft::RaftGroup;

/// Time limit before a restart. A transfer takes tenths of a second.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Moves the leadership to the first other voter that answers, if the node has it.
pub(crate) async fn hand_over(
    state: &ClusterState,
    node: &NodeId,
    mut client_of: impl FnMut(&NodeId) -> Result<MemberClient, OperationError>,
) -> Result<(), OperationError> {
    let member = client_of(node)?;
    let own = member.status().await?;
    if own.leader != Some(own.id) {
        return Ok(());
    }
    let mut answers = FuturesUnordered::new();
    for (other, _) in etcd_clients::members(state).filter(|(other, _)| other != node) {
        let other = client_of(&other)?;
        answers.push(async move { other.status().await });
    }
    while let Some(answer) = answers.next().await {
        if let Ok(other) = answer
            && !other.learner
            && other.leader == own.leader
        {
            return Ok(member.move_leader(other.id).await?);
        }
    }
    Ok(())
}

/// The same for this node, before `musterd` restarts alone: its etcd reaches the others only through it.
pub(crate) async fn hand_over_own(group: &RaftGroup) {
    let state = group.state();
    if etcd_clients::members(&state).count() < 2 {
        return;
    }
    let mut clients = EtcdClients::default();
    let client_of = |node: &NodeId| {
        let client = clients.member(&state, node, clock::now());
        client.map_err(|error| OperationError::unavailable(chain(&error)))
    };
    let moved = timeout(TIMEOUT, hand_over(&state, &group.me(), client_of)).await;
    let moved = moved.unwrap_or_else(|_| Err(OperationError::unavailable("etcd does not answer")));
    if let Err(error) = moved {
        warn!(error = chain(&error), "cannot hand over etcd's leadership");
    }
}
