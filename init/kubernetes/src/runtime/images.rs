//! The images of this node: list, pull and import.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use muster_types::kubernetes::{IMPORT_TIMEOUT, PULL_TIMEOUT};
use muster_types::text::{quoted, sanitize, sanitize_within};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::info;

use super::ctr::{Ctr, KUBERNETES, finish};
use super::reference::{ImageReference, is_digest};
use super::uploads::{ArchiveDigest, Reserve, UploadChunk, Uploads, usable_space};
use crate::host::{KubernetesHost, REGISTRY_CONFIG_DIR, failed};
use crate::images::SANDBOX_IMAGE;
use crate::program::proxy_variables;

/// The namespace of containerd in which an image is tried.
const TRIAL: &str = "muster-import";

/// Lists at a time. Others wait: each is a process, and every reader may ask for one.
const MAX_LISTS: usize = 2;

/// Interval at which the free space is checked while an image is unpacked.
const DISK_INTERVAL: Duration = Duration::from_millis(500);

/// Images that one run of `ctr` removes. Their names are its arguments.
const MAX_REMOVED: usize = 100;

/// Bytes of a digest as text: one of SHA-512.
const MAX_DIGEST: usize = 135;

/// Interval at which abandoned uploads and trials are removed.
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(30);

/// An image under one of its names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerImage {
    pub name: String,
    pub digest: String,
    /// Bytes, as `ctr` has rounded them; 0 if unknown.
    pub size: u64,
}

/// The treatment of an image whose name is in an archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageOverwritePolicy {
    Replace,
    /// An archive with another image of that name is refused.
    Keep,
}

/// The images that kubelet can use.
#[derive(Debug)]
pub struct ImageStore {
    ctr: Ctr,
    trial: Ctr,
    uploads: Arc<Mutex<Uploads>>,
    /// Held during a pull or an import. True while the namespace of trials may have images.
    has_trial: tokio::sync::Mutex<bool>,
    lists: Semaphore,
    directory: PathBuf,
}

impl ImageStore {
    pub(super) fn new(host: &KubernetesHost) -> Self {
        Self {
            ctr: Ctr::new(host, KUBERNETES),
            trial: Ctr::new(host, TRIAL),
            uploads: Arc::new(Mutex::new(Uploads::new(&host.state_dir))),
            has_trial: true.into(),
            lists: Semaphore::new(MAX_LISTS),
            directory: host.state_dir.clone(),
        }
    }

    /// Returns the images by their names. containerd also lists each under its id.
    pub async fn list(&self) -> io::Result<Vec<ContainerImage>> {
        let _permit = self.lists.acquire().await;
        let mut images = list(&self.ctr).await?;
        images.retain(|image| !is_digest(&image.name));
        Ok(images)
    }

    /// Pulls an image, through the mirrors and the proxy that containerd uses. It is tried first, like an archive.
    pub async fn pull(&self, name: &ImageReference) -> io::Result<ContainerImage> {
        self.pull_within(name, Reserve::OfKubelet).await
    }

    pub(super) async fn pull_within(
        &self,
        name: &ImageReference,
        reserve: Reserve,
    ) -> io::Result<ContainerImage> {
        if name.as_str() == SANDBOX_IMAGE {
            return Err(io::Error::other(format!(
                "{name} is a part of Muster, and in no registry"
            )));
        }
        let mut has_trial = self.has_trial.lock().await;
        *has_trial = true;
        self.end_trial().await?;
        let pulled = async {
            self.while_there_is_room(reserve, pull(&self.trial, name, PULL_TIMEOUT * 2 / 3))
                .await?;
            // containerd shares content between namespaces, so this only unpacks it.
            self.while_there_is_room(reserve, pull(&self.ctr, name, PULL_TIMEOUT / 4)).await
        };
        let pulled = Box::pin(pulled).await;
        *has_trial = self.end_trial().await.is_err();
        pulled.map_err(failed(format!("pull {name}")))?;
        info!(image = %name, "image pulled");
        let pulled = self.list().await?.into_iter().find(|image| image.name == name.as_str());
        pulled.ok_or_else(|| io::Error::other(format!("{name} was deleted right after its pull")))
    }

