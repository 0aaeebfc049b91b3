//! Which unpacked layers an image has, and which blob each was unpacked from. Pure.
//!
//! The labels for containerd's garbage collector tell all of it, so no manifest is parsed. They are described in
//! <https://github.com/containerd/containerd/blob/main/docs/garbage-collection.md>.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;

/// Starts of the labels by which a blob refers to another blob, and to a layer in a snapshotter.
const CONTENT_LABEL: &str = "containerd.io/gc.ref.content.";
const SNAPSHOT_LABEL: &str = "containerd.io/gc.ref.snapshot.";

/// The digest of a compressed blob's content.
const UNCOMPRESSED_LABEL: &str = "containerd.io/uncompressed";

/// Names a snapshot. The name of a layer is its chain id, so images with the same lower layers share them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SnapshotId {
    pub(super) snapshotter: String,
    pub(super) name: String,
}

/// An unpacked layer, or the files of a container.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshot {
    pub(super) parent: Option<SnapshotId>,
    pub(super) is_layer: bool,
    /// Tells it from an earlier one of the same name.
    pub(super) created: String,
    /// `None` if the snapshotter does not list it.
    pub(super) directory: Option<PathBuf>,
}

/// A manifest, a configuration or a layer, as it was downloaded.
#[derive(Debug, Clone, Default)]
pub(super) struct Blob {
    pub(super) size: i64,
    pub(super) labels: BTreeMap<String, String>,
}

/// What containerd has recorded for kubelet.
#[derive(Debug, Default)]
pub(super) struct LayerGraph {
    /// The digest of each image, by its name.
    pub(super) images: BTreeMap<String, String>,
    pub(super) blobs: BTreeMap<String, Blob>,
    pub(super) snapshots: BTreeMap<SnapshotId, Snapshot>,
}

impl LayerGraph {
    /// Returns the digests of this blob, and of all present ones that it refers to.
    pub(super) fn blobs_of(&self, digest: &str) -> BTreeSet<&str> {
        let mut found = BTreeSet::new();
        let mut next = vec![digest];
        while let Some(digest) = next.pop() {
            if let Some((digest, blob)) = self.blobs.get_key_value(digest)
                && found.insert(digest.as_str())
            {
                let children = blob.labels.iter().filter(|(key, _)| key.starts_with(CONTENT_LABEL));
                next.extend(children.map(|(_, child)| child.as_str()));
            }
        }
        found
    }

    /// Returns the top layer of an image in each snapshotter that has unpacked it.
    pub(super) fn top_layers(&self, digest: &str) -> Vec<SnapshotId> {
        let labels = self.blobs_of(digest).into_iter().flat_map(|blob| &self.blobs[blob].labels);
        let layers = labels.filter_map(|(key, name)| {
            let snapshotter = key.strip_prefix(SNAPSHOT_LABEL)?.split('/').next()?;
            Some(SnapshotId { snapshotter: snapshotter.to_owned(), name: name.clone() })
        });
        layers.collect()
    }

    /// Returns the unpacked layers of an image, each after its parent.
    pub(super) fn layers_of(&self, digest: &str) -> Vec<&SnapshotId> {
        self.top_layers(digest).iter().flat_map(|top| self.chain(top)).collect()
    }

    /// Returns all unpacked layers, each after its parent.
    pub(super) fn layers(&self) -> Vec<&SnapshotId> {
        let layers = self.snapshots.iter().filter(|(_, snapshot)| snapshot.is_layer);
        let mut layers: Vec<_> = layers.map(|(id, _)| id).collect();
        layers.sort_by_cached_key(|id| self.chain(id).len());
        layers
    }

    /// Returns a snapshot and those below it, the lowest first.
    fn chain(&self, top: &SnapshotId) -> Vec<&SnapshotId> {
        let all = std::iter::successors(self.snapshots.get_key_value(top), |(_, snapshot)| {
            self.snapshots.get_key_value(snapshot.parent.as_ref()?)
        });
        let mut chain: Vec<_> = all.map(|(id, _)| id).collect();
        chain.reverse();
        chain
    }

    /// Returns a layer and the snapshots on top of it, each before its parent.
    pub(super) fn with_dependants(&self, layer: &SnapshotId) -> Vec<&SnapshotId> {
        let mut all: Vec<_> =
            self.snapshots.keys().filter(|id| self.chain(id).contains(&layer)).collect();
        all.sort_by_cached_key(|id| std::cmp::Reverse(self.chain(id).len()));
        all
    }

