//! Calls about the layers and blobs that containerd has for kubelet.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use tonic::transport::Channel;
use tonic::{Response, Status};

use super::layer_graph::{Blob, LayerGraph, Snapshot, SnapshotId};
use crate::cri::generated::content::v1 as content;
use crate::cri::generated::content::v1::content_client::ContentClient;
use crate::cri::generated::diff::v1 as diff;
use crate::cri::generated::snapshots::v1 as snapshots;
use crate::cri::generated::snapshots::v1::snapshots_client::SnapshotsClient;
use crate::cri::{ImageClient, KUBERNETES_NAMESPACE, ask, failure, in_namespace};
use crate::host::CONTAINERD_SOCKET;

/// The snapshotters that keep a layer as a plain directory.
pub(super) const SNAPSHOTTERS: [&str; 2] = ["overlayfs", "native"];

/// With `upperdir_label`, the snapshotter overlayfs lists the directory of each snapshot.
const DIRECTORY_LABEL: &str = "containerd.io/snapshot/overlay.upperdir";

/// Keeps a snapshot from the garbage collector.
const ROOT_LABEL: &str = "containerd.io/gc.root";

/// Key of the snapshot into which a layer is unpacked again. The keys of Muster's views begin with it.
pub(super) const SCRATCH: &str = "muster-scratch";

/// For a compressed type, containerd looks at the bytes: it also takes zstd and plain tar.
const ANY_LAYER: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

/// A connection to Muster's containerd.
#[derive(Debug)]
pub(super) struct LayerClient(ImageClient);

fn request<T>(message: T) -> tonic::Request<T> {
    in_namespace(KUBERNETES_NAMESPACE, message)
}

impl LayerClient {
    pub(super) async fn connect() -> io::Result<Self> {
        ImageClient::connect(CONTAINERD_SOCKET).await.map(Self)
    }

    fn snapshotter(&self) -> SnapshotsClient<Channel> {
        SnapshotsClient::new(self.0.channel())
    }

    pub(super) async fn graph(&self) -> io::Result<LayerGraph> {
        let images = self.0.digests(KUBERNETES_NAMESPACE).await?;
        Ok(LayerGraph {
            images,
            blobs: ask(self.blobs()).await?,
            snapshots: self.snapshots().await?,
        })
    }

    async fn blobs(&self) -> Result<Response<BTreeMap<String, Blob>>, Status> {
        let mut client = ContentClient::new(self.0.channel());
        let mut replies = client.list(request(content::ListContentRequest {})).await?.into_inner();
        let mut blobs = BTreeMap::new();
        while let Some(reply) = replies.message().await? {
            for content::Info { digest, size, labels } in reply.info {
                blobs.insert(digest, Blob { size, labels: labels.into_iter().collect() });
            }
        }
        Ok(Response::new(blobs))
    }

    pub(super) async fn snapshots(&self) -> io::Result<BTreeMap<SnapshotId, Snapshot>> {
        let mut all = BTreeMap::new();
        for snapshotter in SNAPSHOTTERS {
            match ask(self.snapshots_of(snapshotter)).await {
                // It is not loaded.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
                listed => all.extend(listed?.into_iter().map(|info| snapshot(snapshotter, info))),
            }
        }
        Ok(all)
    }

    async fn snapshots_of(&self, name: &str) -> Result<Response<Vec<snapshots::Info>>, Status> {
        let list = request(snapshots::ListSnapshotsRequest { snapshotter: name.to_owned() });
        let mut replies = self.snapshotter().list(list).await?.into_inner();
        let mut all = Vec::new();
        while let Some(reply) = replies.message().await? {
            all.extend(reply.info);
        }
        Ok(Response::new(all))
    }

    /// Returns the directory of a layer.
    pub(super) async fn directory(
        &self,
        graph: &LayerGraph,
        layer: &SnapshotId,
    ) -> io::Result<PathBuf> {
        if let Some(listed) = graph.snapshots.get(layer).and_then(|one| one.directory.clone()) {
            return Ok(listed);
        }
        let name = format!("{SCRATCH}-{:016x}", rand::random::<u64>());
        let view = SnapshotId { snapshotter: layer.snapshotter.clone(), name };
        let reply = ask(self.snapshotter().view(new_snapshot(view.clone(), &layer.name))).await?;
        self.remove(&view).await?;
        top_directory(&reply.mounts, "lowerdir=")
    }

