//! The gates of a rollout: objects of Kubernetes for which it waits before each node.

use std::time::Duration;

use futures::future::join_all;
use muster_kubernetes::api::{KubernetesApiClient, gates};
use muster_kubernetes::spec::KeyFile;
use muster_state::ClusterState;
use muster_state::rollout::{Disruption, NodeProgress, Rollout};
use muster_types::UnixMillis;
use muster_types::gate::{GATE_CHECK, Gate};
use tokio::time::timeout;

use crate::config::agreed;
use crate::process::clock;
use crate::status::StatusReader;

/// Time limit for the API.
const TIMEOUT: Duration = Duration::from_secs(3);

/// A failed change of the object may itself have closed the gate. So its repair takes the first node at once, and waits
/// before each other one only until the deadline.
fn is_overdue_repair(state: &ClusterState, rollout: &Rollout, now: UnixMillis) -> bool {
    let begun = rollout.nodes.iter().filter(|node| node.progress != NodeProgress::Waiting);
    let deadline = rollout.options.deadline.as_duration();
    state.takes_object_back(rollout)
        && begun.map(|node| now.saturating_duration_since(node.since)).all(|age| age > deadline)
}

/// Returns the reason for each closed gate of a rollout that has a node left: for its own, and for the configuration's.
pub(crate) async fn closed(
    state: &ClusterState,
    rollout: &Rollout,
    status: &StatusReader,
) -> Vec<String> {
    // Muster restarts a kubelet to repair it, and the gate may be waiting for that node's pods.
    if rollout.disruption == Disruption::RestartKubelet
        || rollout.nodes.iter().all(|node| node.progress != NodeProgress::Waiting)
        || is_overdue_repair(state, rollout, clock::now_millis())
    {
        return Vec::new();
    }
    let own = rollout
        .options
        .checks
        .iter()
        .filter_map(|check| check.strip_prefix(GATE_CHECK)?.parse().ok());
    let shared = agreed::of_state(state)
        .ok()
        .filter(|_| state.kubernetes().is_some())
        .map(|config| config.gates());
    let specs = &status.get(|node| node.kubernetes.specs.clone());
    let reason = async |gate: Gate| {
        let checked = async {
            let specs = specs.as_ref().ok_or("Kubernetes does not run on this node")?;
            let mut client = KubernetesApiClient::local(specs, KeyFile::AdminClient);
            timeout(TIMEOUT, Box::pin(gates::check(&mut client, &gate)))
                .await
                .map_err(|_| "the API of Kubernetes does not answer")?
        };
        let why: String = checked.await.err()?;
        Some(format!("the gate `{gate}` is closed: {why}"))
    };
    let all: Vec<Gate> = own.chain(shared.into_iter().flatten()).collect();
    join_all(all.into_iter().map(reason)).await.into_iter().flatten().collect()
}
