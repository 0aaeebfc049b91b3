//! The URL of an object, from the API's own list of its resources.

use std::collections::BTreeMap;

use muster_types::kubernetes::ObjectName;
use serde_json::Value;

use crate::api::{ApiError, KubernetesApiClient, items, text};

/// The lists that one pass has read, by the path of their group and version.
#[derive(Debug, Default)]
pub(super) struct Discovery(BTreeMap<String, Value>);

impl Discovery {
    /// Returns the path of an object; `None` if the API does not serve its kind in this version.
    pub(super) async fn path(
        &mut self,
        client: &mut KubernetesApiClient,
        object: &ObjectName,
    ) -> Result<Option<String>, ApiError> {
        let ObjectName { api_version, kind, namespace, name } = object;
        let base =
            format!("/{}/{api_version}", if api_version.contains('/') { "apis" } else { "api" });
        if !self.0.contains_key(&base) {
            let list = match client.get(&base).await {
                Err(error) if error.is_not_found() => Value::Null,
                list => list?,
            };
            self.0.insert(base.clone(), list);
        }
        // A subresource, such as `pods/status`, has the same kind.
        let resource = items(&self.0[&base]["resources"])
            .find(|resource| resource["kind"] == **kind && !text(&resource["name"]).contains('/'));
        Ok(resource.map(|resource| {
            let plural = text(&resource["name"]);
            match (resource["namespaced"] == true, namespace.as_str()) {
                (false, _) => format!("{base}/{plural}/{name}"),
                (true, "") => format!("{base}/namespaces/default/{plural}/{name}"),
                (true, _) => format!("{base}/namespaces/{namespace}/{plural}/{name}"),
            }
        }))
    }
}
