//! Eviction of the pods of a node, for a rollout or an operator. Disruption budgets are respected.

use muster_types::NodeName;
use serde_json::{Value, json};

use super::client::{ApiError, KubernetesApiClient, WriteVerb, items, text};
use super::{nodes, watch};

/// Evicts the pods of a cordoned node, without waiting. Returns the first reason why it is not drained yet.
pub async fn run(client: &mut KubernetesApiClient, node: &NodeName) -> Option<String> {
    let reason = match pass(client, node).await {
        Some(left) => left.waiting.into_iter().next()?,
        None => "it is not cordoned yet".to_owned(),
    };
    Some(format!("{node} is not drained: {reason}"))
}

/// The pods that are still on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodsLeft {
    /// The reasons why it is not drained yet. Refusals come first: they name the disruption budget.
    pub waiting: Vec<String>,
    /// Running pods that no drain evicts, each with the reason. Those that belong to the node are left out.
    pub staying: Vec<String>,
}

/// Evicts the pods of a node once, without waiting. Evicts none and returns `None` if it is not cordoned.
pub async fn pass(client: &mut KubernetesApiClient, node: &NodeName) -> Option<PodsLeft> {
    evict(client, node).await.unwrap_or_else(|error| {
        let waiting = vec![format!("the API does not serve: {error}")];
        Some(PodsLeft { waiting, staying: Vec::new() })
    })
}

async fn evict(
    client: &mut KubernetesApiClient,
    node: &NodeName,
) -> Result<Option<PodsLeft>, ApiError> {
    let object = match client.get(&format!("{}/{node}", nodes::PATH)).await {
        Err(error) if error.is_not_found() => return Ok(Some(PodsLeft::default())),
        object => object?,
    };
    if !nodes::is_cordoned(&object) {
        return Ok(None);
    }
    let (mut pods, mut staying) = (Vec::new(), Vec::new());
    let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
    let keep = |pod: &Value| {
        if must_leave(pod) {
            pods.push((watch::key(pod), pod["metadata"]["uid"].clone(), ignores_cordon(pod)));
        } else if controller(pod).is_none() && !has_ended(pod) {
            let (namespace, name) = watch::key(pod);
            staying.push(format!("pod {namespace}/{name} has no controller"));
        }
    };
    client.list(&path, keep).await?;
    let resources = client.get("/api/v1").await?;
    let eviction =
        items(&resources["resources"]).find(|resource| resource["name"] == "pods/eviction");
    let version = eviction.map_or("v1", |resource| text(&resource["version"]));
    let (mut refused, mut stopping) = (Vec::new(), Vec::new());
    for ((namespace, name), uid, stays) in pods {
        let eviction = json!({
            "apiVersion": format!("policy/{version}"),
            "kind": "Eviction",
            "metadata": {"namespace": namespace, "name": name},
            // A pod of the same name may run on another node by now.
            "deleteOptions": {"preconditions": {"uid": uid}, "dryRun": stays.then_some(["All"])},
        });
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction");
        match client.change(WriteVerb::Create, &path, &eviction).await {
            Ok(()) if stays => staying.push(format!("pod {namespace}/{name} tolerates the cordon")),
            Ok(()) => stopping.push(format!("pod {namespace}/{name} is stopping")),
            Err(error) if error.is_not_found() => {}
            Err(ApiError::Refused { message, .. }) => {
                refused.push(format!("pod {namespace}/{name}: {message}"));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Some(PodsLeft { waiting: [refused, stopping].concat(), staying }))
}

fn controller(pod: &Value) -> Option<&Value> {
    items(&pod["metadata"]["ownerReferences"]).find(|owner| owner["controller"] == true)
}

fn has_ended(pod: &Value) -> bool {
    ["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"]))
}

/// Returns true for a running pod that its controller replaces on another node. A pod without a controller
/// stays: an eviction would delete it, and kubelet starts it again after the boot.
fn must_leave(pod: &Value) -> bool {
    // An evicted pod has its last phase before it is deleted, and a StatefulSet replaces it only afterwards.
    let is_being_deleted = pod["metadata"]["deletionTimestamp"].is_string();
    controller(pod).is_some_and(|owner| !["DaemonSet", "Node"].contains(&text(&owner["kind"])))
        && (is_being_deleted || !has_ended(pod))
}

/// Returns true for a pod whose replacement may be put on the same node, again and again. It stays, but its
/// budget must allow the disruption.
fn ignores_cordon(pod: &Value) -> bool {
    items(&pod["spec"]["tolerations"]).any(|toleration| {
        ["", "node.kubernetes.io/unschedulable"].contains(&text(&toleration["key"]))
            && ["", "NoSchedule"].contains(&text(&toleration["effect"]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pods_that_are_replaced_elsewhere_are_evicted() {
        let pod = |kind, phase| {
            let owners = json!([{"controller": true, "kind": kind}]);
            json!({"metadata": {"ownerReferences": owners}, "status": {"phase": phase}})
        };
        assert!(must_leave(&pod("ReplicaSet", "Running")) && must_leave(&pod("Job", "Pending")));
        let mut evicted = pod("StatefulSet", "Succeeded");
        evicted["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        assert!(must_leave(&evicted));
        let mut tolerant = pod("ReplicaSet", "Running");
        tolerant["spec"] = json!({"tolerations": [{"operator": "Exists"}]});
        assert!(ignores_cordon(&tolerant) && !ignores_cordon(&json!({})));
        for stays in [
            pod("DaemonSet", "Running"),
            pod("Node", "Running"),
            pod("Job", "Succeeded"),
            json!({}),
        ] {
            assert!(!must_leave(&stays), "{stays}");
        }
    }
}
