//! Operator calls about the images of nodes. The nodes themselves answer them. This node keeps nothing of an upload,
//! so any other can continue it. The archives that the cluster keeps are in the replicated state.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use muster_kubernetes::runtime::{ArchiveDigest, ImageReference};
use muster_messages::operator::upload_image_chunk_reply::Failure;
use muster_messages::{OperatorMethod, operator as wire};
use muster_state::command::{AddImageArchive, ImageArchive, RemoveImageArchive};
use muster_state::limits::{MAX_IMAGE_NAMES, MAX_MEMBERS};
use muster_state::{AuditAction, Command};
use muster_types::kubernetes::{IMPORT_TIMEOUT, PULL_TIMEOUT};
use muster_types::limits::MAX_IMAGE_CHUNK;
use muster_types::text::{quoted, sanitize};
use muster_types::wire::SILENT_NODE_METADATA;
use tonic::Status;

use super::OperatorContext;
use super::audit::subject_on;
use super::context::{CallContext, refusal_status};
use crate::releases::manifest_of_images;

/// Time limit for a node to list its images.
const LIST_TIMEOUT: Duration = Duration::from_secs(8);

/// Nodes to which a chunk is sent at a time. Each call holds a copy of it.
const MAX_SENDS: usize = 16;

/// Time limit for a node to take a chunk. Together they need about 10 Mbit/s.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(15);

impl OperatorContext {
    pub(super) async fn list_images(
        &self,
        caller: &CallContext,
        request: wire::ListImagesRequest,
    ) -> Result<wire::ImagesReply, Status> {
        let call = OperatorMethod::ListImages;
        self.operations
            .call_node_within(
                caller,
                self.target(caller)?,
                call,
                &request,
                caller.shorten(LIST_TIMEOUT),
            )
            .await
    }

    pub(super) async fn pull_image(
        &self,
        caller: &CallContext,
        request: wire::PullImageRequest,
    ) -> Result<wire::ImagesReply, Status> {
        let node = self.target(caller)?;
        let image: ImageReference = request.image.parse().map_err(Status::invalid_argument)?;
        let subject = subject_on(image.as_str(), &self.operations.name(&node));
        let action = self.operations.record_audit(caller, AuditAction::PullImage, &subject).await?;
        let call = OperatorMethod::PullImage;
        action
            .finish(
                self.operations.call_node_within(caller, node, call, &request, PULL_TIMEOUT).await,
            )
            .await
    }

    pub(super) async fn unpack_images(
        &self,
        caller: &CallContext,
        request: wire::UnpackImagesRequest,
    ) -> Result<wire::UnpackImagesReply, Status> {
        let node = self.target(caller)?;
        let image = (!request.all).then(|| request.image.parse::<ImageReference>());
        let image = image.transpose().map_err(Status::invalid_argument)?;
        let what = image.as_ref().map_or("all images", ImageReference::as_str);
        let subject = subject_on(what, &self.operations.name(&node));
        let action =
            self.operations.record_audit(caller, AuditAction::UnpackImages, &subject).await?;
        let call = OperatorMethod::UnpackImages;
        action
            .finish(
                self.operations
                    .call_node_within(caller, node, call, &request, IMPORT_TIMEOUT)
                    .await,
            )
            .await
    }

    pub(super) async fn upload_image_chunk(
        &self,
        caller: &CallContext,
        mut request: wire::UploadImageChunkRequest,
    ) -> Result<wire::UploadImageChunkReply, Status> {
        let nodes: BTreeSet<_> = std::mem::take(&mut request.nodes).into_iter().collect();
        if request.body.len() > MAX_IMAGE_CHUNK || nodes.len() > MAX_MEMBERS {
            return Err(Status::invalid_argument("the chunk or its list of nodes is too large"));
        }
        let mut sends = Vec::new();
        for node in nodes {
            sends.push(Box::pin(self.send_chunk(caller, node, &request)));
        }
        let failures: Vec<_> = stream::iter(sends).buffer_unordered(MAX_SENDS).collect().await;
        Ok(wire::UploadImageChunkReply { failures: failures.into_iter().flatten().collect() })
    }

    async fn send_chunk(
        &self,
        caller: &CallContext,
        node: String,
        request: &wire::UploadImageChunkRequest,
    ) -> Option<Failure> {
        let found = self.group.state().find(&node).map(|member| member.id);
        let call = OperatorMethod::UploadImageChunk;
        let sent: Result<wire::UploadImageChunkReply, _> = match found {
            Ok(id) => {
                self.operations.call_node_within(caller, id, call, request, CHUNK_TIMEOUT).await
            }
            Err(refusal) => Err(refusal_status(refusal)),
        };
        let status = sent.err()?;
        let silent = status.metadata().contains_key(SILENT_NODE_METADATA);
        Some(Failure { node, reason: sanitize(status.message()), silent })
    }

    pub(super) async fn import_images(
        &self,
        caller: &CallContext,
        request: wire::ImportImagesRequest,
    ) -> Result<wire::ImagesReply, Status> {
        let node = self.target(caller)?;
        let archive =
            ArchiveDigest::try_from(&request.archive[..]).map_err(Status::invalid_argument)?;
        let subject = subject_on(&archive.to_string(), &self.operations.name(&node));
        let action =
            self.operations.record_audit(caller, AuditAction::ImportImages, &subject).await?;
        let call = OperatorMethod::ImportImages;
        action
            .finish(
                self.operations
                    .call_node_within(caller, node, call, &request, IMPORT_TIMEOUT)
                    .await,
            )
            .await
    }

    pub(super) async fn add_image_archive(
        &self,
        caller: &CallContext,
        request: wire::AddImageArchiveRequest,
    ) -> Result<wire::ImageArchivesReply, Status> {
        let signed = manifest_of_images(request.manifest).map_err(Status::invalid_argument)?;
        // Such a command would be refused too, but only after it is in the log.
        if request.images.iter().map(String::len).sum::<usize>() > MAX_IMAGE_NAMES {
            return Err(Status::invalid_argument("the archive has too many images; split it"));
        }
        let images = request.images.iter().map(|name| sanitize(name)).collect();
        let (digest, size) = (signed.digest(), signed.manifest().size());
        let add =
            AddImageArchive { archive: ImageArchive { digest, size, images }, by: caller.actor };
        self.operations.commit(caller, Command::AddImageArchive(add), &()).await?;
        self.list_image_archives(caller, wire::ListImageArchivesRequest {}).await
    }

    pub(super) async fn list_image_archives(
        &self,
        _: &CallContext,
        _: wire::ListImageArchivesRequest,
    ) -> Result<wire::ImageArchivesReply, Status> {
        Ok(muster_state::view::image_archives(&*self.operations.current().await?))
    }

    pub(super) async fn remove_image_archive(
        &self,
        caller: &CallContext,
        request: wire::RemoveImageArchiveRequest,
    ) -> Result<wire::ImageArchivesReply, Status> {
        let (state, start) = (self.operations.current().await?, request.digest.as_str());
        let found: Vec<_> = state
            .image_archives()
            .iter()
            .map(|archive| archive.digest)
            .filter(|digest| !start.is_empty() && digest.to_string().starts_with(start))
            .collect();
        let [digest] = found[..] else {
            return Err(Status::not_found(format!(
                "{} archives have a digest that begins with {}; see `musterctl image archives`",
                found.len(),
                quoted(start)
            )));
        };
        let remove = RemoveImageArchive { digest, by: caller.actor };
        self.operations.commit(caller, Command::RemoveImageArchive(remove), &()).await?;
        self.list_image_archives(caller, wire::ListImageArchivesRequest {}).await
    }
}
