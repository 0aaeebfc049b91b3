//! The role bindings that Muster adds to those of Kubernetes.

use serde_json::json;

use super::client::{ApiError, KubernetesApiClient, WriteVerb};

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
    const API: &str = "rbac.authorization.k8s.io";
    for (group, role) in BINDINGS {
        let binding = json!({
            "apiVersion": format!("{API}/v1"),
            "kind": "ClusterRoleBinding",
            "metadata": {"name": group},
            "roleRef": {"apiGroup": API, "kind": "ClusterRole", "name": role},
            "subjects": [{"apiGroup": API, "kind": "Group", "name": group}],
        });
        let path = format!("/apis/{API}/v1/clusterrolebindings/{group}");
        // A webhook that is down refuses even a change without effect.
        if !client.get(&path).await.is_ok_and(|found| found["subjects"] == binding["subjects"]) {
            client.change(WriteVerb::Apply, &path, &binding).await?;
        }
    }
    Ok(())
}
