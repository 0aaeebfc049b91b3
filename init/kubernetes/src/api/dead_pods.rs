//! The pods of a dead machine: those that move at once, those that a fence releases, and those that stay.
//! Each deletion applies only to the version of the pod that was read.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use muster_kubernetes_objects::{
    AnyObject, HostPathSource, IntOrString, LabelRequirement, Metadata, PersistentVolume,
    PersistentVolumeClaim, Pod, PodPlacement, Reference, Toleration, Volume, Workload,
};
use muster_types::NodeName;
use serde_json::json;

use super::client::{ApiError, KubernetesApiClient, WriteVerb};
use super::dead_taints::{GONE, OUT_OF_SERVICE};

const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

const HOSTNAME: &str = "kubernetes.io/hostname";

/// The toleration of an unreachable node that Kubernetes gives every pod.
const DEFAULT_TOLERATION_SECONDS: i64 = 300;

/// Types of volumes that end with their pod, and that no other pod sees.
const VOLUMES_WITHOUT_DATA: [&str; 6] =
    ["configMap", "downwardAPI", "emptyDir", "image", "projected", "secret"];

/// Most deletions that are under way at a time.
const CONCURRENCY: usize = 16;

/// The reason why a fence leaves a pod on its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StayReason {
    NoController,
    Toleration,
    LocalData,
}

impl StayReason {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoController => "no controller would replace it",
            Self::Toleration => "it tolerates a node that is out of service",
            Self::LocalData => "its data is on that machine",
        }
    }
}

/// The effect of a fence on the pods of its node, apart from those that belong to the node or have ended.
#[derive(Debug, Default)]
pub struct FencePlan {
    deleted: Vec<Metadata>,
    /// The full names of the deleted pods that have no successor yet.
    pub released: Vec<String>,
    pub staying: Vec<(String, StayReason)>,
}

impl FencePlan {
    pub async fn read(client: &mut KubernetesApiClient, node: &NodeName) -> Result<Self, ApiError> {
        let mut plan = Self::default();
        for pod in pods_of(client, node).await? {
            let is_terminating = pod.metadata.deletion_timestamp.is_some();
            let mut reason = reason_to_stay(&pod);
            if reason.is_none() && has_local_claim(client, &pod).await? {
                reason = Some(StayReason::LocalData);
            }
            if let Some(reason) = reason.filter(|_| !is_terminating) {
                plan.staying.push((pod.metadata.full_name(), reason));
                continue;
            }
            if !(is_terminating && is_stateless(&pod)) {
                plan.released.push(pod.metadata.full_name());
            }
            plan.deleted.push(pod.metadata);
        }
        Ok(plan)
    }

    /// Deletes the pods by force. The caller must have confirmed the fence after the plan was read.
    pub async fn release(self, client: &mut KubernetesApiClient) -> Result<(), ApiError> {
        delete(client, self.deleted, Some(0)).await
    }
}

/// Deletes the pods that may run twice, so that their Deployments replace them. Returns their number. Changes nothing
/// unless `is_still_dead` holds after the objects are read.
pub async fn move_stateless(
    client: &mut KubernetesApiClient,
    node: &NodeName,
    is_still_dead: impl Fn() -> bool,
) -> Result<usize, ApiError> {
    let mut may_run_twice = BTreeMap::new();
    let mut moved = Vec::new();
    for pod in pods_of(client, node).await? {
        if pod.metadata.deletion_timestamp.is_some() || !is_stateless(&pod) || asks_to_stay(&pod) {
            continue;
        }
        let Some(set) = controller(&pod.metadata) else { continue };
        if !may_run_twice.contains_key(&set.uid) {
            let deployment = deployment_of(client, &pod.metadata.namespace, &set.name).await?;
            may_run_twice.insert(set.uid.clone(), deployment.as_ref().is_some_and(allows_two));
        }
        if may_run_twice[&set.uid] {
            moved.push(pod.metadata);
        }
    }
    if !is_still_dead() {
        return Ok(0);
    }
    let count = moved.len();
    delete(client, moved, None).await.map(|()| count)
}

/// Leaves out the pods that belong to the node, that have ended, or that only wait for a finalizer.
async fn pods_of(client: &mut KubernetesApiClient, node: &NodeName) -> Result<Vec<Pod>, ApiError> {
    let mut pods = Vec::new();
    let keep = |pod: Pod| {
        let kind = controller(&pod.metadata).map(|owner| owner.kind.as_str());
        let is_over = pod.has_ended() || pod.metadata.deletion_grace_period_seconds == Some(0);
        if !is_over && !matches!(kind, Some("DaemonSet" | "Node")) {
            pods.push(pod);
        }
    };
    client.list(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"), keep).await?;
    Ok(pods)
}

fn controller(object: &Metadata) -> Option<&Reference> {
    object.owner_references.iter().find(|owner| owner.controller)
}

fn is_stateless(pod: &Pod) -> bool {
    let has_no_data =
        |it: &Volume| VOLUMES_WITHOUT_DATA.iter().any(|&kind| it.source.contains_key(kind));
    controller(&pod.metadata).is_some_and(|owner| owner.kind == "ReplicaSet")
        && pod.spec.volumes.iter().all(has_no_data)
        && pod.spec.resource_claims.is_empty()
}

fn tolerations<'a>(
    pod: &'a Pod,
    key: &'a str,
    effect: &'a str,
) -> impl Iterator<Item = &'a Toleration> {
    let matches = move |it: &&Toleration| {
        ["", key].contains(&it.key.as_str()) && ["", effect].contains(&it.effect.as_str())
    };
    pod.spec.tolerations.iter().filter(matches)
}

