//! Muster's default of Pod Security, and the labels that exempt the namespaces from before it.

use std::sync::Arc;

use muster_kubernetes_objects::AnyObject;
use muster_types::kubernetes::API_SERVER;
use serde_json::json;
use tracing::info;

use super::client::{ApiError, KubernetesApiClient, WriteVerb};
use crate::spec::NodeSpec;

/// Name of the admission plugin.
pub(crate) const PLUGIN: &str = "PodSecurity";

/// The namespace in which the default does not hold.
pub(crate) const EXEMPT_NAMESPACE: &str = "kube-system";

/// Label of a namespace with its level.
pub const ENFORCE_LABEL: &str = "pod-security.kubernetes.io/enforce";

const NAMESPACES: &str = "/api/v1/namespaces";

/// Exists once the namespaces from before the default have their labels. It is in Kubernetes, so a snapshot has both or
/// neither.
const MARKER: &str = "muster-pod-security";

/// Returns true if the operator configures the plugin, or gives the file that would.
pub fn is_configured(spec: &NodeSpec) -> bool {
    let flags = spec.flags.get(API_SERVER);
    spec.documents.admission.contains_key(PLUGIN)
        || flags.is_some_and(|flags| flags.contains_key("admission-control-config-file"))
}

/// Returns the namespaces in which the default would hold.
pub async fn unlabelled(client: &mut KubernetesApiClient) -> Result<Vec<String>, ApiError> {
    let mut names = Vec::new();
    let keep = |AnyObject { metadata }| {
        if !metadata.labels.contains_key(ENFORCE_LABEL) && metadata.name != EXEMPT_NAMESPACE {
            names.push(metadata.name);
        }
    };
    client.list(NAMESPACES, keep).await?;
    Ok(names)
}

/// Labels these namespaces `privileged`, and records that no other is to be.
pub async fn exempt(client: &mut KubernetesApiClient, names: &[String]) -> Result<(), ApiError> {
    let patch = json!({"metadata": {"labels": {ENFORCE_LABEL: "privileged"}}});
    for name in names {
        match client.change(WriteVerb::Merge, &format!("{NAMESPACES}/{name}"), &patch).await {
            Err(error) if error.is_not_found() => {}
            result => result?,
        }
        info!(
            namespace = name,
            "namespace labelled privileged: it is older than the default of Pod Security"
        );
    }
    let marker = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": MARKER}});
    client.change(WriteVerb::Apply, &config_map(MARKER), &marker).await
}

/// Records that a new cluster has no namespace to exempt. Data from a snapshot has kubeadm's `ConfigMap`, or the object of
/// Muster at the path `own`. So this must succeed before Muster creates that object.
pub(super) async fn mark_if_new(
    client: &mut KubernetesApiClient,
    own: &str,
) -> Result<(), ApiError> {
    let is_confined = client.specs().borrow().network.confines_pods;
    if !is_confined
        || exists(client, own).await?
        || exists(client, &config_map("kubeadm-config")).await?
    {
        return Ok(());
    }
    exempt(client, &[]).await
}

/// Exempts the namespaces of a restored snapshot from before the default, so that its workloads start. Call it after
/// `rbac::apply` has succeeded.
pub async fn exempt_restored(client: &mut KubernetesApiClient) -> Result<(), ApiError> {
    let spec = Arc::clone(&client.specs().borrow());
    if !spec.network.confines_pods || exists(client, &config_map(MARKER)).await? {
        return Ok(());
    }
    let names = if is_configured(&spec) { Vec::new() } else { unlabelled(client).await? };
    exempt(client, &names).await
}

fn config_map(name: &str) -> String {
    format!("{NAMESPACES}/{EXEMPT_NAMESPACE}/configmaps/{name}")
}

async fn exists(client: &mut KubernetesApiClient, path: &str) -> Result<bool, ApiError> {
    Ok(client.find::<AnyObject>(path).await?.is_some())
}
