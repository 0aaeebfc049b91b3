//! Re-encryption of Secrets, for a rotation of their key.

use muster_kubernetes_objects::{AnyObject, IdentifiedObject, Identity};
use serde_json::json;

use super::client::{ApiError, KubernetesApiClient, WriteVerb};

/// Makes the API server write every Secret that it has read with another key than its first. Changes no content.
/// Returns the number of Secrets.
///
/// # Errors
/// The first Secret that may still need another key, with the reason.
pub async fn reencrypt(client: &mut KubernetesApiClient) -> Result<usize, String> {
    let mut names = Vec::new();
    let keep = |secret: IdentifiedObject| names.push(secret.metadata);
    let listed = client.list("/api/v1/secrets", keep).await;
    listed.map_err(|error| format!("cannot list them: {error}"))?;
    for Identity { namespace, name, .. } in &names {
        let path = format!("/api/v1/namespaces/{namespace}/secrets/{name}");
        let Err(error) = client.change(WriteVerb::Merge, &path, &json!({})).await else { continue };
        // The error of a Secret whose namespace is gone is "not found" too.
        if !matches!(client.find::<AnyObject>(&path).await, Ok(None)) {
            // The message of a webhook may repeat a value.
            let why = match error {
                ApiError::Refused { status, .. } => status.to_string(),
                ApiError::NoAnswer(why) => why,
            };
            return Err(format!(
                "{namespace}/{name}: {why}; `kubectl patch secret -n {namespace} {name} -p {{}}` shows the reason"
            ));
        }
    }
    Ok(names.len())
}
