//! Finds out whether etcd has anything that a person has put there. It asks etcd and not the API server, so it also works
//! while Kubernetes starts, and in a cluster without Kubernetes.

use muster_units::units::etcd::client::{EtcdCallError, MemberClient};

/// The prefix of the objects of Kubernetes.
const REGISTRY: &str = "/registry/";

/// The only key that the API server writes outside of its prefix.
const COMPACTION_KEY: &str = "compact_rev_key";

/// The kinds that run something or hold data, as they are named in keys. Neither Muster nor Kubernetes creates any.
const WORKLOADS: [&str; 10] = [
    "controllers",
    "cronjobs",
    "daemonsets",
    "deployments",
    "jobs",
    "persistentvolumeclaims",
    "persistentvolumes",
    "pods",
    "replicasets",
    "statefulsets",
];

/// Annotation of the object that kubelet creates for a static pod. That pod belongs to its machine, and moves with it.
const MIRROR_ANNOTATION: &[u8] = b"kubernetes.io/config.mirror";

/// Returns the key of a workload or of other data, if there is any.
pub(crate) async fn find(client: &MemberClient) -> Result<Option<String>, EtcdCallError> {
    for key in client.keys().await? {
        let name = String::from_utf8_lossy(&key);
        if !is_workload(&name) {
            continue;
        }
        let is_pod = kind_of(&name) == Some("pods");
        if is_pod && client.get(&key).await?.is_none_or(|pod| is_static(&pod)) {
            continue;
        }
        return Ok(Some(name.into_owned()));
    }
    Ok(None)
}

fn kind_of(key: &str) -> Option<&str> {
    key.strip_prefix(REGISTRY)?.split('/').next()
}

fn is_workload(key: &str) -> bool {
    kind_of(key).map_or(key != COMPACTION_KEY, |kind| WORKLOADS.contains(&kind))
}

/// Only Secrets are encrypted, and protobuf has a text as it is.
fn is_static(pod: &[u8]) -> bool {
    pod.windows(MIRROR_ANNOTATION.len()).any(|window| window == MIRROR_ANNOTATION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_kubernetes_writes_by_itself_is_no_workload() {
        let own = [
            "compact_rev_key",
            "/registry/minions/cp-1",
            "/registry/services/specs/default/kubernetes",
            "/registry/podtemplates/a/b",
        ];
        assert_eq!(own.map(is_workload), [false; 4]);
        let others = ["/registry/deployments/shop/web", "/registry/pods/shop/web", "/my/key"];
        assert_eq!(others.map(is_workload), [true; 3]);
    }
}
