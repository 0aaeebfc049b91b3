//! The objects of a chart as the cluster has them.

use std::collections::BTreeSet;

use muster_kubernetes_objects::{Metadata, TypedObject};
use muster_types::kubernetes::{HelmChart, ObjectName};

use super::ledger::DIGEST_LABEL;
use crate::api::{ApiError, KubernetesApiClient};
use crate::manifests::Discovery;

pub(super) const NAME_ANNOTATION: &str = "meta.helm.sh/release-name";
pub(super) const NAMESPACE_ANNOTATION: &str = "meta.helm.sh/release-namespace";

/// Most objects that are looked up for one record. Somebody else may have written it.
const MAX_OBJECTS: usize = 4096;

pub(super) struct Live<'a> {
    pub(super) client: KubernetesApiClient,
    pub(super) chart: &'a HelmChart,
    discovery: Discovery,
}

/// An object that exists, with its path.
pub(super) type Found = (String, TypedObject);

impl<'a> Live<'a> {
    pub(super) fn new(client: &mut KubernetesApiClient, chart: &'a HelmChart) -> Self {
        Self { client: client.share(), chart, discovery: Discovery::default() }
    }

    /// Returns the path of an object; `None` if the API does not serve its kind, or the name is more than a name.
    pub(super) async fn path(&mut self, name: &ObjectName) -> Result<Option<String>, ApiError> {
        if !is_plain(name) {
            return Ok(None);
        }
        let name = self.in_namespace(name);
        self.discovery.path(&mut self.client, &name).await
    }

    /// Returns the same name for each way in which a manifest can name one object.
    pub(super) async fn identity(&mut self, name: &ObjectName) -> Result<ObjectName, ApiError> {
        let mut identity = self.in_namespace(name);
        let is_namespaced =
            |path: String| path.contains(&format!("/namespaces/{}/", identity.namespace));
        if !self.path(name).await?.is_none_or(is_namespaced) {
            identity.namespace.clear();
        }
        identity.api_version.truncate(name.api_version.rfind('/').unwrap_or(0));
        Ok(identity)
    }

    pub(super) async fn identities(
        &mut self,
        names: &[ObjectName],
    ) -> Result<BTreeSet<ObjectName>, ApiError> {
        let mut all = BTreeSet::new();
        for name in names {
            all.insert(self.identity(name).await?);
        }
        Ok(all)
    }

    pub(super) async fn find(&mut self, name: &ObjectName) -> Result<Option<Found>, ApiError> {
        let Some(path) = self.path(name).await? else { return Ok(None) };
        Ok(self.client.find(&path).await?.map(|object| (path, object)))
    }

    /// Returns the objects of this release's templates among `names`, without those of `staying`.
    pub(super) async fn leaving(
        &mut self,
        names: &[ObjectName],
        staying: &[ObjectName],
    ) -> Result<Vec<Found>, ApiError> {
        let mut seen = self.identities(staying).await?;
        let mut found = Vec::new();
        for name in names.iter().take(MAX_OBJECTS) {
            if seen.insert(self.identity(name).await?) {
                found.extend(
                    self.find(name)
                        .await?
                        .filter(|(_, object)| is_of_templates(self.chart, &object.metadata)),
                );
            }
        }
        Ok(found)
    }

    fn in_namespace(&self, name: &ObjectName) -> ObjectName {
        let namespace =
            if name.namespace.is_empty() { &self.chart.namespace } else { &name.namespace };
        ObjectName { namespace: namespace.clone(), ..name.clone() }
    }
}

pub(super) fn is_owner(chart: &HelmChart, object: &Metadata) -> bool {
    object.annotation(NAME_ANNOTATION) == chart.name
        && object.annotation(NAMESPACE_ANNOTATION) == chart.namespace
}

/// Only somebody who may write an object can set Helm's annotations. A controller copies them to the objects that it
/// makes, and Muster gives them to the objects of `crds/`.
fn is_of_templates(chart: &HelmChart, object: &Metadata) -> bool {
    is_owner(chart, object)
        && object.annotation(DIGEST_LABEL).is_empty()
        && !object.owner_references.iter().any(|owner| owner.controller)
}

/// Returns true if the chart asks Helm to leave the object.
pub(super) fn is_kept_by_chart(object: &TypedObject) -> bool {
    object.metadata.annotation("helm.sh/resource-policy") == "keep"
}

/// Any other name could make a path of a subresource, such as the proxy of a Service.
fn is_plain(name: &ObjectName) -> bool {
    let is_segment = |text: &str| {
        !text.starts_with('.')
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._:@".contains(&b))
    };
    !name.name.is_empty()
        && name
            .api_version
            .splitn(2, '/')
            .chain([name.namespace.as_str(), name.name.as_str()])
            .all(is_segment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_reaches_no_other_path() {
        for (version, namespace, name, expected) in [
            ("rbac.authorization.k8s.io/v1", "", "system:a.b", true),
            ("v1", "a", "b/proxy/c", false),
            ("v1", "a", "b?c", false),
            ("v1", "a", "", false),
            ("v1", "..", "b", false),
            ("a/v1/namespaces/b", "a", "b", false),
        ] {
            let name = ObjectName {
                api_version: version.into(),
                kind: "A".into(),
                namespace: namespace.into(),
                name: name.into(),
            };
            assert_eq!(is_plain(&name), expected, "{name}");
        }
    }
}
