//! Reports a node and its pods as not ready, with the rights of its kubelet, and waits for the `EndpointSlices`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_kubernetes_objects::{EndpointSlice, Metadata, Pod};
use muster_types::UnixMillis;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::containers::LateContainers;
use crate::api::{ApiError, KubernetesApiClient, WriteVerb, nodes};
use crate::spec::{KeyFile, SpecReceiver};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What has been done and learned, also if the time runs out.
#[derive(Debug, Default)]
pub(super) struct Withdrawal {
    /// The uids of the pods that are no longer ready, by their namespaces.
    changed: BTreeMap<String, BTreeSet<String>>,
    pub(super) late: LateContainers,
}

impl Withdrawal {
    pub(super) fn has_changed_pods(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(super) async fn run(
        &mut self,
        specs: &SpecReceiver,
        now: UnixMillis,
    ) -> Result<(), ApiError> {
        let node = specs.borrow().name.clone();
        let mut kubelet = KubernetesApiClient::local(specs, KeyFile::KubeletClient);
        let mut ready = Vec::new();
        let keep = |pod: Pod| {
            self.late.add(&pod);
            if pod.has_condition("Ready") {
                ready.push(pod.metadata);
            }
        };
        kubelet.list(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"), keep).await?;
        let (status, mut outcome) = (not_ready(now), Ok(()));
        for Metadata { namespace, name, uid, .. } in ready {
            let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/status");
            match kubelet.change(WriteVerb::StrategicMerge, &path, &status).await {
                Ok(()) => self.changed.entry(namespace).or_default().extend([uid]),
                Err(error) if error.is_not_found() => {}
                Err(error) => outcome = Err(error),
            }
        }
        // For the scheduler and for load balancers. Kubernetes would notice only after most of a minute.
        let path = format!("{}/{node}/status", nodes::PATH);
        let outcome = outcome.and(kubelet.change(WriteVerb::StrategicMerge, &path, &status).await);
        self.await_slices(specs).await.and(outcome)
    }

    async fn await_slices(&self, specs: &SpecReceiver) -> Result<(), ApiError> {
        let mut proxy = KubernetesApiClient::local(specs, KeyFile::ProxyClient);
        for (namespace, pods) in &self.changed {
            let path = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
            loop {
                let mut is_served = false;
                proxy.list(&path, |slice| is_served |= serves(&slice, pods)).await?;
                if !is_served {
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

fn not_ready(now: UnixMillis) -> Value {
    json!({"status": {"conditions": [{
        "type": "Ready",
        "status": "False",
        "reason": "NodeShutdown",
        "message": "the node is shutting down",
        "lastTransitionTime": now.to_rfc3339(),
    }]}})
}

/// Returns true if the slice counts one of these pods as serving. With `publishNotReadyAddresses`, `ready` never changes.
fn serves(slice: &EndpointSlice, pods: &BTreeSet<String>) -> bool {
    slice.endpoints.iter().any(|endpoint| {
        pods.contains(&endpoint.target_ref.uid)
            && endpoint.conditions.serving.or(endpoint.conditions.ready) == Some(true)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_serving_endpoint_of_this_node_is_awaited() {
        for (uid, conditions, is_served) in [
            ("own", json!({"ready": true, "serving": true}), true),
            ("own", json!({"ready": true}), true),
            ("own", json!({"ready": false, "serving": true, "terminating": true}), true),
            ("own", json!({"ready": true, "serving": false}), false),
            ("other", json!({"ready": true, "serving": true}), false),
        ] {
            let slice =
                json!({"endpoints": [{"targetRef": {"uid": uid}, "conditions": conditions}]});
            let read = crate::api::parse(&slice).unwrap();
            assert_eq!(serves(&read, &["own".to_owned()].into()), is_served, "{slice}");
        }
    }
}
