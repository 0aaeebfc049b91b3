//! Chooses the first node of an upgrade. The release starts all units from cold there, which may make pods unready.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_kubernetes::api::{ApiError, KubernetesApiClient};
use muster_kubernetes::spec::KeyFile;
use muster_kubernetes_objects::Pod;
use muster_state::ClusterState;
use muster_types::NodeId;
use muster_types::error::chain;
use tokio::time::timeout;
use tracing::debug;

use crate::status::StatusReader;

/// Time limit for the API. An upgrade must be able to start without it.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Sorts the control-plane nodes by the number of their pods. Only they have every kind of unit.
pub(super) async fn sort(status: &StatusReader, state: &ClusterState, nodes: &mut [NodeId]) {
    let Some(specs) = status.get(|own| own.kubernetes.specs.clone()) else { return };
    let mut client = KubernetesApiClient::local(&specs, KeyFile::AdminClient);
    let count = async {
        let mut counts = BTreeMap::<NodeId, usize>::new();
        for node in nodes.iter().filter(|node| state.is_control_plane(node)) {
            let name = state.name_or_id(node);
            let path =
                format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{name},status.phase%3DRunning");
            let count = counts.entry(*node).or_default();
            client.list(&path, |_: Pod| *count += 1).await?;
        }
        Ok::<_, ApiError>(counts)
    };
    match timeout(TIMEOUT, Box::pin(count)).await {
        Ok(Ok(counts)) => nodes.sort_by_key(|node| counts.get(node).copied().unwrap_or(usize::MAX)),
        Ok(Err(error)) => debug!(error = chain(&error), "cannot count the pods of the nodes"),
        Err(_) => debug!("the API has not counted the pods of the nodes in time"),
    }
}
