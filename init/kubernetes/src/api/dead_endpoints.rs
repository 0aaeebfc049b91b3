//! Takes the pods of a dead machine out of their Services, and puts them back.
//!
//! The condition `Ready` of pods changes, as Kubernetes would change it after its grace period. Their endpoints change
//! too, as the controller manager would change them: its lease may be on the dead machine.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use muster_kubernetes_objects::{Condition, EndpointSlice, Metadata, Pod, Service};
use muster_types::error::chain;
use muster_types::{NodeName, UnixMillis};
use serde_json::{Value, json};

use super::client::{ApiError, KubernetesApiClient, WriteVerb};

/// Reason of the conditions that Muster has set. kubelet's next status replaces it.
const REASON: &str = "MusterMachineGone";

/// Label of the slices that follow the pods' conditions. Any other has a writer with rules of its own.
const MANAGED_BY: (&str, &str) =
    ("endpointslice.kubernetes.io/managed-by", "endpointslice-controller.k8s.io");

/// Most changes that are under way at a time.
const CONCURRENCY: usize = 16;

/// The numbers of pods that a withdrawal has dealt with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WithdrawnPods {
    pub withdrawn: usize,
    /// They are the last of a Service, or their change has failed.
    pub left: usize,
}

/// The endpoints of the Services of one namespace, as far as they concern one dead node.
#[derive(Debug, Default)]
struct ServiceEndpoints {
    /// The uids of its pods that serve each port.
    on_dead_node: BTreeMap<ServicePort, BTreeSet<String>>,
    /// The ports that a living node serves.
    covered: BTreeSet<ServicePort>,
    /// The slices with endpoints on it.
    slices: Vec<EndpointSlice>,
}

/// The name of a Service, an address family, and the name of a port.
type ServicePort = [String; 3];

impl ServiceEndpoints {
    /// `missing`: the nodes that may be dead too.
    fn add(&mut self, slice: &EndpointSlice, dead: &str, missing: &BTreeSet<NodeName>) {
        if slice.endpoints.iter().any(|endpoint| endpoint.node_name == dead) {
            self.slices.push(slice.clone());
        }
        let mut ports: Vec<_> = slice.ports.iter().map(|port| port.name.as_str()).collect();
        // A headless Service needs no port.
        ports.extend(ports.is_empty().then_some(""));
        for endpoint in &slice.endpoints {
            // An absent condition means true. With `publishNotReadyAddresses`, only `serving` tells.
            if [endpoint.conditions.ready, endpoint.conditions.serving].contains(&Some(false)) {
                continue;
            }
            let node = &endpoint.node_name;
            for port in &ports {
                let key = [slice.service(), &slice.address_type, port].map(str::to_owned);
                if node == dead {
                    self.on_dead_node
                        .entry(key)
                        .or_default()
                        .insert(endpoint.target_ref.uid.clone());
                } else if !node.parse().is_ok_and(|node: NodeName| missing.contains(&node)) {
                    self.covered.insert(key);
                }
            }
        }
    }

    /// Returns true if every Service of the pod can do without its node; `None` for a pod that is in none.
    fn can_spare(&self, uid: &str) -> Option<bool> {
        let served = self.on_dead_node.iter().filter(|(_, pods)| pods.contains(uid));
        served.map(|(port, _)| self.covered.contains(port)).reduce(|all, one| all && one)
    }
}

