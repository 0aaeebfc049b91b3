//! Calls about the images of this node.

use std::fs::File;
use std::io;
use std::sync::Arc;

use muster_kubernetes::runtime::{
    ArchiveDigest, ContainerImage, ContainerRuntime, ImageReference, UnpackReport, UploadChunk,
};
use muster_messages::operator as wire;
use muster_release::SignedManifest;
use muster_types::error::chain;
use muster_types::limits::MAX_LISTED_IMAGES;
use muster_units::releases::{ReleaseError, ReleaseStore};
use tokio::time::Instant;
use tonic::Status;

use super::NodeCalls;
use super::reply::blocking;
use crate::config::registries;
use crate::releases::manifest_of_images;
use crate::status::NodeStatus;

impl NodeCalls {
    fn any_runtime(&self) -> Result<Arc<ContainerRuntime>, Status> {
        self.node.status.get(|node| node.kubernetes.runtime.clone()).ok_or_else(|| {
            Status::failed_precondition(
                "Muster runs no containerd on it; see what it waits for in `musterctl status`, and \
                 machine.kubernetes in its node.yaml",
            )
        })
    }

    /// Returns Muster's own containerd.
    pub(super) fn runtime(&self) -> Result<Arc<ContainerRuntime>, Status> {
        Some(self.any_runtime()?).filter(|runtime| runtime.is_own).ok_or_else(|| {
            Status::failed_precondition(
                "Muster runs no containerd on it; with machine.kubernetes.criSocket, only \
                 `image list` and `image pull` work",
            )
        })
    }

    pub(super) async fn list_images(
        &self,
        _: wire::ListImagesRequest,
    ) -> Result<wire::ImagesReply, Status> {
        // Before the images: an archive that is imported meanwhile must not be absent from both lists.
        let runtime = self.any_runtime()?;
        let missing_archives =
            if runtime.is_own { self.missing_archives().await? } else { Vec::new() };
        let listed = reply(Box::pin(runtime.images.list()).await)?;
        Ok(wire::ImagesReply { missing_archives, ..listed })
    }

    /// Returns the digests of the kept archives that this node has not fetched and imported yet.
    async fn missing_archives(&self) -> Result<Vec<String>, Status> {
        let kept = self.node.status.get(NodeStatus::image_archives);
        let store = self.participant.releases.store().clone();
        blocking(move || {
            let missing = kept.iter().filter(|archive| {
                store.get(archive).is_none_or(|own| !own.is_complete() || !own.is_imported())
            });
            missing.map(ToString::to_string).collect()
        })
        .await
    }

    pub(super) async fn pull_image(
        &self,
        request: wire::PullImageRequest,
    ) -> Result<wire::ImagesReply, Status> {
        let name: ImageReference = request.image.parse().map_err(Status::invalid_argument)?;
        let runtime = self.any_runtime()?;
        let (logins, mut mirrors) = (self.node.status)
            .get(|node| (node.config.registry_logins.clone(), node.config.mirrors.clone()));
        // Another runtime may send a login to any host.
        mirrors.retain(|_, _| runtime.is_own);
        let hosts = registries::hosts_of(name.registry(), &mirrors);
        let logins: Vec<_> = hosts.iter().filter_map(|host| logins.get(host)).collect();
        reply(Box::pin(runtime.images.pull(&name, &logins)).await.map(|image| vec![image]))
    }

    pub(super) async fn unpack_images(
        &self,
        request: wire::UnpackImagesRequest,
    ) -> Result<wire::UnpackImagesReply, Status> {
        let name = (!request.all).then(|| request.image.parse::<ImageReference>());
        let name = name.transpose().map_err(Status::invalid_argument)?;
        let runtime = self.runtime()?;
        let unpack = runtime.images.layers.unpack_again(name.as_ref().map(ImageReference::as_str));
        let report = Box::pin(unpack).await.map_err(|error| failure(&error))?;
        let UnpackReport { layers, repaired_files } = report.unwrap_or_default();
        Ok(wire::UnpackImagesReply { present: report.is_some(), layers, repaired_files })
    }

    pub(super) async fn upload_image_chunk(
        &self,
        request: wire::UploadImageChunkRequest,
    ) -> Result<wire::UploadImageChunkReply, Status> {
        let wire::UploadImageChunkRequest { archive, size, offset, body, .. } = request;
        let chunk = UploadChunk { archive: digest(&archive)?, size, offset, body };
        self.runtime()?.images.upload(chunk).await.map_err(|error| failure(&error))?;
        Ok(wire::UploadImageChunkReply::default())
    }

    pub(super) async fn import_images(
        &self,
        request: wire::ImportImagesRequest,
    ) -> Result<wire::ImagesReply, Status> {
        let wire::ImportImagesRequest { archive, manifest } = request;
        let signed = (!manifest.is_empty()).then(|| manifest_of_images(manifest));
        let signed = signed.transpose().map_err(Status::invalid_argument)?;
        let imported = Box::pin(self.runtime()?.images.import(digest(&archive)?)).await;
        let (images, file) = imported.map_err(|error| failure(&error))?;
        if let Some(signed) = signed {
            let store = self.participant.releases.store().clone();
            blocking(move || keep(&store, &signed, &file)).await?.map_err(|error| {
                Status::failed_precondition(format!(
                    "it has the images, but cannot store the archive for other nodes: {}",
                    chain(&error)
                ))
            })?;
        }
        reply(Ok(images))
    }
}

/// Stores an imported archive for other nodes. It is deleted again unless the cluster lists it soon.
fn keep(store: &ReleaseStore, signed: &SignedManifest, file: &File) -> Result<(), ReleaseError> {
    let stored = store.create(signed)?;
    stored.set_uploaded_at(Some(Instant::now().into_std()));
    stored.set_imported(true)?;
    stored.copy_images(file)
}

fn digest(bytes: &[u8]) -> Result<ArchiveDigest, Status> {
    bytes.try_into().map_err(Status::invalid_argument)
}

pub(super) fn failure(error: &io::Error) -> Status {
    Status::failed_precondition(error.to_string())
}

fn reply(images: io::Result<Vec<ContainerImage>>) -> Result<wire::ImagesReply, Status> {
    let images = images.map_err(|error| failure(&error))?;
    let left_out =
        u32::try_from(images.len().saturating_sub(MAX_LISTED_IMAGES)).unwrap_or(u32::MAX);
    let message = |ContainerImage { name, digest, size }| wire::Image { name, digest, size };
    Ok(wire::ImagesReply {
        images: images.into_iter().take(MAX_LISTED_IMAGES).map(message).collect(),
        left_out,
        missing_archives: Vec::new(),
    })
}