/// Also true if its successor might be placed on the dead machine.
fn asks_to_stay(pod: &Pod) -> bool {
    let is_long =
        |it: &Toleration| it.toleration_seconds.is_none_or(|it| it > DEFAULT_TOLERATION_SECONDS);
    tolerations(pod, UNREACHABLE, "NoExecute").any(is_long)
        || tolerations(pod, GONE, "NoSchedule").next().is_some()
}

/// A Deployment that rolls with a surge runs a pod beside its successor at each update.
fn allows_two(deployment: &Workload) -> bool {
    let strategy = &deployment.spec.strategy;
    let has_surge = match &strategy.rolling_update.max_surge {
        Some(IntOrString::Int(count)) => *count > 0,
        Some(IntOrString::String(percent)) => percent.trim_end_matches('%').parse() != Ok(0),
        None => false,
    };
    strategy.r#type == "RollingUpdate" && has_surge && !is_pinned(&deployment.spec.template.spec)
}

/// Returns true if the pods name their only node.
fn is_pinned(placement: &PodPlacement) -> bool {
    let names_one = |it: &LabelRequirement| {
        [HOSTNAME, "metadata.name"].contains(&it.key.as_str())
            && it.operator == "In"
            && it.values.len() == 1
    };
    let required =
        &placement.affinity.node_affinity.required_during_scheduling_ignored_during_execution;
    let has_one_node = match required.node_selector_terms.as_slice() {
        [term] => term.match_expressions.iter().chain(&term.match_fields).any(names_one),
        _ => false,
    };
    has_one_node
        || !placement.node_name.is_empty()
        || placement.node_selector.contains_key(HOSTNAME)
}

fn reason_to_stay(pod: &Pod) -> Option<StayReason> {
    let containers = pod.spec.containers.iter().chain(&pod.spec.init_containers);
    let mounts = containers.flat_map(|container| &container.volume_mounts);
    let is_written = |name: &str| mounts.clone().any(|it| it.name == name && !it.read_only);
    let is_local =
        |it: &Volume| it.host_path.as_ref().is_some_and(may_hold_data) && is_written(&it.name);
    if controller(&pod.metadata).is_none() {
        Some(StayReason::NoController)
    } else if tolerations(pod, OUT_OF_SERVICE, "NoExecute")
        .any(|it| it.toleration_seconds.is_none())
    {
        Some(StayReason::Toleration)
    } else {
        pod.spec.volumes.iter().any(is_local).then_some(StayReason::LocalData)
    }
}

/// Many pods mount a device, a socket or the time zone of their machine, and do not say that they only read it.
fn may_hold_data(host_path: &HostPathSource) -> bool {
    let path = std::path::Path::new(&host_path.path);
    let of_system = ["/dev", "/proc", "/run", "/sys", "/var/run", "/etc/localtime", "/lib/modules"];
    !of_system.iter().any(|directory| path.starts_with(directory))
}