    /// Returns the names of the images that have this layer.
    pub(super) fn images_with(&self, layer: &SnapshotId) -> Vec<&str> {
        let images = self.images.iter().filter(|(_, image)| self.layers_of(image).contains(&layer));
        images.map(|(name, _)| name.as_str()).collect()
    }

    /// Returns true if a blob whose content has this digest gives this layer.
    pub(super) fn is_content_of(&self, layer: &SnapshotId, content: &str) -> bool {
        // The chain id of the OCI image specification.
        match self.snapshots.get(layer).and_then(|snapshot| snapshot.parent.as_ref()) {
            None => layer.name == content,
            Some(parent) => layer.name == sha256(format!("{} {content}", parent.name).as_bytes()),
        }
    }

    /// Returns the digest of a blob that gives this layer. It may belong to another image, with another compression.
    pub(super) fn source_of(&self, layer: &SnapshotId) -> Option<&str> {
        let by_content = self.blobs.iter().find(|(digest, blob)| {
            self.is_content_of(layer, blob.labels.get(UNCOMPRESSED_LABEL).unwrap_or(digest))
        });
        // A blob that arrived after its layer was never unpacked, so only its place in a manifest tells.
        let by_place = || {
            let label = format!("{CONTENT_LABEL}l.{}", self.chain(layer).len().checked_sub(1)?);
            self.blobs.iter().find_map(|(manifest, blob)| {
                let source = self.blobs.get_key_value(blob.labels.get(&label)?)?;
                self.layers_of(manifest).contains(&layer).then_some(source)
            })
        };
        by_content.or_else(by_place).map(|(digest, _)| digest.as_str())
    }
}

/// Returns a digest as containerd writes it.
pub(super) fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", HEXLOWER.encode(digest(&SHA256, bytes).as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> SnapshotId {
        SnapshotId { snapshotter: "overlayfs".to_owned(), name: name.to_owned() }
    }

    /// The image `small` has the layer `base`. `large` has `top` on it, and a container.
    fn two_images() -> (LayerGraph, SnapshotId) {
        let top = id(&sha256(b"base added"));
        let blob = |digest: &str, labels: &[(&str, &str)]| {
            let labels =
                labels.iter().map(|(key, to)| (format!("containerd.io/{key}"), (*to).into()));
            (digest.to_owned(), Blob { size: 1, labels: labels.collect() })
        };
        let snapshot = |parent: Option<&SnapshotId>, is_layer| Snapshot {
            parent: parent.cloned(),
            is_layer,
            ..Snapshot::default()
        };
        let graph = LayerGraph {
            images: [("small".into(), "m1".into()), ("large".into(), "index".into())].into(),
            blobs: [
                blob("m1", &[("gc.ref.content.config", "c1"), ("gc.ref.content.l.0", "base")]),
                blob("c1", &[("gc.ref.snapshot.overlayfs", "base")]),
                blob("base", &[]),
                blob("index", &[("gc.ref.content.m.0", "m2"), ("gc.ref.content.m.1", "absent")]),
                blob("m2", &[("gc.ref.content.config", "c2"), ("gc.ref.content.l.1", "zipped")]),
                blob("c2", &[("gc.ref.snapshot.overlayfs", &top.name)]),
                blob("zipped", &[("uncompressed", "added")]),
            ]
            .into(),
            snapshots: [
                (id("base"), snapshot(None, true)),
                (top.clone(), snapshot(Some(&id("base")), true)),
                (id("container"), snapshot(Some(&top), false)),
            ]
            .into(),
        };
        (graph, top)
    }

    #[test]
    fn images_share_their_lower_layers() {
        let (graph, top) = two_images();
        assert_eq!(graph.layers_of("index"), [&id("base"), &top]);
        assert_eq!(graph.layers(), [&id("base"), &top]);
        assert_eq!(graph.images_with(&id("base")), ["large", "small"]);
        assert_eq!(graph.images_with(&top), ["large"]);
        assert_eq!(graph.with_dependants(&top), [&id("container"), &top]);
    }

    #[test]
    fn a_source_is_found_by_its_content_or_by_its_place() {
        let (mut graph, top) = two_images();
        assert_eq!(graph.source_of(&id("base")), Some("base"));
        graph.blobs.insert("zipped".to_owned(), Blob::default());
        assert_eq!(graph.source_of(&top), Some("zipped"));
        let labels = [(UNCOMPRESSED_LABEL.to_owned(), "added".to_owned())].into();
        graph.blobs.remove("zipped");
        assert_eq!(graph.source_of(&top), None);
        graph.blobs.insert("other".to_owned(), Blob { size: 1, labels });
        assert_eq!(graph.source_of(&top), Some("other"));
    }
}
