//! Operator calls about releases.

use std::collections::BTreeMap;

use muster_messages::operator as wire;
use muster_release::{Digest, SignedManifest};
use muster_state::command::RemoveRelease;
use muster_state::{ClusterState, Command, Release};
use muster_types::error::chain;
use tokio::time::Instant;
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use crate::operations::releases::{blocking, trust};

impl OperatorContext {
    pub(super) async fn import_release(
        &self,
        caller: &CallContext,
        request: wire::ImportReleaseRequest,
    ) -> Result<wire::ImportReleaseReply, Status> {
        let signed = SignedManifest::from_head(&request.head);
        let signed = signed.map_err(|error| Status::invalid_argument(chain(&error)))?;
        Ok(self.operations.import_release(caller, signed).await?)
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
        let state = self.operations.current().await?;
        let is_missing =
            |release: &Release| state.members_without(&release.digest).next().is_some();
        // Only what is not complete everywhere needs the nodes themselves.
        let nodes = if state.releases().iter().any(is_missing) {
            self.operations.status_of_all(caller, caller.node_timeout()).await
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
        let state = self.operations.before_change().await?;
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
            self.operations.propose(remove(release)).await?;
        }
        self.operations.commit(caller, remove(found[0]), &reply).await?;
        Ok(reply)
    }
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