async fn has_local_claim(client: &mut KubernetesApiClient, pod: &Pod) -> Result<bool, ApiError> {
    let namespace = &pod.metadata.namespace;
    for source in pod.spec.volumes.iter().filter_map(|it| it.persistent_volume_claim.as_ref()) {
        let path =
            format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{}", source.claim_name);
        let claim = client.find::<PersistentVolumeClaim>(&path).await?;
        let Some(claim) = claim.filter(|claim| !claim.spec.volume_name.is_empty()) else {
            continue;
        };
        let path = format!("/api/v1/persistentvolumes/{}", claim.spec.volume_name);
        let volume = client.find::<PersistentVolume>(&path).await?;
        if volume.is_some_and(|it| it.spec.host_path.is_some() || it.spec.local.is_some()) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn deployment_of(
    client: &mut KubernetesApiClient,
    namespace: &str,
    set: &str,
) -> Result<Option<Workload>, ApiError> {
    let apps = format!("/apis/apps/v1/namespaces/{namespace}");
    let set = client.find::<AnyObject>(&format!("{apps}/replicasets/{set}")).await?;
    match set.as_ref().and_then(|set| controller(&set.metadata)) {
        Some(owner) if owner.kind == "Deployment" => {
            client.find(&format!("{apps}/deployments/{}", owner.name)).await
        }
        _ => Ok(None),
    }
}

/// Tries each pod, and returns the first error.
async fn delete(
    client: &mut KubernetesApiClient,
    pods: Vec<Metadata>,
    grace_seconds: Option<u32>,
) -> Result<(), ApiError> {
    let mut deletions = Vec::new();
    for Metadata { namespace, name, uid, resource_version, .. } in pods {
        let mut client = client.share();
        deletions.push(async move {
            let preconditions = json!({"uid": uid, "resourceVersion": resource_version});
            let options =
                json!({"gracePeriodSeconds": grace_seconds, "preconditions": preconditions});
            let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
            match client.change(WriteVerb::Delete, &path, &options).await {
                Err(error) if error.is_not_found() => Ok(()),
                result => result,
            }
        });
    }
    let results: Vec<_> = stream::iter(deletions).buffer_unordered(CONCURRENCY).collect().await;
    results.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::api::parse;

    fn pod(owner: &str, spec: &Value) -> Pod {
        let owners = json!([{"kind": owner, "controller": !owner.is_empty()}]);
        parse(&json!({"metadata": {"ownerReferences": owners}, "spec": spec})).unwrap()
    }

    fn tolerating(toleration: &Value) -> Value {
        json!({"tolerations": [toleration]})
    }

    fn mounting(path: &str, is_read_only: bool) -> Value {
        let mounts = json!([{"name": "v", "readOnly": is_read_only}]);
        json!({"volumes": [{"name": "v", "hostPath": {"path": path}}], "containers": [{"volumeMounts": mounts}]})
    }

    #[test]
    fn only_a_replica_without_data_and_with_the_usual_tolerations_moves_at_once() {
        let volume =
            |kind: &str| json!({"volumes": [{"name": "a", "secret": {}}, {"name": "b", kind: {}}]});
        let unreachable = |seconds: Value| {
            tolerating(
                &json!({"key": UNREACHABLE, "effect": "NoExecute", "tolerationSeconds": seconds}),
            )
        };
        for (owner, spec, moves) in [
            ("ReplicaSet", volume("emptyDir"), true),
            ("ReplicaSet", unreachable(json!(300)), true),
            ("StatefulSet", json!({}), false),
            ("Job", json!({}), false),
            ("", json!({}), false),
            ("ReplicaSet", volume("persistentVolumeClaim"), false),
            ("ReplicaSet", volume("hostPath"), false),
            ("ReplicaSet", volume("nfs"), false),
            ("ReplicaSet", volume("ofTheFuture"), false),
            ("ReplicaSet", json!({"resourceClaims": [{}]}), false),
            ("ReplicaSet", unreachable(json!(301)), false),
            ("ReplicaSet", unreachable(Value::Null), false),
            (
                "ReplicaSet",
                tolerating(&json!({"operator": "Exists", "effect": "NoSchedule"})),
                false,
            ),
        ] {
            let pod = pod(owner, &spec);
            assert_eq!(is_stateless(&pod) && !asks_to_stay(&pod), moves, "{owner} {spec}");
        }
    }

    #[test]
    fn only_a_deployment_that_surges_and_names_no_node_allows_two_copies() {
        let among = |nodes: &[&str]| {
            let term =
                json!({"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": nodes}]});
            let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
            json!({"affinity": {"nodeAffinity": required}})
        };
        for (kind, surge, placement, expected) in [
            ("RollingUpdate", json!("25%"), json!({}), true),
            ("RollingUpdate", json!(1), among(&["a", "b"]), true),
            ("RollingUpdate", json!("0%"), json!({}), false),
            ("RollingUpdate", json!(0), json!({}), false),
            ("Recreate", Value::Null, json!({}), false),
            ("RollingUpdate", json!(1), json!({"nodeName": "a"}), false),
            ("RollingUpdate", json!(1), json!({"nodeSelector": {HOSTNAME: "a"}}), false),
            ("RollingUpdate", json!(1), among(&["a"]), false),
        ] {
            let strategy = json!({"type": kind, "rollingUpdate": {"maxSurge": surge}});
            let spec = json!({"strategy": strategy, "template": {"spec": placement}});
            assert_eq!(allows_two(&parse(&json!({"spec": spec})).unwrap()), expected, "{spec}");
        }
    }

    #[test]
    fn a_fence_spares_a_pod_that_would_be_lost_or_lose_its_data() {
        for (owner, spec, expected) in [
            ("StatefulSet", json!({}), None),
            ("StatefulSet", mounting("/srv/db", true), None),
            ("StatefulSet", mounting("/dev/dri", false), None),
            ("StatefulSet", mounting("/srv/db", false), Some(StayReason::LocalData)),
            ("StatefulSet", mounting("/development", false), Some(StayReason::LocalData)),
            (
                "StatefulSet",
                tolerating(&json!({"operator": "Exists"})),
                Some(StayReason::Toleration),
            ),
            ("", json!({}), Some(StayReason::NoController)),
        ] {
            assert_eq!(reason_to_stay(&pod(owner, &spec)), expected, "{owner} {spec}");
        }
    }
}
