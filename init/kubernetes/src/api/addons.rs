//! What `health` says about add-ons: their workloads, the APIs that they serve, and nodes on which no pod starts.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_kubernetes_objects::{ApiService, Condition, Event, List, Pod, Workload};
use muster_types::UnixMillis;
use muster_types::kubernetes::{HelmChart, ObjectName};
use muster_types::text::sanitize;

use super::{ApiError, KubernetesApiClient, workloads};

/// Time for which a new pod may wait for its pod network, as on a node that has just joined.
const SANDBOX_PATIENCE: Duration = Duration::from_secs(30);

/// Most nodes whose pods one call lists.
const MAX_STUCK_NODES: usize = 8;

/// A node on which the runtime fails to give pods their sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StuckNode {
    pub name: String,
    /// The pod, and the runtime's error.
    pub reason: String,
    /// Earlier pods of the pod network still run there.
    pub runs_pods: bool,
}

/// Returns a line for each workload of these charts and manifests that lacks pods. An object has the name of its manifest.
pub async fn unready_workloads(
    client: &mut KubernetesApiClient,
    charts: &[HelmChart],
    objects: &[(String, ObjectName)],
) -> Result<Vec<String>, ApiError> {
    let mut lines = Vec::new();
    for (_, kind, collection) in
        workloads::KINDS.into_iter().filter(|(_, kind, _)| *kind != workloads::JOB)
    {
        let of_chart = |workload: Workload| {
            let is_owner = |chart: &&HelmChart| {
                workload.metadata.annotation("meta.helm.sh/release-name") == chart.name
                    && workload.metadata.annotation("meta.helm.sh/release-namespace")
                        == chart.namespace
            };
            if let Some(chart) = charts.iter().find(is_owner) {
                lines.extend(shortage(&chart.setting, kind, &workload));
            }
        };
        if !charts.is_empty() {
            let path = format!(
                "/apis/apps/v1/{collection}?labelSelector=app.kubernetes.io/managed-by%3DHelm"
            );
            client.list(&path, of_chart).await?;
        }
        for (setting, object) in
            objects.iter().filter(|(_, one)| one.kind == kind && one.api_version == "apps/v1")
        {
            let namespace = if object.namespace.is_empty() { "default" } else { &object.namespace };
            let path = format!("/apis/apps/v1/namespaces/{namespace}/{collection}/{}", object.name);
            match client.find(&path).await? {
                Some(workload) => lines.extend(shortage(setting, kind, &workload)),
                None => lines.push(format!("{setting}: {object} does not exist")),
            }
        }
    }
    Ok(lines)
}

fn shortage(setting: &str, kind: &str, workload: &Workload) -> Option<String> {
    workloads::shortage(kind, workload).map(|lack| format!("{setting}: {lack}"))
}

/// Returns a line for each API that a Service serves, and that does not answer.
pub async fn unavailable_apis(client: &mut KubernetesApiClient) -> Result<Vec<String>, ApiError> {
    let mut lines = Vec::new();
    let each = |api: ApiService| {
        let available = Condition::find(&api.status.conditions, "Available");
        if api.spec.service.is_some() && !available.is_some_and(Condition::is_true) {
            let message = available.map_or("", |condition| &condition.message);
            lines.push(sanitize(&format!("APIService {}: {message}", api.metadata.name)));
        }
    };
    // Kubernetes gives this label to those that it serves itself, one for each group of CRDs.
    let path = "/apis/apiregistration.k8s.io/v1/apiservices?labelSelector=!kube-aggregator.kubernetes.io/automanaged";
    client.list(path, each).await?;
    Ok(lines)
}

/// Returns the nodes on which a pod gets no sandbox, and on which no other has got one since.
pub async fn stuck_nodes(
    client: &mut KubernetesApiClient,
    now: UnixMillis,
) -> Result<Vec<StuckNode>, ApiError> {
    let pending: List<Pod> =
        client.get("/api/v1/pods?fieldSelector=status.phase%3DPending&limit=500").await?;
    let waiting = pending.items.iter().filter(|pod| lacks_sandbox(pod, now));
    let waiting: BTreeMap<_, _> = waiting.map(|pod| (&pod.metadata.uid, pod)).collect();
    let mut failures = BTreeMap::new();
    let each = |event: Event| {
        if let Some(&pod) = waiting.get(&event.involved_object.uid) {
            failures.insert(&pod.spec.node_name, (pod, sanitize(&event.message)));
        }
    };
    if !waiting.is_empty() {
        client.list("/api/v1/events?fieldSelector=reason%3DFailedCreatePodSandBox", each).await?;
    }
    let mut nodes = Vec::new();
    for (name, (pod, why)) in failures.into_iter().take(MAX_STUCK_NODES) {
        let mut last_start = None::<String>;
        let each = |other: Pod| {
            if !other.spec.host_network && !other.status.pod_ip.is_empty() {
                last_start = last_start.take().max(Some(other.status.start_time));
            }
        };
        let path =
            format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{name},status.phase%3DRunning");
        client.list(&path, each).await?;
        if last_start.as_ref() < Some(&pod.status.start_time) {
            let reason = format!("{}: {why}", pod.metadata.full_name());
            nodes.push(StuckNode { name: name.clone(), reason, runs_pods: last_start.is_some() });
        }
    }
    Ok(nodes)
}

/// A pod that asks for another runtime, for kernel parameters or for further networks may fail by its own fault.
fn lacks_sandbox(Pod { metadata, spec, status }: &Pod, now: UnixMillis) -> bool {
    spec.runtime_class_name.is_none()
        && spec.security_context.sysctls.is_none()
        && !metadata.annotations.contains_key("k8s.v1.cni.cncf.io/networks")
        && !spec.host_network
        && status.pod_ip.is_empty()
        && workloads::age(&status.start_time, now) > SANDBOX_PATIENCE
}
