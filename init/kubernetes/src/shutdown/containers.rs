//! Stops containers as kubelet would. It has noted their hooks and grace periods in the runtime, so this needs no API.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use muster_kubernetes_objects::Pod;
use muster_types::error::chain;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::pre_stop;
use crate::cri::{Container, ContainerClient};

pub(super) const POD_UID: &str = "io.kubernetes.pod.uid";
pub(super) const POD_NAME: &str = "io.kubernetes.pod.name";
const NAME: &str = "io.kubernetes.container.name";
const GRACE: &str = "io.kubernetes.pod.terminationGracePeriod";

const DEFAULT_GRACE: Duration = Duration::from_secs(30);

/// Time between the signal and the kill, also after a hook that has used up the grace period.
pub(super) const MIN_GRACE: Duration = Duration::from_secs(2);

/// Priority of `system-cluster-critical`.
const CRITICAL: i64 = 2_000_000_000;

/// Containers that others may need until their end: sidecars, and those of critical pods such as a pod network's. Each is
/// the uid of its pod and its name.
#[derive(Debug, Default)]
pub(super) struct LateContainers(BTreeSet<[String; 2]>);

impl LateContainers {
    pub(super) fn add(&mut self, pod: &Pod) {
        let is_critical = pod.spec.priority >= CRITICAL;
        let late = pod.sidecars().chain(pod.spec.containers.iter().filter(|_| is_critical));
        self.0.extend(late.map(|one| [pod.metadata.uid.clone(), one.name.clone()]));
    }

    pub(super) fn contains(&self, container: &Container) -> bool {
        self.0.contains(
            &[POD_UID, NAME].map(|key| container.labels.get(key).cloned().unwrap_or_default()),
        )
    }
}

/// Runs the container's hook, signals it, and kills it at the end of its grace period, or after `limit`. The hook calls none of
/// the `lost` addresses. Returns true if the container has ended.
pub(super) async fn stop(
    client: &ContainerClient,
    container: &Container,
    limit: Duration,
    lost: &[IpAddr],
) -> bool {
    let (pod, started) = (container.labels.get(POD_NAME), Instant::now());
    let seconds = container.annotations.get(GRACE).and_then(|seconds| seconds.parse().ok());
    let grace = seconds.map_or(DEFAULT_GRACE, Duration::from_secs).min(limit);
    if let Ok(Err(error)) = timeout(grace, pre_stop::run(client, container, lost)).await {
        warn!(pod, error = chain(&error), "a preStop hook has failed");
    }
    let left = grace.saturating_sub(started.elapsed()).max(MIN_GRACE);
    let stopped = client.stop(container, left).await;
    stopped.inspect_err(|error| warn!(pod, error = chain(error), "cannot stop a container")).is_ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sidecars_and_critical_pods_stop_last() {
        let mut late = LateContainers::default();
        for (uid, priority) in [("plain", 0), ("critical", CRITICAL)] {
            let pod = json!({"metadata": {"uid": uid}, "spec": {
                "priority": priority,
                "initContainers": [{"name": "init"}, {"name": "sidecar", "restartPolicy": "Always"}],
                "containers": [{"name": "main"}],
            }});
            late.add(&crate::api::parse(&pod).unwrap());
        }
        for (uid, name, is_late) in [
            ("plain", "main", false),
            ("plain", "init", false),
            ("plain", "sidecar", true),
            ("critical", "main", true),
            ("unknown", "sidecar", false),
        ] {
            let labels =
                [(POD_UID, uid), (NAME, name)].map(|(key, value)| (key.into(), value.into()));
            let container = Container { labels: labels.into(), ..Container::default() };
            assert_eq!(late.contains(&container), is_late, "{uid} {name}");
        }
    }
}