/// Marks the pods of a node as not ready, unless that would leave a Service with endpoints on `missing` nodes only.
/// Changes nothing unless `is_still_dead` holds after the lists are read.
pub async fn withdraw_pods(
    client: &mut KubernetesApiClient,
    (node, missing): (&NodeName, &BTreeSet<NodeName>),
    is_still_dead: impl Fn() -> bool,
    now: UnixMillis,
) -> Result<WithdrawnPods, ApiError> {
    let ready = pods_of(client, node, |pod| pod.has_condition("Ready")).await?;
    let mut namespaces = BTreeMap::new();
    for namespace in ready.iter().map(|pod| pod.namespace.clone()).collect::<BTreeSet<_>>() {
        let path = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
        let mut endpoints = ServiceEndpoints::default();
        client.list(&path, |slice| endpoints.add(&slice, node.as_str(), missing)).await?;
        namespaces.insert(namespace, endpoints);
    }
    let can_spare = |pod: &Metadata| namespaces[&pod.namespace].can_spare(&pod.uid);
    let serving = ready.iter().filter_map(can_spare).count();
    let spared = ready.into_iter().filter(|pod| can_spare(pod) == Some(true) && is_still_dead());
    let unready = json!({
        "type": "Ready",
        "status": "False",
        "reason": REASON,
        "message": "the machine of its node does not answer the control plane",
        "lastTransitionTime": now.to_rfc3339(),
    });
    let spared = spared.collect();
    let withdrawn = set_condition(client, spared, &unready).await;
    let mut changes = Vec::new();
    for slice in namespaces.into_values().flat_map(|endpoints| endpoints.slices) {
        changes.push(withdraw_endpoints(client.share(), slice, &withdrawn));
    }
    stream::iter(changes).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    Ok(WithdrawnPods { withdrawn: withdrawn.len(), left: serving - withdrawn.len() })
}

/// `pods`: the uids of the pods that are marked as not ready.
async fn withdraw_endpoints(
    mut client: KubernetesApiClient,
    slice: EndpointSlice,
    pods: &BTreeSet<String>,
) -> Result<(), ApiError> {
    let Metadata { namespace, name, .. } = &slice.metadata;
    let operations = endpoints_patch(&slice, pods);
    if operations.is_empty() {
        return Ok(());
    }
    let path = format!("/api/v1/namespaces/{namespace}/services/{}", slice.service());
    let service = client.find::<Service>(&path).await?;
    if service.is_none_or(|service| service.spec.publish_not_ready_addresses) {
        return Ok(());
    }
    let path = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices/{name}");
    match client.change(WriteVerb::JsonPatch, &path, &operations.into()).await {
        // A controller manager is at work.
        Err(error) if error.is_conflict() || error.is_not_found() => Ok(()),
        result => result,
    }
}

/// Returns the operations that make these pods' endpoints unready in this version of the slice; none if it has none.
fn endpoints_patch(slice: &EndpointSlice, pods: &BTreeSet<String>) -> Vec<Value> {
    let set = |path: String, value: Value| json!({"op": "add", "path": path, "value": value});
    let mut patch = Vec::new();
    for (at, endpoint) in slice.endpoints.iter().enumerate() {
        if pods.contains(&endpoint.target_ref.uid) {
            let fields = ["ready", "serving"].into_iter();
            patch.extend(
                fields.map(|it| set(format!("/endpoints/{at}/conditions/{it}"), json!(false))),
            );
        }
    }
    if patch.is_empty() || slice.metadata.label(MANAGED_BY.0) != MANAGED_BY.1 {
        return Vec::new();
    }
    patch.push(set("/metadata/resourceVersion".to_owned(), json!(slice.metadata.resource_version)));
    patch
}

/// Undoes [`withdraw_pods`] for a machine that has not restarted. Returns the number of pods.
///
/// Its kubelet sends a status that has not changed only at a comparison every 10 s, and after its watch has recovered.
pub async fn restore_pods(
    client: &mut KubernetesApiClient,
    node: &NodeName,
    now: UnixMillis,
) -> Result<usize, ApiError> {
    let withdrawn = pods_of(client, node, is_only_withdrawn).await?;
    let ready = json!({
        "type": "Ready",
        "status": "True",
        "reason": null,
        "message": null,
        "lastTransitionTime": now.to_rfc3339(),
    });
    Ok(set_condition(client, withdrawn, &ready).await.len())
}

/// Returns true if only Muster's mark keeps a pod from being ready.
fn is_only_withdrawn(pod: &Pod) -> bool {
    let gates = pod.spec.readiness_gates.iter().map(|gate| gate.condition_type.as_str());
    Condition::find(&pod.status.conditions, "Ready").is_some_and(|ready| ready.reason == REASON)
        && pod.metadata.deletion_timestamp.is_none()
        && gates.chain(["ContainersReady"]).all(|kind| pod.has_condition(kind))
}