    /// Unpacks a blob into the scratch snapshot, as containerd has done it for this layer. Returns the directory.
    /// The caller calls [`Self::remove_scratch`], also after an error.
    pub(super) async fn unpack(
        &self,
        graph: &LayerGraph,
        layer: &SnapshotId,
        blob: &str,
    ) -> io::Result<PathBuf> {
        self.remove_scratch(&layer.snapshotter).await?;
        let parent = graph.snapshots[layer].parent.as_ref().map_or("", |parent| &parent.name);
        // Neither call has a time limit: the snapshotter `native` copies the parent.
        let mut snapshotter = self.snapshotter();
        let prepared =
            Box::pin(snapshotter.prepare(new_snapshot(scratch(&layer.snapshotter), parent))).await;
        let mounts = prepared.map_err(|status| failure(&status))?.into_inner().mounts;
        let directory = top_directory(&mounts, "upperdir=")?;
        let diff = Some(diff::Descriptor {
            media_type: ANY_LAYER.to_owned(),
            digest: blob.to_owned(),
            size: graph.blobs[blob].size,
        });
        let mut client = diff::diff_client::DiffClient::new(self.0.channel());
        let reply = Box::pin(client.apply(request(diff::ApplyRequest { diff, mounts }))).await;
        let applied = reply.map_err(|status| failure(&status))?.into_inner().applied;
        if !applied.is_some_and(|applied| graph.is_content_of(layer, &applied.digest)) {
            return Err(io::Error::other(format!("the blob {blob} has other files")));
        }
        Ok(directory)
    }

    pub(super) async fn remove_scratch(&self, snapshotter: &str) -> io::Result<()> {
        self.remove(&scratch(snapshotter)).await
    }

    /// Removes a snapshot that is no other's parent. One that is gone is no error.
    pub(super) async fn remove(&self, snapshot: &SnapshotId) -> io::Result<()> {
        let SnapshotId { snapshotter, name: key } = snapshot.clone();
        let remove = request(snapshots::RemoveSnapshotRequest { snapshotter, key });
        unless_gone(ask(self.snapshotter().remove(remove)).await)
    }

    /// Makes containerd forget a blob, so that the next pull or import writes it again.
    pub(super) async fn forget_blob(&self, digest: &str) -> io::Result<()> {
        let delete = request(content::DeleteContentRequest { digest: digest.to_owned() });
        unless_gone(ask(ContentClient::new(self.0.channel()).delete(delete)).await)
    }
}

fn unless_gone<T>(result: io::Result<T>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn scratch(snapshotter: &str) -> SnapshotId {
    SnapshotId { snapshotter: snapshotter.to_owned(), name: SCRATCH.to_owned() }
}

fn new_snapshot(id: SnapshotId, parent: &str) -> tonic::Request<snapshots::NewSnapshotRequest> {
    request(snapshots::NewSnapshotRequest {
        snapshotter: id.snapshotter,
        key: id.name,
        parent: parent.to_owned(),
        labels: [(ROOT_LABEL.to_owned(), SCRATCH.to_owned())].into(),
    })
}

fn snapshot(snapshotter: &str, info: snapshots::Info) -> (SnapshotId, Snapshot) {
    let id = |name| SnapshotId { snapshotter: snapshotter.to_owned(), name };
    let snapshots::Timestamp { seconds, nanos } = info.created_at.unwrap_or_default();
    let snapshot = Snapshot {
        is_layer: info.kind() == snapshots::Kind::Committed,
        parent: Some(info.parent).filter(|parent| !parent.is_empty()).map(id),
        created: format!("{seconds}.{nanos:09}"),
        directory: info.labels.get(DIRECTORY_LABEL).map(PathBuf::from),
    };
    (id(info.name), snapshot)
}

/// Returns the source of a bind mount, or the first directory in this option of an overlay.
fn top_directory(mounts: &[snapshots::Mount], option: &str) -> io::Result<PathBuf> {
    let found = match mounts {
        [mount] if mount.r#type == "bind" => Some(mount.source.as_str()),
        [mount] => mount.options.iter().find_map(|one| one.strip_prefix(option)?.split(':').next()),
        _ => None,
    };
    found.map(PathBuf::from).ok_or_else(|| io::Error::other("its snapshot is no plain directory"))
}
