//! Reads what the decisions about pods need. It lists the pods of one node, and others only where those leave a doubt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_kubernetes::api::{ApiError, KubernetesApiClient};
use muster_kubernetes_objects::{Labels, List, Pod, Service, Workload as WorkloadObject};
use muster_state::limits::MAX_NOTED_PODS;
use muster_state::rollout::{NotedPod, NotedPods, Workload};
use muster_types::UnixMillis;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::step::{self, BARE, Disturbances, Readiness, Returning};

/// Pods of a Service that are read first. Usually one of them is ready on another node.
const SAMPLE: usize = 16;

/// Time limit for the metrics of a kubelet. Without them its pods count as ready a little later.
const METRICS_TIMEOUT: Duration = Duration::from_secs(1);

const NOT_READY: &str = "is not ready";

/// One look at the API.
pub(super) struct Look<'a> {
    client: &'a mut KubernetesApiClient,
    disturbances: &'a Disturbances,
    /// The metrics of probes, by node.
    probes: BTreeMap<String, String>,
    objects: BTreeMap<Workload, Option<WorkloadObject>>,
}

impl<'a> Look<'a> {
    pub(super) const fn new(
        client: &'a mut KubernetesApiClient,
        disturbances: &'a Disturbances,
    ) -> Self {
        Self { client, disturbances, probes: BTreeMap::new(), objects: BTreeMap::new() }
    }

    /// Returns the pods of a node that the API calls ready.
    pub(super) async fn ready_pods(&mut self, node: &str) -> Result<Vec<Pod>, ApiError> {
        let mut pods = self.pods_of(node).await?;
        pods.retain(|pod| step::is_live(pod) && pod.has_condition("Ready"));
        Ok(pods)
    }

    /// Returns the pods as the state records them.
    pub(super) async fn note(&mut self, pods: &[Pod]) -> Result<Vec<NotedPod>, ApiError> {
        let mut noted = Vec::new();
        for pod in pods {
            let workload = step::workload(pod);
            let object = match workload.kind.as_str() {
                "Deployment" | "ReplicaSet" => self.object(&workload).await?,
                _ => None,
            };
            // The status may not count this pod yet.
            let ready = object.map_or(0, |object| object.status.ready_replicas.max(1));
            let ready_replicas = ready.try_into().unwrap_or(u32::MAX);
            let one = NotedPod { name: pod.metadata.name.clone(), workload, ready_replicas };
            if noted.len() < MAX_NOTED_PODS && one.is_within_limits() {
                noted.push(one);
            } else {
                warn!(
                    pod = one.full_name(),
                    "too many pods or too long a name; not waiting for it"
                );
            }
        }
        Ok(noted)
    }

    /// Describes each noted pod of a node that is still wanted, and not ready again.
    pub(super) async fn missing(
        &mut self,
        node: &str,
        noted: &NotedPods,
    ) -> Result<Vec<String>, ApiError> {
        let present = self.pods_of(node).await?;
        let mut missing = Vec::new();
        for pod in noted.pods.iter().filter(|pod| !step::has_completed(&present, pod)) {
            let successors: Vec<_> =
                present.iter().filter(|it| step::is_successor(it, pod)).collect();
            let problem = if successors.is_empty() {
                self.replacement(pod, noted.noted_at).await?
            } else {
                (!self.has_ready(successors).await).then(|| NOT_READY.to_owned())
            };
            missing.extend(problem.map(|problem| format!("pod {} {problem}", pod.full_name())));
        }
        Ok(missing)
    }

    /// Describes each Service whose last ready pods are among `ready`, those of `node`, while another one is returning.
    pub(super) async fn endangered(
        &mut self,
        (node, ready): (&str, &[Pod]),
        returning: &Returning<'_>,
    ) -> Result<Vec<String>, ApiError> {
        let mut found = Vec::new();
        for namespace in ready.iter().map(|pod| &pod.metadata.namespace).collect::<BTreeSet<_>>() {
            let mut services = Vec::new();
            let path = format!("/api/v1/namespaces/{namespace}/services");
            self.client.list(&path, |service: Service| services.push(service)).await?;
            for Service { metadata, spec } in services {
                let is_selected = |pod: &&Pod| {
                    pod.metadata.namespace == *namespace && step::selects(&spec.selector, pod)
                };
                let own: Vec<_> = ready.iter().filter(is_selected).map(step::workload).collect();
                if own.is_empty() {
                    continue;
                }
                let Some(others) = self.unready_others(namespace, &spec.selector, node).await?
                else {
                    continue;
                };
                let other = others.iter().find(|pod| returning.includes(pod));
                let other = other.map(|pod| pod.metadata.full_name()).or_else(|| {
                    own.iter().find_map(|own| returning.awaited(own)).map(NotedPod::full_name)
                });
                found.extend(other.map(|other| {
                    format!(
                        "{node} has the last ready pod of the Service {}, and pod {other} is still returning",
                        metadata.full_name()
                    )
                }));
            }
        }
        Ok(found)
    }

