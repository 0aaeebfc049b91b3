//! The marks on the Node of a dead machine. Each change applies only to the version of the Node that was read.

use std::time::Duration;

use muster_kubernetes_objects::{AnyObject, Condition, Lease, Node, Taint};
use muster_types::{NodeName, UnixMillis};
use serde_json::json;

use super::client::{ApiError, KubernetesApiClient, WriteVerb};

/// Keeps new pods away from a machine that is gone.
pub(super) const GONE: &str = "muster.internal/gone";

/// Lets Kubernetes detach volumes without the word of their node. It looks at the key only. The usual effect `NoExecute`
/// would also evict the pods that must stay.
pub(super) const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Tells Muster's taints from those of a person.
const VALUE: &str = "muster";

const EFFECT: &str = "NoSchedule";

/// A little more than the time between two renewals of a kubelet's lease.
pub const LEASE_INTERVAL: Duration = Duration::from_secs(12);

/// Muster's taints of one Node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeadTaints {
    pub is_gone: bool,
    pub is_fenced: bool,
}

impl DeadTaints {
    pub fn of(node: &Node) -> Self {
        let has = |key| node.spec.taints.iter().any(|taint| is_own(taint, key));
        Self { is_gone: has(GONE), is_fenced: has(OUT_OF_SERVICE) }
    }

    /// Gives the Node these taints, and updates its version.
    pub async fn set(
        self,
        client: &mut KubernetesApiClient,
        node: &mut Node,
    ) -> Result<(), ApiError> {
        let taints = self.applied_to(&node.spec.taints);
        if taints == node.spec.taints {
            return Ok(());
        }
        let metadata = json!({"resourceVersion": node.metadata.resource_version});
        let patch = json!({"metadata": metadata, "spec": {"taints": taints}}).to_string();
        let changed: AnyObject = client.send(WriteVerb::Merge, &path(node), &patch).await?;
        (node.metadata, node.spec.taints) = (changed.metadata, taints);
        Ok(())
    }

    fn applied_to(self, found: &[Taint]) -> Vec<Taint> {
        let mut taints = found.to_vec();
        for (key, is_wanted) in [(GONE, self.is_gone), (OUT_OF_SERVICE, self.is_fenced)] {
            if !is_wanted {
                taints.retain(|taint| !is_own(taint, key));
            } else if !taints.iter().any(|taint| taint.key == key && taint.effect == EFFECT) {
                taints.push(Taint::new(key, VALUE, EFFECT));
            }
        }
        taints
    }
}

fn is_own(taint: &Taint, key: &str) -> bool {
    taint.key == key && taint.value == VALUE
}

fn path(node: &Node) -> String {
    format!("/api/v1/nodes/{}", node.metadata.name)
}

/// Returns true if the kubelet of a Node has renewed its lease within its usual interval. A wrong clock can hide that.
pub async fn has_renewed_lease(
    client: &mut KubernetesApiClient,
    node: &NodeName,
    now: UnixMillis,
) -> Result<bool, ApiError> {
    let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{node}");
    let renewed = client
        .find::<Lease>(&path)
        .await?
        .and_then(|it| it.spec.renew_time.parse::<jiff::Timestamp>().ok());
    let distance =
        renewed.map(|at| Duration::from_millis(at.as_millisecond().abs_diff(now.as_millis())));
    Ok(distance.is_some_and(|distance| distance < LEASE_INTERVAL))
}

/// Does for a fenced Node what Kubernetes does after its grace period. Storage such as Longhorn waits for that.
pub async fn mark_unready(
    client: &mut KubernetesApiClient,
    node: &Node,
    now: UnixMillis,
) -> Result<(), ApiError> {
    if !Condition::find(&node.status.conditions, "Ready").is_some_and(Condition::is_true) {
        return Ok(());
    }
    let unknown = json!({
        "type": "Ready",
        "status": "Unknown",
        "reason": "NodeStatusUnknown",
        "message": "Muster has fenced the machine",
        "lastTransitionTime": now.to_rfc3339(),
    });
    let metadata = json!({"resourceVersion": node.metadata.resource_version});
    let patch = json!({"metadata": metadata, "status": {"conditions": [unknown]}});
    client.change(WriteVerb::StrategicMerge, &format!("{}/status", path(node)), &patch).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_taints_of_a_person_stay_and_none_is_set_twice() {
        let both = DeadTaints { is_gone: true, is_fenced: true };
        for (effect, count) in [("NoExecute", 3), (EFFECT, 2)] {
            let theirs = [Taint::new(OUT_OF_SERVICE, "nodeshutdown", effect)];
            let set = both.applied_to(&both.applied_to(&theirs));
            assert_eq!(set.len(), count);
            assert_eq!(DeadTaints::default().applied_to(&set), theirs);
        }
    }
}
