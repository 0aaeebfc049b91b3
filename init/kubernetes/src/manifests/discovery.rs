//! The URL of an object, from the API's own list of its resources.

use std::collections::BTreeMap;

use muster_kubernetes_objects::ApiResourceList;
use muster_types::kubernetes::ObjectName;

use crate::api::{ApiError, KubernetesApiClient};

/// The lists that one pass has read, by the path of their group and version.
#[derive(Debug, Default)]
pub(crate) struct Discovery(BTreeMap<String, ApiResourceList>);

impl Discovery {
    /// Returns the path of an object; `None` if the API does not serve its kind in this version.
    pub(crate) async fn path(
        &mut self,
        client: &mut KubernetesApiClient,
        object: &ObjectName,
    ) -> Result<Option<String>, ApiError> {
        let ObjectName { api_version, kind, namespace, name } = object;
        let base =
            format!("/{}/{api_version}", if api_version.contains('/') { "apis" } else { "api" });
        if !self.0.contains_key(&base) {
            let list = client.find(&base).await?.unwrap_or_default();
            self.0.insert(base.clone(), list);
        }
        // A subresource, such as `pods/status`, has the same kind.
        let mut resources = self.0[&base].resources.iter();
        let resource = resources.find(|one| one.kind == *kind && !one.name.contains('/'));
        Ok(resource.map(|resource| {
            let plural = &resource.name;
            match (resource.namespaced, namespace.as_str()) {
                (false, _) => format!("{base}/{plural}/{name}"),
                (true, "") => format!("{base}/namespaces/default/{plural}/{name}"),
                (true, _) => format!("{base}/namespaces/{namespace}/{plural}/{name}"),
            }
        }))
    }
}