    /// Returns the pods of a Service that are not on `node`. `None` if one of them is ready.
    async fn unready_others(
        &mut self,
        namespace: &str,
        selector: &Labels,
        node: &str,
    ) -> Result<Option<Vec<Pod>>, ApiError> {
        let labels: Vec<_> =
            selector.iter().map(|(key, value)| format!("{key}%3D{value}")).collect();
        let path = format!(
            "/api/v1/namespaces/{namespace}/pods?labelSelector={}&fieldSelector=spec.nodeName!%3D{node}",
            labels.join(",")
        );
        let sample: List<Pod> = self.client.get(&format!("{path}&limit={SAMPLE}")).await?;
        if self.has_ready(sample.items.iter().collect()).await {
            return Ok(None);
        }
        if sample.metadata.r#continue.is_empty() {
            return Ok(Some(sample.items));
        }
        let all = self.pods(&path, |_| true).await?;
        Ok((!self.has_ready(all.iter().collect()).await).then_some(all))
    }

    /// Describes why a pod that has left its node, or has ended, is not replaced yet.
    async fn replacement(
        &mut self,
        noted: &NotedPod,
        noted_at: UnixMillis,
    ) -> Result<Option<String>, ApiError> {
        let Workload { namespace, kind, name } = &noted.workload;
        let pods = format!("/api/v1/namespaces/{namespace}/pods");
        let path = match kind.as_str() {
            BARE | "Node" => return Ok(None),
            "StatefulSet"
                if let Some(pod) = self.client.find(&format!("{pods}/{}", noted.name)).await?
                    && step::is_successor(&pod, noted) =>
            {
                return Ok((!self.is_ready(&pod).await).then(|| NOT_READY.to_owned()));
            }
            "DaemonSet" | "Deployment" | "ReplicaSet" | "StatefulSet" => {
                let object = self.object(&noted.workload).await?;
                return Ok(object.and_then(|object| step::shortfall(noted, object)));
            }
            "Job" if is_name(name) => format!("{pods}?labelSelector=job-name%3D{name}"),
            _ => pods,
        };
        for pod in self.pods(&path, |pod| step::may_replace(pod, noted, noted_at)).await? {
            if !self.is_ready(&pod).await {
                return Ok(Some(format!("is not replaced ({} {NOT_READY})", pod.metadata.name)));
            }
        }
        Ok(None)
    }

    async fn has_ready(&mut self, pods: Vec<&Pod>) -> bool {
        for pod in pods {
            if self.is_ready(pod).await {
                return true;
            }
        }
        false
    }

    async fn is_ready(&mut self, pod: &Pod) -> bool {
        let back = match step::readiness(pod, self.disturbances) {
            Readiness::IfProbed(back) => back,
            known => return known == Readiness::Ready,
        };
        let node = &pod.spec.node_name;
        if !self.probes.contains_key(node) {
            let metrics = match timeout(METRICS_TIMEOUT, self.client.probe_metrics(node)).await {
                Ok(Ok(metrics)) => metrics,
                failure => {
                    debug!(node, ?failure, "cannot read the results of kubelet's probes");
                    String::new()
                }
            };
            self.probes.insert(node.clone(), metrics);
        }
        back.has_passed_probes(pod, &self.probes[node])
    }

    /// Reads a controller of the group `apps`.
    async fn object(&mut self, workload: &Workload) -> Result<Option<&WorkloadObject>, ApiError> {
        if !self.objects.contains_key(workload) {
            let Workload { namespace, kind, name } = workload;
            let path =
                format!("/apis/apps/v1/namespaces/{namespace}/{}s/{name}", kind.to_lowercase());
            let object = if is_name(name) { self.client.find(&path).await? } else { None };
            self.objects.insert(workload.clone(), object);
        }
        Ok(self.objects[workload].as_ref())
    }

    async fn pods_of(&mut self, node: &str) -> Result<Vec<Pod>, ApiError> {
        self.pods(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"), |_| true).await
    }

    async fn pods(
        &mut self,
        path: &str,
        is_kept: impl Fn(&Pod) -> bool,
    ) -> Result<Vec<Pod>, ApiError> {
        let mut pods = Vec::new();
        self.client.list(path, |pod| pods.extend(Some(pod).filter(&is_kept))).await?;
        Ok(pods)
    }
}

/// Returns true for a name that can be part of a path. Whoever creates a pod chooses the name of its owner.
fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(&b))
}
