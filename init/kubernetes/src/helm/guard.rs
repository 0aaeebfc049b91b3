//! The data that a change of an object would lose, and the check of an operator's consent.

use std::collections::BTreeSet;

use hyper::StatusCode;
use muster_kubernetes_objects::{AnyObject, Metadata, TypedObject, Workload};
use serde_json::Value;

use super::objects::{DEFINITION, name_of};
use super::schemas;
use crate::api::{ApiError, KubernetesApiClient, WriteVerb, parse};
use crate::manifests::KEPT_KINDS;

/// Something with data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// Completes "removes …".
    pub description: String,
    pub uid: String,
}

/// Holds back what loses data without consent.
pub(super) struct Guard {
    pub(super) client: KubernetesApiClient,
    consent: BTreeSet<String>,
    /// The descriptions of all that was held back.
    pub(super) kept: BTreeSet<String>,
}

impl Guard {
    pub(super) fn new(client: &mut KubernetesApiClient, consent: BTreeSet<String>) -> Self {
        Self { client: client.share(), consent, kept: BTreeSet::new() }
    }

    /// Returns true if the object at this path may be deleted.
    pub(super) async fn allows_deletion(&mut self, path: &str) -> Result<bool, ApiError> {
        let Some(object) = self.client.find(path).await? else { return Ok(true) };
        let losses = of_deletion(&mut self.client, &object).await?;
        Ok(self.allows(losses))
    }

    /// Returns true if a CRD may get this form.
    pub(super) async fn allows_definition(
        &mut self,
        present: &Value,
        new: &Value,
    ) -> Result<bool, ApiError> {
        let loss = of_definition(&mut self.client, present, new).await?;
        Ok(self.allows(loss.into_iter().collect()))
    }

    fn allows(&mut self, losses: Vec<Loss>) -> bool {
        let refused = self.refused(losses);
        let is_allowed = refused.is_empty();
        self.kept.extend(refused);
        is_allowed
    }

    /// Returns what the `StatefulSet` at this path would lose without consent.
    pub(super) async fn refused_scaling(
        &mut self,
        path: &str,
        set: &str,
    ) -> Result<Vec<String>, ApiError> {
        let losses = of_scaling(&mut self.client, path, set).await?;
        Ok(self.refused(losses))
    }

    fn refused(&self, losses: Vec<Loss>) -> Vec<String> {
        losses
            .into_iter()
            .filter(|loss| !self.consent.contains(&loss.uid))
            .map(|loss| loss.description)
            .collect()
    }
}

/// Returns the object if it has data, or else the claims that Kubernetes deletes with it.
pub(super) async fn of_deletion(
    client: &mut KubernetesApiClient,
    object: &TypedObject,
) -> Result<Vec<Loss>, ApiError> {
    let TypedObject { kind, metadata, .. } = object;
    if KEPT_KINDS.contains(&kind.as_str()) {
        let content = match kind.as_str() {
            "Namespace" => "everything in it",
            DEFINITION => "all objects of its kind",
            _ => "its data",
        };
        return Ok(vec![Loss {
            description: format!("the {}, with {content}", name_of(object)),
            uid: metadata.uid.clone(),
        }]);
    }
    // An operator's object often owns a `StatefulSet`, and that the claims.
    let sets = client
        .list_metadata(&format!("/apis/apps/v1{}/statefulsets", scope(&metadata.namespace)))
        .await?
        .items;
    let sets = sets
        .iter()
        .map(|set| &set.metadata)
        .filter(|set| set.owner_references.iter().any(|owner| owner.uid == metadata.uid));
    let owners: BTreeSet<_> = sets.chain([metadata]).map(|owner| &owner.uid).collect();
    let is_owned =
        |claim: &Metadata| claim.owner_references.iter().any(|owner| owners.contains(&owner.uid));
    claims(client, &metadata.namespace, is_owned).await
}

