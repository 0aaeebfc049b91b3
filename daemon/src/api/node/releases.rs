//! Calls of other members about the releases that this node has.

use std::sync::Arc;

use muster_messages::node::{
    DescribeReleaseReply, DescribeReleaseRequest, FetchReleaseChunkReply, FetchReleaseChunkRequest,
};
use muster_release::{Digest, compress_chunk};
use muster_types::Role;
use muster_types::limits::MAX_WANTED_CHUNKS;
use muster_units::releases::StoredRelease;
use tokio::time::Instant;
use tonic::Status;

use crate::releases::NodeReleases;

/// Finds a release for a member with this role. An uploaded manifest may have Secrets, so a worker gets none.
fn find(
    releases: &NodeReleases,
    digest: &[u8],
    caller: Role,
) -> Result<Arc<StoredRelease>, Status> {
    let digest = Digest::from_slice(digest);
    let digest = digest.ok_or_else(|| Status::invalid_argument("a release has 32 bytes"))?;
    let found = releases.store().get(&digest);
    let found =
        found.filter(|found| caller == Role::ControlPlane || !found.manifest().is_of_objects());
    found.ok_or_else(|| Status::not_found("this node does not have it"))
}

pub(super) fn describe(
    releases: &NodeReleases,
    caller: Role,
    request: &DescribeReleaseRequest,
) -> Result<DescribeReleaseReply, Status> {
    let release = find(releases, &request.release, caller)?;
    let head = if request.with_head { release.signed().to_head() } else { Vec::new() };
    Ok(DescribeReleaseReply { head, held: release.held().to_bytes() })
}

pub(super) async fn fetch(
    releases: &NodeReleases,
    caller: Role,
    request: FetchReleaseChunkRequest,
) -> Result<FetchReleaseChunkReply, Status> {
    let release = find(releases, &request.release, caller)?;
    let wanted = request.wanted.into_iter().take(MAX_WANTED_CHUNKS);
    let wanted = wanted.filter_map(|number| usize::try_from(number).ok());
    let chosen = releases.choose(&release, wanted, Instant::now().into_std());
    let Some(chosen) = chosen else { return Ok(FetchReleaseChunkReply::default()) };
    let read = tokio::task::spawn_blocking(move || release.read(chosen).map(compress_chunk)).await;
    let body = read.map_err(|error| Status::internal(error.to_string()))?;
    // The disk has damaged the chunk. The caller gets it elsewhere.
    let body = body.map_err(|error| Status::data_loss(muster_types::error::chain(&error)))?;
    Ok(FetchReleaseChunkReply { number: u32::try_from(chosen).unwrap_or(u32::MAX), body })
}

#[cfg(test)]
mod tests {
    use muster_release::{ChunkHasher, ReleaseManifest, SignedManifest};

    use super::*;

    #[test]
    fn a_worker_gets_no_uploaded_manifest() {
        let directory = tempfile::tempdir().unwrap();
        let releases = NodeReleases::new(directory.path());
        releases.store().load().unwrap();
        let mut hasher = ChunkHasher::default();
        hasher.update(b"a");
        let signed =
            SignedManifest::parse(ReleaseManifest::of_objects(hasher).to_bytes().unwrap()).unwrap();
        let digest = releases.store().create(&signed).unwrap().digest();
        let found = [Role::ControlPlane, Role::Worker]
            .map(|role| find(&releases, digest.as_bytes(), role).is_ok());
        assert_eq!(found, [true, false]);
    }

    #[tokio::test]
    async fn a_chunk_is_sent_compressed() {
        let (directory, bytes) = (tempfile::tempdir().unwrap(), [1; 1000]);
        let mut hasher = ChunkHasher::default();
        hasher.update(&bytes);
        let signed = SignedManifest::unsigned(ReleaseManifest::of_objects(hasher)).unwrap();
        let releases = NodeReleases::new(directory.path());
        releases.store().load().unwrap();
        releases.store().create(&signed).unwrap().write(0, &bytes).unwrap();
        let release = signed.digest().as_bytes().to_vec();
        let request =
            FetchReleaseChunkRequest { release, wanted: vec![0], accepts_compressed: true };
        let body = fetch(&releases, Role::ControlPlane, request).await.unwrap().body;
        assert!(body.len() < bytes.len());
        assert!(signed.manifest().chunks().all(|chunk| chunk.decode(&body).is_some()));
    }
}