    /// Stores a chunk of an archive.
    pub async fn upload(&self, chunk: UploadChunk) -> io::Result<()> {
        self.with_uploads(move |uploads| uploads.write(&chunk, Instant::now())).await?
    }

    /// Imports an uploaded archive, and returns its images and its file.
    pub async fn import(&self, archive: ArchiveDigest) -> io::Result<(Vec<ContainerImage>, File)> {
        let file = self.with_uploads(move |uploads| uploads.take(archive)).await??;
        let (copy, name) = (file.try_clone()?, archive.to_string());
        Ok((self.import_file(copy, &name, ImageOverwritePolicy::Replace).await?, file))
    }

    /// Imports an archive, and returns its images. The log calls it `archive`.
    ///
    /// `ctr` names an image before it unpacks it, so a damaged one would replace a good one. Therefore the archive is
    /// first imported into a namespace that kubelet does not see.
    pub async fn import_file(
        &self,
        mut file: File,
        archive: &str,
        existing: ImageOverwritePolicy,
    ) -> io::Result<Vec<ContainerImage>> {
        let mut has_trial = self.has_trial.lock().await;
        *has_trial = true;
        self.end_trial().await?;
        let tried = async {
            self.while_there_is_room(Reserve::OfKubelet, import(&self.trial, &mut file)).await?;
            let images = list(&self.trial).await?;
            check_names(&images).map(|()| images).map_err(io::Error::other)
        };
        let tried = tried.await;
        *has_trial = self.end_trial().await.is_err();
        let images = tried.map_err(failed("use the archive, and no image was changed"))?;
        if existing == ImageOverwritePolicy::Keep
            && !has_new_images(&images, &list(&self.ctr).await?)?
        {
            return Ok(images);
        }
        import(&self.ctr, &mut file).await.map_err(failed("import the archive"))?;
        for ContainerImage { name, digest, .. } in &images {
            info!(archive, image = name, digest, "image imported");
        }
        Ok(images)
    }

    /// Removes abandoned uploads, and the images of an interrupted trial. Runs until it is dropped.
    pub(super) async fn clean_up(&self) {
        loop {
            sleep(CLEAN_UP_INTERVAL).await;
            self.with_uploads(|uploads| uploads.expire(Instant::now())).await.ok();
            if let Ok(mut has_trial) = self.has_trial.try_lock()
                && *has_trial
            {
                *has_trial = self.end_trial().await.is_err();
            }
        }
    }

    /// Ends `work` before it fills the disk, which etcd may need. The size of an unpacked image is not known before.
    async fn while_there_is_room(
        &self,
        reserve: Reserve,
        work: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let watch = async {
            loop {
                if usable_space(&self.directory, reserve)? == 0 {
                    return Err(io::Error::other("the disk is nearly full; see `musterctl df`"));
                }
                sleep(DISK_INTERVAL).await;
            }
        };
        tokio::select! {
            full = watch => full,
            done = Box::pin(work) => done,
        }
    }

    async fn end_trial(&self) -> io::Result<()> {
        // The lease of a `ctr` that was killed would keep its data for a day.
        let leases = self.trial.run(&["leases", "list", "--quiet"]).await?;
        for lease in leases.lines() {
            self.trial.run(&["leases", "delete", "--sync", "--", lease]).await?;
        }
        let listed = self.trial.run(&["images", "list", "--quiet"]).await?;
        for names in listed.lines().collect::<Vec<_>>().chunks(MAX_REMOVED) {
            self.trial.run(&[&["images", "remove", "--sync", "--"], names].concat()).await?;
        }
        Ok(())
    }

    async fn with_uploads<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Uploads) -> T + Send + 'static,
    ) -> io::Result<T> {
        let uploads = Arc::clone(&self.uploads);
        let locked = move || work(&mut uploads.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(spawn_blocking(locked).await?)
    }
}

async fn list(ctr: &Ctr) -> io::Result<Vec<ContainerImage>> {
    Ok(parse_list(&ctr.run(&["images", "list"]).await.map_err(failed("list the images"))?))
}

async fn pull(ctr: &Ctr, name: &ImageReference, limit: Duration) -> io::Result<()> {
    let mut pull =
        ctr.command(&["images", "pull", "--hosts-dir", REGISTRY_CONFIG_DIR, name.as_str()]);
    // It prints its progress ten times a second.
    pull.envs(proxy_variables()).stdout(Stdio::null());
    finish(&mut pull, limit).await.map(drop)
}

