//! The upload of a manifest for Kubernetes. It fills this node's disk; once the configuration names it, the other
//! control-plane nodes fetch it.

use muster_messages::operator as wire;
use muster_release::SignedManifest;
use muster_types::FeatureLevel;
use muster_types::error::chain;
use muster_types::limits::MAX_MANIFEST_FILE;
use tokio::time::Instant;
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, refusal_status};
use crate::operations::releases::blocking;

/// Feature level of `cluster.uploadedManifests`.
const LEVEL: FeatureLevel = FeatureLevel(5);

impl OperatorContext {
    pub(super) async fn upload_manifest(
        &self,
        _: &CallContext,
        request: wire::UploadManifestRequest,
    ) -> Result<wire::UploadManifestReply, Status> {
        let wire::UploadManifestRequest { description, number, body } = request;
        self.group.state().check_feature_level(LEVEL).map_err(refusal_status)?;
        let signed = SignedManifest::parse(description)
            .map_err(|error| Status::invalid_argument(chain(&error)))?;
        if !signed.manifest().is_of_objects() || signed.manifest().size() > MAX_MANIFEST_FILE as u64
        {
            return Err(Status::invalid_argument(format!(
                "the description is not that of a manifest of at most {MAX_MANIFEST_FILE} bytes"
            )));
        }
        let store = self.participant.releases.store().clone();
        let held = blocking(move || {
            let stored = store.create(&signed)?;
            stored.set_uploaded_at(Some(Instant::now().into_std()));
            stored.write(usize::try_from(number).unwrap_or(usize::MAX), &body)?;
            Ok(stored.held())
        })
        .await?;
        let missing = held.missing().filter_map(|number| u32::try_from(number).ok()).collect();
        Ok(wire::UploadManifestReply { missing })
    }
}
