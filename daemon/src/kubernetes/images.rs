//! Imports the images that this node has without a registry: those of the releases, those that operators have imported
//! without it, and the archives `images/*.tar` next to the programs of Kubernetes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fmt, fs};

use muster_kubernetes::runtime::{ImageOverwritePolicy, ImageStore};
use muster_release::{Architecture, Digest, IMAGES};
use muster_types::backoff::Backoff;
use muster_types::error::chain;
use muster_types::kubernetes::CONTAINERD;
use muster_units::releases::ReleaseError;
use muster_units::units::{UnitHealth, UnitName};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tracing::warn;

use crate::process::tick::next_tick;
use crate::releases::NodeReleases;
use crate::status::{NodeStatus, StatusReader};

/// Interval at which new archives are noticed.
const INTERVAL: Duration = Duration::from_secs(1);

/// Intervals between two reads of the record of layers.
const LAYER_TICKS: u8 = 10;

/// Delay after a failed import of an archive.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_hours(1));

/// An archive of images.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Archive {
    /// With the time of its last change.
    File(PathBuf, SystemTime),
    Release(Digest),
    /// One of `image import` that the cluster keeps.
    Kept(Digest),
}

impl fmt::Display for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path, _) => path.display().fmt(f),
            Self::Release(digest) => write!(f, "the images of the release {}", digest.short()),
            Self::Kept(digest) => write!(f, "the kept archive {}", digest.short()),
        }
    }
}

#[derive(Debug)]
struct FailedImport {
    error: String,
    retry_at: Instant,
    /// The delay before that attempt.
    delay: Duration,
}

/// Inputs and outputs of the controller.
#[derive(Debug)]
pub(super) struct ImageImporter {
    pub(super) images: Arc<ImageStore>,
    /// Directory of the programs of Kubernetes.
    pub(super) binaries: PathBuf,
    pub(super) releases: NodeReleases,
    pub(super) status: StatusReader,
}

impl ImageImporter {
    /// Imports each archive once, and publishes the problems of images. Runs until it is dropped.
    pub(super) async fn run(self) {
        // `None` once it is imported.
        let mut attempts: BTreeMap<Archive, Option<FailedImport>> = BTreeMap::new();
        let mut of_layers = Vec::new();
        for tick in (0..LAYER_TICKS).cycle() {
            next_tick(INTERVAL).await;
            if !self.has_containerd() {
                continue;
            }
            let archives = [installed(&self.binaries), self.releases(), self.kept()].concat();
            attempts.retain(|known, _| archives.contains(known));
            for archive in archives {
                let delay = match attempts.get(&archive) {
                    None => RETRY.first,
                    Some(Some(failed)) if failed.retry_at <= Instant::now() => {
                        RETRY.after(failed.delay)
                    }
                    Some(_) => continue,
                };
                let error = Box::pin(self.import(&archive)).await.err();
                if let Some(error) = &error {
                    warn!(?archive, error, "cannot import an archive of images");
                }
                let failed =
                    |error| FailedImport { error, retry_at: Instant::now() + delay, delay };
                attempts.insert(archive, error.map(failed));
            }
            if tick == 0 {
                of_layers = self.images.layers.problems().await;
            }
            let of_archives = attempts.iter().filter_map(|(archive, failed)| {
                Some(format!("cannot import {archive}: {}", failed.as_ref()?.error))
            });
            self.images.problems.send_replace(of_archives.chain(of_layers.clone()).collect());
        }
    }

    fn has_containerd(&self) -> bool {
        self.status.get(|node| {
            let unit = node.units.get(&UnitName::new(CONTAINERD));
            unit.is_some_and(|unit| unit.status.health == UnitHealth::Healthy)
        })
    }

    /// Returns the releases of the catalogue that are on this node and have images for it.
    fn releases(&self) -> Vec<Archive> {
        let complete = self.status.get(|node| crate::status::complete(&node.releases));
        let mut stored: Vec<_> =
            complete.iter().filter_map(|one| self.releases.store().get(one)).collect();
        stored.retain(|release| {
            let manifest = release.manifest();
            Some(manifest.architecture) == Architecture::of_this_build()
                && manifest.component(IMAGES).is_some()
        });
        stored.iter().map(|release| Archive::Release(release.digest())).collect()
    }

    /// Returns the kept archives that this node has fetched and not yet imported, the oldest first.
    fn kept(&self) -> Vec<Archive> {
        let listed = self.status.get(NodeStatus::image_archives);
        let stored = listed.iter().filter_map(|digest| self.releases.store().get(digest));
        let waiting = stored.filter(|archive| archive.is_complete() && !archive.is_imported());
        waiting.map(|archive| Archive::Kept(archive.digest())).collect()
    }

    /// Imports a kept archive, and persists that: it must not undo a later pull or import after each start.
    async fn import_kept(&self, digest: &Digest) -> Result<(), String> {
        let stored = self.releases.store().get(digest).ok_or("it was removed")?;
        // It may have older images with their names, so they are imported again after it.
        let listed = self.status.get(NodeStatus::image_archives);
        let newer: Vec<_> = listed
            .iter()
            .skip_while(|other| *other != digest)
            .skip(1)
            .filter_map(|other| self.releases.store().get(other))
            .collect();
        let archive = Arc::clone(&stored);
        let path = blocking(move || archive.images()).await?;
        Box::pin(import_path(&self.images, &path, ImageOverwritePolicy::Replace)).await?;
        blocking(move || {
            newer.iter().try_for_each(|other| other.set_imported(false))?;
            stored.set_imported(true)
        })
        .await
    }

    async fn import(&self, archive: &Archive) -> Result<(), String> {
        let (path, existing) = match archive {
            Archive::File(path, _) => (path.clone(), ImageOverwritePolicy::Replace),
            // It reaches all nodes at once, and no rollback would undo it.
            Archive::Release(digest) => {
                let path = self.releases.program(digest, IMAGES).await;
                (path.map_err(|error| chain(&error))?, ImageOverwritePolicy::Keep)
            }
            Archive::Kept(digest) => return Box::pin(self.import_kept(digest)).await,
        };
        Box::pin(import_path(&self.images, &path, existing)).await
    }
}

/// Imports the archives next to the programs of Kubernetes. [`ImageImporter`] reports those that fail.
pub(super) async fn import_installed(images: &ImageStore, binaries: &Path) {
    for archive in installed(binaries) {
        if let Archive::File(path, _) = archive {
            Box::pin(import_path(images, &path, ImageOverwritePolicy::Replace)).await.ok();
        }
    }
}

async fn import_path(
    images: &ImageStore,
    path: &Path,
    existing: ImageOverwritePolicy,
) -> Result<(), String> {
    let file = fs::File::open(path).map_err(|error| error.to_string())?;
    let imported = images.import_file(file, &path.to_string_lossy(), existing).await;
    imported.map(drop).map_err(|error| error.to_string())
}

/// Runs work on the disk.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ReleaseError> + Send + 'static,
) -> Result<T, String> {
    let done = spawn_blocking(work).await.map_err(|error| error.to_string())?;
    done.map_err(|error| chain(&error))
}

fn installed(binaries: &Path) -> Vec<Archive> {
    let paths = fs::read_dir(binaries.join("images"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let archive = |path: PathBuf| {
        let changed = path.metadata().and_then(|metadata| metadata.modified()).ok()?;
        (path.extension()? == "tar").then_some(Archive::File(path, changed))
    };
    let mut archives: Vec<_> = paths.filter_map(archive).collect();
    archives.sort();
    archives
}