async fn pods_of(
    client: &mut KubernetesApiClient,
    node: &NodeName,
    is_wanted: fn(&Pod) -> bool,
) -> Result<Vec<Metadata>, ApiError> {
    let mut pods = Vec::new();
    let keep = |pod: Pod| pods.extend(is_wanted(&pod).then_some(pod.metadata));
    client.list(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"), keep).await?;
    Ok(pods)
}

/// Returns the uids of the changed pods. One whose kubelet has written meanwhile stays as it is.
async fn set_condition(
    client: &mut KubernetesApiClient,
    pods: Vec<Metadata>,
    condition: &Value,
) -> BTreeSet<String> {
    let mut changes = Vec::new();
    for Metadata { namespace, name, uid, resource_version, .. } in pods {
        let mut client = client.share();
        changes.push(async move {
            let status = format!("/api/v1/namespaces/{namespace}/pods/{name}/status");
            let metadata = json!({"resourceVersion": resource_version});
            let patch = json!({"metadata": metadata, "status": {"conditions": [condition]}});
            let result = client.change(WriteVerb::StrategicMerge, &status, &patch).await;
            if let Err(error) = &result {
                tracing::info!(
                    namespace,
                    name,
                    error = chain(error),
                    "the readiness of a pod is not changed"
                );
            }
            result.is_ok().then_some(uid)
        });
    }
    let results: Vec<_> = stream::iter(changes).buffer_unordered(CONCURRENCY).collect().await;
    results.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::parse;

    /// Each endpoint is the name of its node, which is the uid of its pod too, and its conditions.
    fn slice(service: &str, port: &str, endpoints: &[(&str, Value)]) -> Value {
        let endpoint = |(node, conditions): &(&str, Value)| json!({"nodeName": node, "targetRef": {"uid": node}, "conditions": conditions});
        json!({
            "metadata": {"labels": {"kubernetes.io/service-name": service}},
            "ports": [{"name": port}],
            "endpoints": endpoints.iter().map(endpoint).collect::<Vec<_>>(),
        })
    }

    #[test]
    fn a_pod_stays_unless_a_living_node_serves_each_port_of_each_of_its_services() {
        let ready = |node| (node, json!({"ready": true}));
        let dead = |service| slice(service, "http", &[ready("dead")]);
        let other = |port, endpoint| slice("web", port, &[endpoint]);
        let published = ("other", json!({"ready": true, "serving": false}));
        for (slices, expected) in [
            (vec![other("http", ready("other"))], None),
            (vec![dead("web")], Some(false)),
            (vec![dead("web"), other("http", ready("other"))], Some(true)),
            (vec![dead("web"), other("http", ready("missing"))], Some(false)),
            (vec![dead("web"), other("http", ("other", json!({"ready": false})))], Some(false)),
            (vec![dead("web"), other("http", published)], Some(false)),
            (vec![dead("web"), other("metrics", ready("other"))], Some(false)),
            (vec![dead("web"), other("http", ready("other")), dead("primary")], Some(false)),
        ] {
            let (mut endpoints, missing) =
                (ServiceEndpoints::default(), ["missing".parse().unwrap()].into());
            for slice in &slices {
                endpoints.add(&parse(slice).unwrap(), "dead", &missing);
            }
            assert_eq!(endpoints.can_spare("dead"), expected, "{slices:?}");
        }
    }

    #[test]
    fn only_a_pod_that_has_no_other_reason_to_be_unready_is_restored() {
        for (reason, containers, gate, expected) in [
            (REASON, "True", "True", true),
            ("ContainersNotReady", "True", "True", false),
            (REASON, "False", "True", false),
            (REASON, "True", "False", false),
        ] {
            let pod = json!({
                "spec": {"readinessGates": [{"conditionType": "Balanced"}]},
                "status": {"conditions": [
                    {"type": "Ready", "status": "False", "reason": reason},
                    {"type": "ContainersReady", "status": containers},
                    {"type": "Balanced", "status": gate},
                ]},
            });
            assert_eq!(is_only_withdrawn(&parse(&pod).unwrap()), expected, "{pod}");
        }
    }
}
