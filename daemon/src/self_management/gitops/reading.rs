//! Reads the MusterConfig object, and the Secrets that it names.

use muster_config::secret_references;
use muster_kubernetes::api::{ApiError, KubernetesApiClient, muster_config as object};
use muster_kubernetes_objects::MusterConfig;
use muster_state::ClusterState;
use muster_state::gitops::ObjectRequest;

use super::{origin, request, step};

/// The object, as one round has read it.
pub(super) struct Reading {
    pub(super) object: MusterConfig,
    /// What it asks for, or why it is invalid.
    pub(super) request: Result<ObjectRequest, String>,
    /// It has come with the data of another cluster, and the state does not say so yet.
    pub(super) is_foreign: bool,
}

#[derive(Default)]
pub(super) struct ObjectReader {
    /// True while the object's CRD is known to exist.
    is_defined: bool,
}

impl ObjectReader {
    /// Returns `None` if there is no object.
    pub(super) async fn read(
        &mut self,
        client: &mut KubernetesApiClient,
        state: &ClusterState,
    ) -> Result<Option<Reading>, ApiError> {
        if !self.is_defined {
            object::define(client).await?;
        }
        let found = object::read(client).await?;
        // A restore, or a person, may have deleted the definition.
        self.is_defined = found.is_some();
        let Some(found) = found else { return Ok(None) };
        let mut secrets = request::Secrets::new();
        for reference in secret_references(&found.spec.settings) {
            let value = object::secret(client, &reference.0, &reference.1).await?;
            secrets.insert(reference, value);
        }
        let request = request::parse(&found.spec, &secrets).and_then(|request| {
            if step::is_new(state, &request) {
                request::check(state, &request)?;
            }
            Ok(request)
        });
        let mut is_foreign = false;
        if let Some(birth) = state.birth().filter(|_| state.object_change().is_none()) {
            let created_at = object::data_created_at(client).await?;
            is_foreign = origin::is_foreign(&found, created_at, birth.founded_at);
        }
        Ok(Some(Reading { object: found, request, is_foreign }))
    }
}
