//! Operator calls about releases. An import fills this node's disk; the catalogue then makes every other node
//! fetch the release.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_messages::operator as wire;
use muster_release::{Digest, SignedManifest, TrustedKeys};
use muster_state::command::{AddRelease, RemoveRelease};
use muster_state::{ClusterState, Command, Release};
use muster_types::error::chain;
use muster_units::releases::ReleaseError;
use tokio::time::Instant;
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use crate::releases::{NO_KEYS, first_keys, keys_in_force, trusted_keys};

impl OperatorContext {
    pub(super) async fn import_release(
        &self,
        caller: &CallContext,
        request: wire::ImportReleaseRequest,
    ) -> Result<wire::ImportReleaseReply, Status> {
        let state = self.current().await?;
        let signed = SignedManifest::from_head(&request.head);
        let signed = signed.map_err(|error| Status::invalid_argument(chain(&error)))?;
        if signed.manifest().is_of_images() || signed.manifest().is_of_objects() {
            return Err(Status::invalid_argument("the release has no musterd"));
        }
        verify(&state, &signed)?;
        // Before the programs are sent.
        let add = AddRelease { release: Release::of(&signed), by: caller.actor };
        let command = Command::AddRelease(Box::new(add));
        state
            .check_feature_level(command.feature_level())
            .map_err(super::context::refusal_status)?;
        state.check_new_release(&Release::of(&signed)).map_err(super::context::refusal_status)?;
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
        let (releases, release) = (self.participant.releases.clone(), Arc::clone(&stored));
        let has_searched = blocking(move || releases.reuse(&release)).await?;
        reply.missing = stored.held().missing().filter_map(|one| u32::try_from(one).ok()).collect();
        reply.is_searching = !has_searched && !reply.missing.is_empty();
        if stored.is_complete() {
            self.commit(caller, command, &reply).await?;
        }
        Ok(reply)
    }

    pub(super) async fn upload_release_chunk(
        &self,
        _: &CallContext,
        request: wire::UploadReleaseChunkRequest,
    ) -> Result<wire::UploadReleaseChunkReply, Status> {
        let wire::UploadReleaseChunkRequest { release, number, body } = request;
        let stored =
            Digest::from_slice(&release).and_then(|r| self.participant.releases.store().get(&r));
        let stored = stored.ok_or_else(|| {
            Status::not_found(
                "this node does not have the beginning of the release; import it again",
            )
        })?;
        stored.set_uploaded_at(Some(Instant::now().into_std()));
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        blocking(move || stored.write(number, &body)).await?;
        Ok(wire::UploadReleaseChunkReply {})
    }

    pub(super) async fn list_releases(
        &self,
        caller: &CallContext,
        _: wire::ListReleasesRequest,
    ) -> Result<wire::ListReleasesReply, Status> {
        let state = self.current().await?;
        let is_missing =
            |release: &Release| state.members_without(&release.digest).next().is_some();
        // Only what is not complete everywhere needs the nodes themselves.
        let nodes = if state.releases().iter().any(is_missing) {
            self.status_of_all(caller, caller.node_timeout()).await
        } else {
            Vec::new()
        };
        let nodes = nodes.into_iter().map(|node| (node.name.clone(), node)).collect();
        let releases = state.releases().iter().map(|release| describe(&state, release, &nodes));
        let members = u32::try_from(state.members().len()).unwrap_or(u32::MAX);
        // `config status` reports a configuration that this node cannot read.
        let trusted_keys = trust(&state).map_or_default(|trust| trust.keys);
        let first_keys_have_ended = state.first_release_keys().is_some_and(<[_]>::is_empty);
        Ok(wire::ListReleasesReply {
            releases: releases.collect(),
            members,
            trusted_keys,
            first_keys_have_ended,
        })
    }

    pub(super) async fn remove_release(
        &self,
        caller: &CallContext,
        request: wire::RemoveReleaseRequest,
    ) -> Result<wire::RemoveReleaseReply, Status> {
        let state = self.before_change().await?;
        let of_version = |release: &&Release| release.version.to_string() == request.version;
        let found: Vec<_> = state.releases().iter().filter(of_version).collect();
        if found.is_empty() {
            let known = state.releases().iter().map(|release| release.version.to_string());
            return Err(Status::not_found(format!(
                "the cluster has no release {:?}; it has: {}",
                request.version,
                known.collect::<Vec<_>>().join(", ")
            )));
        }
        let reply =
            wire::RemoveReleaseReply { removed: u32::try_from(found.len()).unwrap_or(u32::MAX) };
        let remove = |release: &Release| {
            Command::RemoveRelease(RemoveRelease { digest: release.digest, by: caller.actor })
        };
        // One for each architecture. The last command completes the request.
        for release in &found[1..] {
            self.propose(remove(release)).await?;
        }
        self.commit(caller, remove(found[0]), &reply).await?;
        Ok(reply)
    }
}

/// Refuses a release that the keys of the configuration have not signed.
pub(super) fn verify(state: &ClusterState, signed: &SignedManifest) -> Result<(), Status> {
    let next = "sign it with a key of cluster.releases.keys: `musterctl release sign`";
    let verified = signed.verify(&keys(state)?);
    verified.map(drop).map_err(|error| Status::failed_precondition(format!("{error}; {next}")))
}

fn trust(state: &ClusterState) -> Result<muster_config::ReleaseTrust, Status> {
    let config = crate::config::agreed::of_state(state).map_err(Status::failed_precondition)?;
    Ok(keys_in_force(config.releases(), first_keys(state)))
}

/// Returns the keys that the cluster trusts.
fn keys(state: &ClusterState) -> Result<TrustedKeys, Status> {
    let keys = trusted_keys(&trust(state)?);
    let keys = keys.map_err(|error| Status::failed_precondition(error.to_string()))?;
    keys.ok_or_else(|| Status::failed_precondition(NO_KEYS))
}

/// Runs work on the disk.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ReleaseError> + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    let done = done.map_err(|error| Status::internal(error.to_string()))?;
    done.map_err(|error| {
        let why = chain(&error);
        match error {
            ReleaseError::WrongChunk(_) => Status::invalid_argument(why),
            ReleaseError::NotLoaded => Status::unavailable(why),
            ReleaseError::DiskFull { .. } => Status::resource_exhausted(why),
            _ => Status::failed_precondition(why),
        }
    })
}

/// Describes a release, with the members that lack a part of it.
fn describe(
    state: &ClusterState,
    release: &Release,
    nodes: &BTreeMap<String, wire::NodeStatusReply>,
) -> wire::Release {
    let mut incomplete = Vec::new();
    for member in state.members_without(&release.digest) {
        let name = state.name_or_id(&member);
        let status = nodes.get(&name).cloned().unwrap_or_default();
        let digest = release.digest.as_bytes();
        let found = status.releases.into_iter().find(|one| one.release == digest);
        let wire::NodeRelease { held, problem, .. } = found.unwrap_or_default();
        let problem = if problem.is_empty() { status.unreachable } else { problem };
        incomplete.push(wire::IncompleteRelease { node: name, held, problem });
    }
    incomplete.sort_by(|a, b| a.node.cmp(&b.node));
    wire::Release {
        version: release.version.to_string(),
        architecture: release.architecture.to_string(),
        feature_level: release.feature_level.into(),
        digest: release.digest.to_string(),
        size: release.size,
        upgrade_from: release.upgrade_from.to_string(),
        blocked: release.blocked.iter().map(ToString::to_string).collect(),
        kubernetes: release.kubernetes.as_ref().map_or_default(ToString::to_string),
        incomplete,
    }
}
