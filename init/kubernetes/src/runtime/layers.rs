//! Keeps the unpacked layers of this node whole.
//!
//! containerd records a layer as unpacked before the kernel has written its files. Its options against that exist only in
//! newer versions, and only for some ways to unpack. So the node also records which layers it has synced, and verifies all
//! others after a boot, before kubelet starts.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;
use muster_types::error::chain;
use muster_types::kubernetes::CONTAINERD;
use muster_types::text::{counted, sanitize};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::ctr::Ctr;
use super::layer_client::{LayerClient, SCRATCH, SNAPSHOTTERS};
use super::layer_files;
use super::layer_graph::{LayerGraph, SnapshotId};
use super::layer_record::{LayerRecord, key, keys};
use super::uploads::{Reserve, while_there_is_room};
use crate::cri::KUBERNETES_NAMESPACE;
use crate::host::{KubernetesHost, failed};

/// Exists once the layers were verified in this boot.
const VERIFIED_FILE: &str = "/run/muster/layers-verified";

/// Directory of the blobs, below containerd's root.
const BLOB_DIR: &str = "io.containerd.content.v1.content/blobs/sha256";

/// Held while the record or the scratch snapshot is in use. A machine has one containerd of Muster.
static BUSY: Mutex<()> = Mutex::const_new(());

/// The outcome of unpacking layers again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnpackReport {
    pub layers: u64,
    /// Files and directories that differed.
    pub repaired_files: u64,
}

/// The layers of kubelet's images in Muster's containerd.
#[derive(Debug)]
pub struct LayerStore {
    state_dir: PathBuf,
    ctr: Ctr,
}

impl LayerStore {
    pub(crate) fn new(host: &KubernetesHost) -> Self {
        Self { state_dir: host.state_dir.clone(), ctr: Ctr::new(host, KUBERNETES_NAMESPACE) }
    }

    /// Writes all layers to the disk, and records that. Does nothing if none is new.
    pub(super) async fn sync_new(&self) -> io::Result<()> {
        let _busy = BUSY.lock().await;
        // Until then, a layer without a record may be one of the last boot.
        if !Path::new(VERIFIED_FILE).exists() {
            return Ok(());
        }
        let present = keys(&LayerClient::connect().await?.snapshots().await?);
        let known = self.record().await?.unwrap_or_default();
        let next = known.after_sync(&present);
        if !next.synced.is_subset(&known.synced) {
            self.sync().await?;
        }
        self.store(next).await
    }

    /// Once in each boot, repairs the layers that were not synced before it. [`Self::problems`] has those that fail.
    pub(crate) async fn verify_after_boot(&self) -> io::Result<()> {
        if Path::new(VERIFIED_FILE).exists() {
            return Ok(());
        }
        let _busy = BUSY.lock().await;
        let client = LayerClient::connect().await?;
        let snapshots = client.snapshots().await?;
        for left_over in snapshots.keys().filter(|id| id.name.starts_with(SCRATCH)) {
            client.remove(left_over).await?;
        }
        let present = keys(&snapshots);
        let known = self.record().await?;
        // A node of an older version has no record. To verify all of its images could keep its pods down for long.
        if known.is_none() && !present.is_empty() {
            self.sync().await?;
        }
        let known = known.unwrap_or_else(|| LayerRecord::default().after_sync(&present));
        let mut record = known.after_boot(&present);
        if !record.unverified.is_empty() {
            info!(
                layers = record.unverified.len(),
                "verifying the layers that were new at the boot"
            );
            Box::pin(self.verify(&client, &mut record)).await?;
        }
        self.store(record).await?;
        tokio::fs::write(VERIFIED_FILE, "").await.map_err(failed(format!("write {VERIFIED_FILE}")))
    }

    async fn verify(&self, client: &LayerClient, record: &mut LayerRecord) -> io::Result<()> {
        let is_new = |graph: &LayerGraph, layer: &SnapshotId| {
            record.unverified.contains_key(&key(layer, &graph.snapshots[layer]))
        };
        let graph = client.graph().await?;
        for (name, image) in &graph.images {
            if graph.layers_of(image).iter().any(|layer| is_new(&graph, layer))
                && self.forget_damaged_blobs(client, &graph, image).await?
            {
                // It must not count as present, so that it is pulled or imported again.
                warn!(image = name, "removing an image whose download is damaged");
                self.ctr.run(&["images", "remove", "--", name]).await?;
            }
        }
        let graph = client.graph().await?;
        let new: Vec<_> = graph.layers().into_iter().filter(|one| is_new(&graph, one)).collect();
        for layer in new {
            let key = key(layer, &graph.snapshots[layer]);
            let Err(error) = self.repair(client, &graph, layer).await else {
                record.unverified.remove(&key);
                record.synced.insert(key);
                continue;
            };
            let why = describe(&graph, layer, &error);
            warn!(reason = why, "cannot verify a layer");
            record.unverified.insert(key, why);
            // A later pull would use it as it is. No container on it has survived the boot.
            if graph.images_with(layer).is_empty() && graph.source_of(layer).is_none() {
                for snapshot in graph.with_dependants(layer) {
                    client.remove(snapshot).await?;
                }
            }
        }
        self.sync().await
    }

