//! Eviction of the pods of a node, for a rollout or an operator. Disruption budgets are respected.

use std::collections::BTreeSet;

use muster_kubernetes_objects::{ApiResourceList, Node, Pod, PodDisruptionBudget};
use muster_types::NodeName;
use serde_json::json;

use super::client::{ApiError, KubernetesApiClient};
use super::drain_plan::{DrainedPod, PodTreatment, exceeded_budget};
use super::nodes;

/// Evicts the pods of a cordoned node, without waiting. Returns the first reason why it is not drained yet.
///
/// `stays_off`: its machine is switched off afterwards.
pub async fn run(
    client: &mut KubernetesApiClient,
    node: &NodeName,
    stays_off: bool,
) -> Option<String> {
    match pass(client, node, stays_off).await {
        Some(left) => left.waiting.into_iter().next(),
        None => Some("it is not cordoned yet".to_owned()),
    }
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
pub async fn pass(
    client: &mut KubernetesApiClient,
    node: &NodeName,
    stays_off: bool,
) -> Option<PodsLeft> {
    evict(client, node, stays_off).await.unwrap_or_else(|error| {
        let waiting = vec![format!("the API does not serve: {error}")];
        Some(PodsLeft { waiting, staying: Vec::new() })
    })
}

async fn evict(
    client: &mut KubernetesApiClient,
    node: &NodeName,
    stays_off: bool,
) -> Result<Option<PodsLeft>, ApiError> {
    let Some(object) = client.find::<Node>(&format!("{}/{node}", nodes::PATH)).await? else {
        return Ok(Some(PodsLeft::default()));
    };
    if !object.spec.unschedulable {
        return Ok(None);
    }
    let mut pods = Vec::new();
    let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
    client.list(&path, |pod| pods.extend(DrainedPod::of(pod, stays_off))).await?;
    let version = &policy_version(client).await?;
    let (mut refused, mut stopping, mut staying) = (Vec::new(), Vec::new(), Vec::new());
    for drained in &pods {
        let DrainedPod { namespace, name, uid, treatment, .. } = drained;
        let pod = format!("pod {namespace}/{name}");
        let stays = match treatment {
            PodTreatment::Evict => None,
            PodTreatment::Keep(reason) => Some(reason),
            PodTreatment::Block => {
                refused.push(format!(
                    "{pod} tolerates the cordon, and is not replaced while the machine is off"
                ));
                continue;
            }
        };
        let eviction = json!({
            "apiVersion": format!("policy/{version}"),
            "kind": "Eviction",
            "metadata": {"namespace": namespace, "name": name},
            // A pod of the same name may run on another node by now.
            "deleteOptions": {"preconditions": {"uid": uid}, "dryRun": stays.and(Some(["All"]))},
        });
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction");
        match (client.evict(&path, &eviction).await, stays) {
            (Ok(()), Some(reason)) => staying.push(format!("{pod} {reason}")),
            (Ok(()), None) => stopping.push(format!("{pod} is stopping")),
            (Err(error), _) if error.is_not_found() => {}
            (Err(ApiError::Refused { status, message }), _) => {
                let mut budgets = Vec::new();
                // The server names a budget that is used up. For a pod with two it answers 500, and names neither.
                if status.is_server_error() {
                    let path = budgets_path(version, namespace);
                    let add = |budget| budgets.extend(drained.budget_name(&budget, version));
                    client.list(&path, add).await?;
                }
                refused.push(drained.refusal(&message, &budgets));
            }
            (Err(error), _) => return Err(error),
        }
    }
    let disrupted = pods.iter().filter(|pod| pod.is_disrupted_later());
    let namespaces: BTreeSet<_> = disrupted.map(|pod| pod.namespace.as_str()).collect();
    for namespace in namespaces {
        let path = budgets_path(version, namespace);
        client
            .list(&path, |budget| refused.extend(exceeded_budget(&budget, version, &pods)))
            .await?;
    }
    Ok(Some(PodsLeft { waiting: [refused, stopping].concat(), staying }))
}

/// Returns warnings for a drain of these nodes: the budgets that allow no eviction now, and the pods that would stay.
/// Changes nothing.
pub async fn preview(
    client: &mut KubernetesApiClient,
    nodes: &BTreeSet<String>,
    stays_off: bool,
) -> Result<Vec<String>, ApiError> {
    let version = policy_version(client).await?;
    let (mut exhausted, mut warnings) = (Vec::new(), BTreeSet::new());
    let keep = |budget: PodDisruptionBudget| {
        if budget.status.disruptions_allowed == 0 {
            exhausted.push(budget);
        }
    };
    client.list(&format!("/apis/policy/{version}/poddisruptionbudgets"), keep).await?;
    let only = nodes.first().filter(|_| nodes.len() == 1);
    let query = only.map(|node| format!("?fieldSelector=spec.nodeName%3D{node}"));
    let check = |pod: Pod| {
        let is_planned = nodes.contains(&pod.spec.node_name);
        if let Some(pod) = DrainedPod::of(pod, stays_off).filter(|_| is_planned) {
            warnings.extend(pod.warnings(&exhausted, &version));
        }
    };
    client.list(&format!("/api/v1/pods{}", query.unwrap_or_default()), check).await?;
    Ok(warnings.into_iter().collect())
}

/// Returns the version of the API `policy` in which the server takes evictions.
async fn policy_version(client: &mut KubernetesApiClient) -> Result<String, ApiError> {
    let ApiResourceList { resources } = client.get("/api/v1").await?;
    let eviction = resources.into_iter().find(|resource| resource.name == "pods/eviction");
    Ok(eviction.map_or_else(|| "v1".to_owned(), |resource| resource.version))
}

/// Every server has budgets in the `version` of its evictions.
fn budgets_path(version: &str, namespace: &str) -> String {
    format!("/apis/policy/{version}/namespaces/{namespace}/poddisruptionbudgets")
}
