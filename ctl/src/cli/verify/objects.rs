//! The objects that `verify` creates, and what their status means. No I/O.

use muster_kubernetes_objects::{Pod, Service, StorageClass};
use serde_json::{Value, json};

/// The policy allows the first port. Only kubelet may reach the second, and so proves that it listens.
const SERVER: &str = "httpd -p 8080 -h /etc && exec httpd -f -p 8081 -h /etc";

const CLIENT: &str = include_str!("client.sh");

/// The user `nobody`.
const USER: u32 = 65534;

pub(super) fn account() -> Value {
    json!({"metadata": {"name": "verify"}, "automountServiceAccountToken": false})
}

pub(super) fn service() -> Value {
    let ports = json!([{"port": 80, "targetPort": 8080}]);
    json!({"metadata": {"name": "server"}, "spec": {"selector": {"role": "server"}, "ports": ports}})
}

pub(super) fn policy() -> Value {
    let ingress = json!([{"ports": [{"port": 8080}]}]);
    let spec = json!({"podSelector": {"matchLabels": {"role": "server"}}, "ingress": ingress});
    json!({"metadata": {"name": "server"}, "spec": spec})
}

/// Returns a pod that the strictest Pod Security Standard admits, on any node.
fn pod(role: &str, number: usize, image: &str, script: &[&str]) -> Value {
    let command = [&["sh", "-c"], script].concat();
    json!({
        "metadata": {"name": format!("{role}-{number}"), "labels": {"role": role}},
        "spec": {
            "serviceAccountName": "verify",
            "restartPolicy": "Never",
            // Otherwise a pod on a dead node would keep the namespace.
            "terminationGracePeriodSeconds": 0,
            "tolerations": [{"operator": "Exists"}],
            "securityContext": {
                "runAsUser": USER,
                "runAsNonRoot": true,
                "fsGroup": USER,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [{
                "name": "main",
                "image": image,
                "imagePullPolicy": "IfNotPresent",
                "command": command,
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
            }],
        },
    })
}

pub(super) fn server(number: usize, image: &str, node: &str) -> Value {
    let mut pod = pod("server", number, image, &[SERVER]);
    pod["spec"]["nodeName"] = node.into();
    pod["spec"]["containers"][0]["readinessProbe"] =
        json!({"tcpSocket": {"port": 8081}, "periodSeconds": 1});
    pod
}

/// Returns the client on the node of the server `own`. It also calls the server `next`.
pub(super) fn client(
    number: usize,
    image: &str,
    [own, next]: [&Pod; 2],
    service: &Service,
) -> Value {
    let script =
        [CLIENT, "client", &own.status.pod_ip, &next.status.pod_ip, &service.spec.cluster_ip];
    let mut pod = pod("client", number, image, &script);
    pod["spec"]["nodeName"] = json!(own.spec.node_name);
    pod
}

/// Returns the class for a test volume: the default one if possible. Only a class that creates and deletes volumes by
/// itself leaves nothing behind.
pub(super) fn choose_class(classes: &[StorageClass]) -> Option<&str> {
    let usable = classes.iter().filter(|class| {
        class.reclaim_policy == "Delete" && class.provisioner != "kubernetes.io/no-provisioner"
    });
    let chosen = usable.max_by_key(|class| {
        class.metadata.annotation("storageclass.kubernetes.io/is-default-class") == "true"
    });
    chosen.map(|class| class.metadata.name.as_str())
}

pub(super) fn claim(class: &str) -> Value {
    let resources = json!({"requests": {"storage": "1Gi"}});
    let spec = json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": resources});
    json!({"metadata": {"name": "volume"}, "spec": spec})
}

/// Returns a pod that has the claim at `/volume`. The scheduler places it where the volume can be.
pub(super) fn volume_user(role: &str, image: &str, script: &str) -> Value {
    let mut pod = pod(role, 0, image, &[script]);
    pod["spec"]["tolerations"] =
        json!([{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}]);
    pod["spec"]["volumes"] =
        json!([{"name": "volume", "persistentVolumeClaim": {"claimName": "volume"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "volume", "mountPath": "/volume"}]);
    pod
}

/// Returns true if a server is ready, or another pod has ended well.
pub(super) fn has_succeeded(pod: &Pod) -> bool {
    if pod.metadata.label("role") == "server" {
        pod.status.container_statuses.iter().any(|one| one.ready) && !pod.status.pod_ip.is_empty()
    } else {
        pod.status.phase == "Succeeded"
    }
}

pub(super) fn lacks_image(pod: &Pod) -> bool {
    let mut reasons = pod.status.container_statuses.iter().map(|one| &*one.state.waiting.reason);
    reasons.any(|reason| matches!(reason, "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName"))
}

/// Returns true if more time is unlikely to change the result.
pub(super) fn is_settled(pod: &Pod) -> bool {
    has_succeeded(pod) || lacks_image(pod) || pod.status.phase == "Failed"
}

/// Returns what a pod has written as its result, or why it has none. May be empty.
pub(super) fn message(pod: &Pod) -> &str {
    let state = pod.status.container_statuses.first().map(|container| &container.state);
    let own = state
        .and_then(|state| state.terminated.message.as_deref().or(state.waiting.message.as_deref()));
    own.or(pod.status.message.as_deref()).unwrap_or_default().trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_test_volume_is_of_a_class_that_deletes_it() {
        let class = |name, policy, provisioner, is_default| {
            let annotations = json!({"storageclass.kubernetes.io/is-default-class": is_default});
            let class = json!({"metadata": {"name": name, "annotations": annotations}, "reclaimPolicy": policy, "provisioner": provisioner});
            serde_json::from_value::<StorageClass>(class).unwrap()
        };
        let kept = class("kept", "Retain", "csi", "true");
        let manual = class("manual", "Delete", "kubernetes.io/no-provisioner", "true");
        assert_eq!(choose_class(&[kept.clone(), manual]), None);
        let (usual, other) =
            (class("usual", "Delete", "csi", "true"), class("other", "Delete", "csi", "false"));
        assert_eq!(choose_class(&[kept, other.clone()]), Some("other"));
        assert_eq!(choose_class(&[usual, other]), Some("usual"));
    }
}