    /// Unpacks the layers of an image again, or those of all images, and replaces the files that differ. Returns `None`
    /// if the node has no such image.
    pub async fn unpack_again(&self, image: Option<&str>) -> io::Result<Option<UnpackReport>> {
        let _busy = BUSY.lock().await;
        let client = LayerClient::connect().await?;
        let graph = client.graph().await?;
        let images: Vec<_> = match image.map(|name| graph.images.get(name)) {
            Some(None) => return Ok(None),
            Some(Some(digest)) => vec![digest],
            None => graph.images.values().collect(),
        };
        let mut failures = Vec::new();
        let mut tops = images.iter().flat_map(|image| graph.top_layers(image));
        if let Some(other) = tops.find(|top| !SNAPSHOTTERS.contains(&top.snapshotter.as_str())) {
            let name = sanitize(&other.snapshotter);
            failures.push(format!("Muster cannot repair the layers of the snapshotter {name}"));
        }
        let mut layers = graph.layers();
        let wanted: Vec<_> = images.iter().flat_map(|image| graph.layers_of(image)).collect();
        layers.retain(|layer| wanted.contains(layer));
        let mut report = UnpackReport::default();
        let mut record = self.record().await?;
        for layer in layers {
            match self.repair(&client, &graph, layer).await {
                Ok(files) => {
                    report.layers += 1;
                    report.repaired_files += files;
                    if let Some(record) = &mut record {
                        record.unverified.remove(&key(layer, &graph.snapshots[layer]));
                    }
                }
                Err(error) => failures.push(describe(&graph, layer, &error)),
            }
        }
        self.sync().await?;
        if let Some(record) = record {
            self.store(record).await?;
        }
        let Some(first) = failures.first() else { return Ok(Some(report)) };
        let others = match failures.len() - 1 {
            0 => String::new(),
            count => format!(" (and {})", counted(count, "more layer")),
        };
        Err(io::Error::other(format!("{first}{others}")))
    }

    /// Returns the number of files that it has replaced. Does not sync.
    async fn repair(
        &self,
        client: &LayerClient,
        graph: &LayerGraph,
        layer: &SnapshotId,
    ) -> io::Result<u64> {
        let no_source = || {
            io::Error::other(
                "the node has no intact download of it; bring one with `musterctl image import`, and \
                 unpack the image again",
            )
        };
        let blob = graph.source_of(layer).ok_or_else(no_source)?;
        let used = client.directory(graph, layer).await?;
        let repaired = async {
            let unpack = client.unpack(graph, layer, blob);
            let fresh = while_there_is_room(&self.state_dir, Reserve::Least, unpack).await?;
            spawn_blocking(move || layer_files::repair(&fresh, &used)).await?
        };
        let repaired = Box::pin(repaired).await;
        client.remove_scratch(&layer.snapshotter).await?;
        match repaired {
            Ok(0) => {}
            Ok(files) => warn!(layer = layer.name, files, "damaged layer repaired"),
            Err(_) if self.forget_if_damaged(client, blob).await? => return Err(no_source()),
            Err(_) => {}
        }
        repaired
    }

    /// Returns true if the image had a damaged blob.
    pub(super) async fn forget_damaged_blobs(
        &self,
        client: &LayerClient,
        graph: &LayerGraph,
        image: &str,
    ) -> io::Result<bool> {
        let mut is_damaged = false;
        for blob in graph.blobs_of(image) {
            is_damaged |= self.forget_if_damaged(client, blob).await?;
        }
        Ok(is_damaged)
    }

    /// containerd never writes a blob again that it has recorded, or whose file exists.
    async fn forget_if_damaged(&self, client: &LayerClient, digest: &str) -> io::Result<bool> {
        let Some(name) = digest.strip_prefix("sha256:") else { return Ok(false) };
        let path = self.state_dir.join(CONTAINERD).join(BLOB_DIR).join(name);
        let file = path.clone();
        match spawn_blocking(move || sha256_of(&file)).await? {
            Ok(found) if found == name => return Ok(false),
            Ok(_) => tokio::fs::remove_file(path).await?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(format!("read {}", path.display()))(error)),
        }
        warn!(digest, "removing a damaged blob");
        client.forget_blob(digest).await.map(|()| true)
    }

    /// Returns a text for each layer that a power cut may have damaged, and that the node could not verify.
    pub async fn problems(&self) -> Vec<String> {
        match self.record().await {
            Ok(record) => {
                let reasons = record.unwrap_or_default().unverified.into_values();
                let advice =
                    "a power cut may have damaged an image, which `musterctl image unpack` repairs";
                reasons.map(|why| format!("{advice}: {why}")).collect()
            }
            Err(error) => vec![chain(&error)],
        }
    }

    /// Returns once all files of containerd are on the disk.
    pub(super) async fn sync(&self) -> io::Result<()> {
        let root = self.state_dir.join(CONTAINERD);
        let synced = spawn_blocking(move || Ok(rustix::fs::syncfs(File::open(root)?)?));
        synced.await?.map_err(failed("write the images to the disk"))
    }

    async fn record(&self) -> io::Result<Option<LayerRecord>> {
        let directory = self.state_dir.clone();
        let read = spawn_blocking(move || LayerRecord::read(&directory));
        read.await?.map_err(failed("read the record of synced layers"))
    }

    async fn store(&self, record: LayerRecord) -> io::Result<()> {
        let directory = self.state_dir.clone();
        spawn_blocking(move || record.write(&directory)).await?
    }
}

fn describe(graph: &LayerGraph, layer: &SnapshotId, error: &io::Error) -> String {
    match graph.images_with(layer).first() {
        Some(image) => format!("cannot unpack a layer of {image}: {error}"),
        None => format!("cannot unpack the layer {}: {error}", sanitize(&layer.name)),
    }
}

fn sha256_of(path: &Path) -> io::Result<String> {
    let mut file = BufReader::with_capacity(1 << 20, File::open(path)?);
    let mut context = Context::new(&SHA256);
    loop {
        let block = file.fill_buf()?;
        let length = block.len();
        if length == 0 {
            return Ok(HEXLOWER.encode(context.finish().as_ref()));
        }
        context.update(block);
        file.consume(length);
    }
}
