//! The MusterConfig object: its definition, its status, and the Secrets to which it refers.

use data_encoding::BASE64;
use muster_kubernetes_objects::{AnyObject, DockerConfig, MusterConfig, Secret};
use muster_types::UnixMillis;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::watch::WatchedResource;
use super::{ApiError, KubernetesApiClient, WriteVerb, parse};

const DEFINITION: &str = include_str!("muster_config.yaml");
const DEFINITION_PATH: &str =
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/musterconfigs.muster.internal";
const PATH: &str = "/apis/muster.internal/v1alpha1/musterconfigs/cluster";

/// The only namespace whose Secrets the object can name.
pub const SECRET_NAMESPACE: &str = "muster-system";

/// Changes with the object's `spec`. Only a trigger: a cache may be older than a restore of etcd.
#[derive(Debug, PartialEq, Eq)]
pub struct Generation(i64);

impl WatchedResource for Generation {
    const PATHS: &[&str] = &["/apis/muster.internal/v1alpha1/musterconfigs"];

    fn read(object: &Value) -> Self {
        Self(parse::<AnyObject>(object).unwrap_or_default().metadata.generation)
    }
}

/// Creates or updates the definition, and the namespace of the Secrets.
pub async fn define(client: &mut KubernetesApiClient) -> Result<(), ApiError> {
    client.send::<IgnoredAny>(WriteVerb::Apply, DEFINITION_PATH, DEFINITION).await?;
    client.ensure_namespace(SECRET_NAMESPACE).await.map(drop)
}

/// Reads the object from etcd; `None` if there is none.
pub async fn read(client: &mut KubernetesApiClient) -> Result<Option<MusterConfig>, ApiError> {
    client.find(PATH).await
}

/// Returns the time at which Kubernetes has first used this etcd's data. A backup keeps it.
pub async fn data_created_at(
    client: &mut KubernetesApiClient,
) -> Result<Option<UnixMillis>, ApiError> {
    let namespace: AnyObject = client.get("/api/v1/namespaces/kube-system").await?;
    let created = namespace.metadata.creation_timestamp.parse::<jiff::Timestamp>();
    Ok(created.ok().map(|time| UnixMillis::from_millis(time.as_millisecond())))
}

/// Returns a value of a Secret, or why there is none.
pub async fn secret(
    client: &mut KubernetesApiClient,
    name: &str,
    key: &str,
) -> Result<Result<String, String>, ApiError> {
    let missing = Err(format!(
        "the namespace {SECRET_NAMESPACE} has no Secret {name:?} with text in its key {key:?}"
    ));
    // It becomes a part of the path.
    if name.starts_with('.')
        || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(&b))
    {
        return Ok(missing);
    }
    let path = format!("/api/v1/namespaces/{SECRET_NAMESPACE}/secrets/{name}");
    let mut secret: Secret = client.find(&path).await?.unwrap_or_default();
    let value = secret.data.remove(key).flatten();
    Ok(value.as_deref().and_then(decode).map_or(missing, Ok))
}

fn decode(base64: &str) -> Option<String> {
    String::from_utf8(BASE64.decode(base64.as_bytes()).ok()?).ok()
}

/// Returns the user and the password for a registry from the text of a `.dockerconfigjson`.
pub fn registry_login(config: &str, registry: &str) -> Option<(String, String)> {
    let config: DockerConfig = serde_json::from_str(config).ok()?;
    let is_for = |server: &str| {
        let host = server.rsplit("://").next().and_then(|rest| rest.split('/').next());
        host.is_some_and(|host| host == registry || host.strip_prefix("index.") == Some(registry))
    };
    let (_, entry) = config.auths.iter().find(|(server, _)| is_for(server))?;
    let joined = decode(&entry.auth).unwrap_or_default();
    let (user, password) =
        joined.split_once(':').or(entry.username.as_deref().zip(entry.password.as_deref()))?;
    Some((user.to_owned(), password.to_owned()))
}

/// The condition that is true, by the convention of kstatus, which Flux reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Ready,
    Reconciling,
    /// Nothing more happens until somebody acts.
    Stalled,
}

/// The status of one generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectStatus {
    pub condition: Condition,
    /// One word for programs.
    pub reason: &'static str,
    pub message: String,
    pub release: Option<String>,
}

impl ObjectStatus {
    /// Writes it as that of the generation of `object`, unless the object has it.
    pub async fn write(
        &self,
        client: &mut KubernetesApiClient,
        object: &MusterConfig,
        now: UnixMillis,
    ) -> Result<(), ApiError> {
        let generation = object.metadata.generation;
        let conditions =
            [Condition::Ready, Condition::Reconciling, Condition::Stalled].map(|condition| {
                let kind = format!("{condition:?}");
                let status = if condition == self.condition { "True" } else { "False" };
                let mut old = object.status.conditions.iter();
                let same = old.find(|old| old.r#type == kind && old.status == status);
                let since =
                    same.map_or_else(|| now.to_rfc3339(), |old| old.last_transition_time.clone());
                json!({
                    "type": kind, "status": status, "reason": self.reason, "message": self.message,
                    "observedGeneration": generation, "lastTransitionTime": since,
                })
            });
        let status = json!({"observedGeneration": generation, "release": self.release, "conditions": conditions});
        if parse(&status).as_ref() == Some(&object.status) {
            return Ok(());
        }
        // The object may have been replaced by one that has the same generation.
        let patch = json!({"metadata": {"resourceVersion": object.metadata.resource_version}, "status": status});
        client.change(WriteVerb::Merge, &format!("{PATH}/status"), &patch).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_found_in_each_form_of_dockers_file_and_only_for_its_registry() {
        let config = r#"{"auths": {"https://index.docker.io/v1/": {"auth": "YTpiOmM="},
            "r.example:5000": {"username": "u", "password": "p"}}}"#;
        let pair = |user: &str, password: &str| Some((user.to_owned(), password.to_owned()));
        assert_eq!(registry_login(config, "docker.io"), pair("a", "b:c"));
        assert_eq!(registry_login(config, "r.example:5000"), pair("u", "p"));
        assert_eq!(registry_login(config, "r.example"), None);
    }
}