async fn import(ctr: &Ctr, archive: &mut File) -> io::Result<()> {
    archive.rewind()?;
    let mut import = ctr.command(&["images", "import", "-"]);
    import.stdin(archive.try_clone()?).stdout(Stdio::null());
    finish(&mut import, IMPORT_TIMEOUT * 2 / 5).await.map(drop)
}

/// Rejects the images of an archive if no pod could name one of them, or if every pod would get one.
fn check_names(images: &[ContainerImage]) -> Result<(), String> {
    let advice = "save it under a full name, such as docker.io/library/web:1";
    let is_full = |name: &str| name.parse().is_ok_and(|full: ImageReference| full.as_str() == name);
    if let Some(ContainerImage { name, .. }) = images.iter().find(|image| !is_full(&image.name)) {
        return Err(format!("no pod could use the name {}; {advice}", quoted(name)));
    }
    if images.iter().any(|image| image.name == SANDBOX_IMAGE) {
        return Err(format!("it would replace {SANDBOX_IMAGE}, which every pod needs"));
    }
    if images.is_empty() { Err(format!("it has no image with a name; {advice}")) } else { Ok(()) }
}

/// Returns true if `new` has a name that `present` lacks. Fails if it would change the image of a name.
fn has_new_images(new: &[ContainerImage], present: &[ContainerImage]) -> io::Result<bool> {
    let old = |image: &ContainerImage| present.iter().find(|old| old.name == image.name);
    match new.iter().find(|image| old(image).is_some_and(|old| old.digest != image.digest)) {
        Some(ContainerImage { name, .. }) => Err(io::Error::other(format!(
            "it would replace {name}, so none of its images was imported; give the new one another tag"
        ))),
        None => Ok(new.iter().any(|image| old(image).is_none())),
    }
}

/// Reads the table of `ctr images list`. Its first columns are name, type, digest, and size with a unit.
pub(super) fn parse_list(table: &str) -> Vec<ContainerImage> {
    let image = |line: &str| {
        let mut cells = line.split_whitespace();
        let (name, digest) = (sanitize(cells.next()?), sanitize_within(cells.nth(1)?, MAX_DIGEST));
        let size =
            cells.next().zip(cells.next()).and_then(|(number, unit)| parse_size(number, unit));
        Some(ContainerImage { name, digest, size: size.unwrap_or_default() })
    };
    table.lines().skip(1).filter_map(image).collect()
}

/// Reads a number with one decimal. Rounds up, so that it is shown as the same number again.
fn parse_size(number: &str, unit: &str) -> Option<u64> {
    let power = ["B", "KiB", "MiB", "GiB", "TiB"].iter().position(|known| *known == unit)?;
    let (whole, tenth) = number.split_once('.')?;
    let tenths = whole.parse::<u64>().ok()?.checked_mul(10)?.checked_add(tenth.parse().ok()?)?;
    Some(tenths.checked_mul(1 << (10 * power))?.div_ceil(10))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_adds_images_and_replaces_none() {
        let list = |rows: &str| parse_list(&format!("REF TYPE DIGEST SIZE\n{rows}"));
        let check = |rows| has_new_images(&list(rows), &list("a t 1")).ok();
        assert_eq!(
            ["a t 1", "a t 1\nb t 2", "a t 2\nb t 2"].map(check),
            [Some(false), Some(true), None]
        );
    }

    #[test]
    fn an_archive_needs_full_names_and_may_not_have_the_sandbox_image() {
        let check = |rows: &str| check_names(&parse_list(&format!("REF TYPE DIGEST SIZE\n{rows}")));
        assert_eq!(check("a.b/web:1 type sha256:1 2.5 KiB linux/amd64 -"), Ok(()));
        for (rows, reason) in [
            ("", "no image with a name"),
            ("a.b/web:1 t d\nimport-2026-01-01:latest t d", "no pod could use"),
            ("muster.internal/pause:1 t d", "every pod needs"),
        ] {
            assert!(check(rows).unwrap_err().contains(reason), "{rows}");
        }
        assert_eq!((parse_size("2.5", "KiB"), parse_size("-", "-")), (Some(2560), None));
    }
}
