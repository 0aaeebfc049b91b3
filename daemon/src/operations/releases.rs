//! Imports a release. An import fills this node's disk; the catalogue then makes every other node fetch the release.

use crate::operation_error::{ErrorKind, OperationError};
use crate::operations::context::{Caller, Operations};
use crate::releases::{NO_KEYS, first_keys, keys_in_force, trusted_keys};
use muster_messages::operator as wire;
use muster_release::{SignedManifest, TrustedKeys};
use muster_state::command::AddRelease;
use muster_state::{ClusterState, Command, Release};
use muster_types::error::chain;
use muster_units::releases::ReleaseError;
use std::sync::Arc;
use tokio::time::Instant;

impl Operations {
    /// Stores the beginning of a release, and returns the chunks that are missing. A complete release is added to the
    /// catalogue.
    pub(crate) async fn import_release(
        &self,
        caller: &Caller,
        signed: SignedManifest,
    ) -> Result<wire::ImportReleaseReply, OperationError> {
        let state = self.current().await?;
        if signed.manifest().is_of_images() || signed.manifest().is_of_objects() {
            return Err(OperationError::invalid("the release has no musterd"));
        }
        verify(&state, &signed)?;
        // The catalogue is checked before the programs are sent.
        let add = AddRelease { release: Release::of(&signed), by: caller.actor };
        let command = Command::AddRelease(Box::new(add));
        state.check_feature_level(command.feature_level())?;
        state.check_new_release(&Release::of(&signed))?;
        let store = self.participant.releases.store().clone();
        let stored = blocking(move || store.create(&signed)).await?;
        let is_listed = state.releases().iter().any(|release| release.digest == stored.digest());
        // The only node that had all of it may be lost.
        let is_known =
            is_listed && state.members_without(&stored.digest()).count() < state.members().len();
        let mut reply = wire::ImportReleaseReply {
            node: self.name(&self.group.me()),
            accepts_compressed: true,
            ..wire::ImportReleaseReply::default()
        };
        if is_known {
            return Ok(reply);
        }
        stored.set_uploaded_at(Some(Instant::now().into_std()));
        let releases = self.participant.releases.clone();
        let release = Arc::clone(&stored);
        let has_searched = blocking(move || releases.reuse(&release)).await?;
        reply.missing = stored.held().missing().filter_map(|one| u32::try_from(one).ok()).collect();
        reply.is_searching = !has_searched && !reply.missing.is_empty();
        if stored.is_complete() {
            self.commit(caller, command, &reply).await?;
        }
        Ok(reply)
    }
}

/// Refuses a release that the keys of the configuration have not signed.
pub(crate) fn verify(state: &ClusterState, signed: &SignedManifest) -> Result<(), OperationError> {
    let next = "sign it with a key of cluster.releases.keys: `musterctl release sign`";
    let verified = signed.verify(&keys(state)?);
    verified.map(drop).map_err(|error| OperationError::refused(format!("{error}; {next}")))
}

pub(crate) fn trust(state: &ClusterState) -> Result<muster_config::ReleaseTrust, OperationError> {
    let config = crate::config::agreed::of_state(state).map_err(OperationError::refused)?;
    Ok(keys_in_force(config.releases(), first_keys(state)))
}

/// Returns the keys that the cluster trusts.
fn keys(state: &ClusterState) -> Result<TrustedKeys, OperationError> {
    let keys = trusted_keys(&trust(state)?);
    let keys = keys.map_err(|error| OperationError::refused(error.to_string()))?;
    keys.ok_or_else(|| OperationError::refused(NO_KEYS))
}

/// Runs work on the disk.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ReleaseError> + Send + 'static,
) -> Result<T, OperationError> {
    let done = tokio::task::spawn_blocking(work).await?;
    done.map_err(|error| {
        let why = chain(&error);
        match error {
            ReleaseError::WrongChunk(_) => OperationError::invalid(why),
            ReleaseError::NotLoaded => OperationError::unavailable(why),
            ReleaseError::DiskFull { .. } => OperationError::new(ErrorKind::Full, why),
            _ => OperationError::refused(why),
        }
    })
}
