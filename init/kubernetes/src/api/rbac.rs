//! The role bindings that Muster adds to those of Kubernetes.

use muster_kubernetes_objects::RbacObject;
use muster_types::kubernetes::PROXY;
use serde_json::json;

use super::client::{ApiError, KubernetesApiClient, WriteVerb, parse};
use super::pod_security;

const API: &str = "rbac.authorization.k8s.io";

/// Groups in the certificates of `musterctl kubeconfig`.
pub const ADMINS: &str = "muster:admins";
pub const VIEWERS: &str = "muster:viewers";

/// Group of the API servers as clients of kubelets, for `kubectl logs` and `exec`.
pub const API_SERVERS: &str = "muster:api-servers";

/// Each group with its cluster role. None has `edit`: in all namespaces that is as strong as `cluster-admin`.
const BINDINGS: [(&str, &str); 3] =
    [(API_SERVERS, "system:kubelet-api-admin"), (ADMINS, "cluster-admin"), (VIEWERS, "view")];

/// Creates the bindings, or restores them.
pub async fn apply(client: &mut KubernetesApiClient) -> Result<(), ApiError> {
    let path_of = |group: &str| format!("/apis/{API}/v1/clusterrolebindings/{group}");
    pod_security::mark_if_new(client, &path_of(API_SERVERS)).await?;
    for (group, role) in BINDINGS {
        let binding = json!({
            "apiVersion": format!("{API}/v1"),
            "kind": "ClusterRoleBinding",
            "metadata": {"name": group},
            "roleRef": {"apiGroup": API, "kind": "ClusterRole", "name": role},
            "subjects": [{"apiGroup": API, "kind": "Group", "name": group}],
        });
        let path = path_of(group);
        // A webhook that is down refuses even a change without effect.
        if client.get::<RbacObject>(&path).await.ok() != parse(&binding) {
            client.change(WriteVerb::Apply, &path, &binding).await?;
        }
    }
    Ok(())
}

/// Lets workers read what network policies need, or takes that back. It goes to the identity of kube-proxy: a right of
/// the kubelets would undo the limits of the Node authorizer for whoever has a kubelet's key. `with_pods`: workers do not
/// get their extract of the pods from the control plane yet.
pub async fn grant_policy_reads(
    client: &mut KubernetesApiClient,
    is_granted: bool,
    with_pods: bool,
) -> Result<(), ApiError> {
    const NAME: &str = "muster:network-policy";
    let verbs = ["list", "watch"];
    let core: &[&str] = if with_pods { &["namespaces", "pods"] } else { &["namespaces"] };
    let rules = json!([
        {"apiGroups": [""], "resources": core, "verbs": verbs},
        {"apiGroups": ["networking.k8s.io"], "resources": ["networkpolicies"], "verbs": verbs},
    ]);
    let binding = json!({
        "kind": "ClusterRoleBinding",
        "roleRef": {"apiGroup": API, "kind": "ClusterRole", "name": NAME},
        "subjects": [{"apiGroup": API, "kind": "User", "name": format!("system:{PROXY}")}],
    });
    let role = json!({"kind": "ClusterRole", "rules": rules});
    for (collection, mut object) in [("clusterroles", role), ("clusterrolebindings", binding)] {
        object["apiVersion"] = format!("{API}/v1").into();
        object["metadata"] = json!({"name": NAME});
        let path = format!("/apis/{API}/v1/{collection}/{NAME}");
        let found = client.find::<RbacObject>(&path).await?;
        if !is_granted && found.is_some() {
            client.change(WriteVerb::Delete, &path, &json!({})).await?;
        } else if is_granted && found != parse(&object) {
            client.change(WriteVerb::Apply, &path, &object).await?;
        }
    }
    Ok(())
}