/// Returns the fields that the objects of a kind lose if its CRD gets this form, as on the way back to an older chart.
pub(super) async fn of_definition(
    client: &mut KubernetesApiClient,
    present: &Value,
    new: &Value,
) -> Result<Option<Loss>, ApiError> {
    let Some(narrowing) = schemas::narrowing(present, new) else { return Ok(None) };
    let mut first = None;
    let look = |object: Value| {
        if first.is_none() {
            first = narrowing.dropped_field(&object).zip(parse::<TypedObject>(&object));
        }
    };
    let listed = client.list(&narrowing.collection, look).await;
    let metadata = parse::<AnyObject>(present).unwrap_or_default().metadata;
    let example = match (first, listed) {
        (Some((field, object)), _) => format!("such as {field} of the {}", name_of(&object)),
        // The webhook that converts them may be what has failed.
        (None, Err(ApiError::Refused { status, .. })) => {
            format!("from objects that cannot be listed ({status})")
        }
        (None, listed) => return listed.map(|()| None),
    };
    let description = format!("the fields that the CRD {} no longer has, {example}", metadata.name);
    Ok(Some(Loss { description, uid: format!("{}/fields", metadata.uid) }))
}

/// Returns the claims that Kubernetes deletes once this `StatefulSet` is applied. A dry run gives the whole set: a field
/// that the text lacks may stay as it is, or return to its default.
pub(super) async fn of_scaling(
    client: &mut KubernetesApiClient,
    path: &str,
    set: &str,
) -> Result<Vec<Loss>, ApiError> {
    let set: Workload = match client.send(WriteVerb::TryAsHelm, path, set).await {
        // Then the change itself fails too, or has yet to create the namespace.
        Err(ApiError::Refused { status, .. })
            if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS =>
        {
            return Ok(Vec::new());
        }
        set => set?,
    };
    if set.spec.persistent_volume_claim_retention_policy.when_scaled != "Delete" {
        return Ok(Vec::new());
    }
    claims(client, &set.metadata.namespace, |claim| is_scaled_away(&set, &claim.name)).await
}

fn is_scaled_away(set: &Workload, claim: &str) -> bool {
    let first = set.spec.ordinals.start;
    let ordinal = |template: &AnyObject| {
        claim
            .strip_prefix(&format!("{}-{}-", template.metadata.name, set.metadata.name))?
            .parse::<i64>()
            .ok()
    };
    let kept = first..first.saturating_add(set.spec.replicas.unwrap_or(1));
    set.spec
        .volume_claim_templates
        .iter()
        .filter_map(ordinal)
        .any(|ordinal| !kept.contains(&ordinal))
}

/// Returns the part of a path that names a namespace. An empty one stands for all.
fn scope(namespace: &str) -> String {
    if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") }
}

async fn claims(
    client: &mut KubernetesApiClient,
    namespace: &str,
    is_lost: impl Fn(&Metadata) -> bool,
) -> Result<Vec<Loss>, ApiError> {
    let scope = scope(namespace);
    let all = client.list_metadata(&format!("/api/v1{scope}/persistentvolumeclaims")).await?.items;
    let loss = |claim: Metadata| Loss {
        description: format!("the PersistentVolumeClaim {}, with its data", claim.full_name()),
        uid: claim.uid,
    };
    Ok(all.into_iter().map(|claim| claim.metadata).filter(is_lost).map(loss).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_claims_beyond_the_replicas_are_scaled_away() {
        for (replicas, claim, expected) in [
            (Some(2), "data-db-2", true),
            (Some(2), "data-db-1", false),
            (Some(0), "data-db-0", true),
            (Some(0), "data-db-other-0", false),
            (None, "data-db-1", true),
        ] {
            let spec = json!({"replicas": replicas, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
            let set = parse(&json!({"metadata": {"name": "db"}, "spec": spec})).unwrap();
            assert_eq!(is_scaled_away(&set, claim), expected, "{claim}");
        }
    }
}
