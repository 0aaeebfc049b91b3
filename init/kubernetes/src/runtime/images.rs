//! The images of this node: list, pull and import.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use muster_types::error::chain;
use muster_types::kubernetes::{IMPORT_TIMEOUT, PULL_TIMEOUT};
use muster_types::text::quoted;
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::ctr::{Ctr, finish};
use super::layers::LayerStore;
use super::listing::{ContainerImage, by_name};
use super::reference::ImageReference;
use super::sandbox_image::SANDBOX_IMAGE;
use super::uploads::{ArchiveDigest, Reserve, UploadChunk, Uploads, while_there_is_room};
use crate::cri::{ImageClient, KUBERNETES_NAMESPACE};
use crate::host::{KubernetesHost, failed};
use crate::registry_logins::RegistryLogin;

/// The namespace of containerd in which an archive is tried.
const TRIAL: &str = "muster-import";

/// Lists at a time. Others wait: each may take megabytes, and every reader may ask for one.
const MAX_LISTS: usize = 2;

/// Time for the runtime to learn of imported images from containerd's events, and the interval at which it is asked.
const NOTICE_TIME: Duration = Duration::from_secs(5);
const NOTICE_INTERVAL: Duration = Duration::from_millis(100);

/// Images that one run of `ctr` removes. Their names are its arguments.
const MAX_REMOVED: usize = 100;

/// Interval at which new layers are synced, and abandoned uploads and trials are removed.
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(30);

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
    /// Only for Muster's containerd.
    pub layers: LayerStore,
    socket: String,
    /// The socket is that of Muster's containerd.
    is_own: bool,
    ctr: Ctr,
    trial: Ctr,
    uploads: Arc<Mutex<Uploads>>,
    /// Held during a pull or an import. True while the namespace of trials may have images.
    has_trial: tokio::sync::Mutex<bool>,
    lists: Semaphore,
    /// What `health` warns of: archives that fail to import, and layers that are not verified.
    pub problems: watch::Sender<Vec<String>>,
    directory: PathBuf,
}

impl ImageStore {
    pub(super) fn new(host: &KubernetesHost) -> Self {
        Self {
            layers: LayerStore::new(host),
            socket: host.runtime_socket(),
            is_own: host.cri_socket.is_none(),
            ctr: Ctr::new(host, KUBERNETES_NAMESPACE),
            trial: Ctr::new(host, TRIAL),
            uploads: Arc::new(Mutex::new(Uploads::new(&host.state_dir))),
            has_trial: true.into(),
            lists: Semaphore::new(MAX_LISTS),
            problems: watch::Sender::default(),
            directory: host.state_dir.clone(),
        }
    }

    async fn client(&self) -> io::Result<ImageClient> {
        ImageClient::connect(&self.socket).await
    }

    /// Returns the images by their names.
    pub async fn list(&self) -> io::Result<Vec<ContainerImage>> {
        let _permit = self.lists.acquire().await;
        let client = self.client().await?;
        let images = client.list().await.map_err(failed("list the images"))?;
        // Only containerd has that call.
        Ok(by_name(&images, &client.digests(KUBERNETES_NAMESPACE).await.unwrap_or_default()))
    }

    /// Needs no CRI, which may be what an operator wants to debug.
    pub(super) async fn has(&self, name: &ImageReference) -> io::Result<bool> {
        Ok(self.digests(KUBERNETES_NAMESPACE).await?.contains_key(name.as_str()))
    }

    async fn digests(&self, namespace: &'static str) -> io::Result<BTreeMap<String, String>> {
        self.client().await?.digests(namespace).await
    }

    /// Lets the runtime pull an image, as for a pod. A request has room for one login, so each is tried in turn.
    /// Without any, the runtime uses its own.
    pub async fn pull(
        &self,
        name: &ImageReference,
        logins: &[(&str, &RegistryLogin)],
    ) -> io::Result<ContainerImage> {
        self.pull_within(name, logins, Reserve::OfKubelet).await
    }

    pub(super) async fn pull_within(
        &self,
        name: &ImageReference,
        logins: &[(&str, &RegistryLogin)],
        reserve: Reserve,
    ) -> io::Result<ContainerImage> {
        if name.as_str() == SANDBOX_IMAGE {
            return Err(io::Error::other(format!(
                "{name} is a part of Muster, and in no registry"
            )));
        }
        let _one_at_a_time = self.has_trial.lock().await;
        let client = self.client().await?;
        let of_other = if self.is_own { None } else { client.directory().await };
        let pull = async {
            let limit = PULL_TIMEOUT * 9 / 10;
            let ended = timeout(limit, pull(&client, name, logins)).await;
            ended.map_err(|_| io::Error::other(format!("it has not ended after {limit:?}")))?
        };
        let pulled =
            while_there_is_room(of_other.as_ref().unwrap_or(&self.directory), reserve, pull);
        pulled.await.map_err(failed(format!("pull {name}")))?;
        if self.is_own {
            self.sync().await?;
        }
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
        let mut images = self.import_file(copy, &name, ImageOverwritePolicy::Replace).await?;
        timeout(NOTICE_TIME, Box::pin(self.add_sizes(&mut images))).await.ok();
        Ok((images, file))
    }

    /// Returns once kubelet can see all of these images.
    async fn add_sizes(&self, images: &mut [ContainerImage]) {
        loop {
            let listed = self.list().await.unwrap_or_default();
            for image in &mut *images {
                let same = listed.iter().find(|known| known.name == image.name);
                image.size = same.map_or(0, |known| known.size);
            }
            if images.iter().all(|image| image.size > 0) {
                return;
            }
            sleep(NOTICE_INTERVAL).await;
        }
    }

    /// Imports an archive, and returns its images without their sizes. The log calls it `archive`.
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
            let import = import(&self.trial, &mut file);
            while_there_is_room(&self.directory, Reserve::OfKubelet, import).await?;
            let images = self.digests(TRIAL).await?;
            check_names(&images).map(|()| images).map_err(io::Error::other)
        };
        let tried = tried.await;
        *has_trial = self.end_trial().await.is_err();
        let digests = tried.map_err(failed("use the archive, and no image was changed"))?;
        let image = |(name, digest)| ContainerImage { name, digest, size: 0 };
        let images: Vec<_> = digests.clone().into_iter().map(image).collect();
        if existing == ImageOverwritePolicy::Keep
            && !has_new_images(&digests, &self.digests(KUBERNETES_NAMESPACE).await?)?
        {
            return Ok(images);
        }
        import(&self.ctr, &mut file).await.map_err(failed("import the archive"))?;
        self.sync().await?;
        for ContainerImage { name, digest, .. } in &images {
            info!(archive, image = name, digest, "image imported");
        }
        Ok(images)
    }

    /// Returns once the new images are on the disk. An image may bring a manifest and no layer.
    async fn sync(&self) -> io::Result<()> {
        self.layers.sync().await?;
        self.record_new_layers().await;
        Ok(())
    }

    /// After a failure, the next boot verifies those layers. A stopped containerd has a report of its own.
    async fn record_new_layers(&self) {
        if let Err(error) = Box::pin(self.layers.sync_new()).await {
            debug!(error = chain(&error), "cannot sync the new layers of images");
        }
    }

    /// Syncs the layers that kubelet has pulled. Removes abandoned uploads, and the images of an interrupted trial. Runs until it is dropped.
    pub(super) async fn clean_up(&self) {
        loop {
            sleep(CLEAN_UP_INTERVAL).await;
            self.record_new_layers().await;
            self.with_uploads(|uploads| uploads.expire(Instant::now())).await.ok();
            if let Ok(mut has_trial) = self.has_trial.try_lock()
                && *has_trial
            {
                *has_trial = self.end_trial().await.is_err();
            }
        }
    }

    async fn end_trial(&self) -> io::Result<()> {
        // The lease of a `ctr` that was killed would keep its data for a day.
        let leases = self.trial.run(&["leases", "list", "--quiet"]).await?;
        for lease in leases.lines() {
            self.trial.run(&["leases", "delete", "--sync", "--", lease]).await?;
        }
        let listed = self.digests(TRIAL).await?;
        for names in listed.keys().map(String::as_str).collect::<Vec<_>>().chunks(MAX_REMOVED) {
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

/// Ends at the first login that works. The error has the reason of each attempt.
async fn pull(
    client: &ImageClient,
    name: &ImageReference,
    logins: &[(&str, &RegistryLogin)],
) -> io::Result<()> {
    let mut reasons = Vec::new();
    for attempt in 0..logins.len().max(1) {
        match client.pull(name.as_str(), logins.get(attempt).copied()).await {
            Ok(()) => return Ok(()),
            Err(error) => reasons.push(error.to_string()),
        }
    }
    reasons.dedup();
    let mut why = reasons.join("; ");
    if ["x509:", "authoriz", "Unauthorized"].iter().any(|sign| why.contains(sign)) {
        why.push_str("; see machine.registries.config for credentials and certificates");
    }
    Err(io::Error::other(why))
}

async fn import(ctr: &Ctr, archive: &mut File) -> io::Result<()> {
    archive.rewind()?;
    let mut import = ctr.command(&["images", "import", "-"]);
    import.stdin(archive.try_clone()?).stdout(Stdio::null());
    finish(&mut import, IMPORT_TIMEOUT * 2 / 5).await.map(drop)
}

/// Rejects the images of an archive if no pod could name one of them, or if every pod would get one.
fn check_names(images: &BTreeMap<String, String>) -> Result<(), String> {
    let advice = "save it under a full name, such as docker.io/library/web:1";
    let is_full = |name: &str| name.parse().is_ok_and(|full: ImageReference| full.as_str() == name);
    if let Some(name) = images.keys().find(|name| !is_full(name)) {
        return Err(format!("no pod could use the name {}; {advice}", quoted(name)));
    }
    if images.contains_key(SANDBOX_IMAGE) {
        return Err(format!("it would replace {SANDBOX_IMAGE}, which every pod needs"));
    }
    if images.is_empty() { Err(format!("it has no image with a name; {advice}")) } else { Ok(()) }
}

/// Returns true if `new` has a name that `present` lacks. Fails if it would change the digest of a name.
fn has_new_images(
    new: &BTreeMap<String, String>,
    present: &BTreeMap<String, String>,
) -> io::Result<bool> {
    match new.iter().find(|(name, digest)| present.get(*name).is_some_and(|old| old != *digest)) {
        Some((name, _)) => Err(io::Error::other(format!(
            "it would replace {name}, so none of its images was imported; give the new one another tag"
        ))),
        None => Ok(new.keys().any(|name| !present.contains_key(name))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `NAME=DIGEST` of each image.
    fn images(text: &str) -> BTreeMap<String, String> {
        let pairs = text.split(' ').filter_map(|image| image.split_once('='));
        pairs.map(|(name, digest)| (name.to_owned(), digest.to_owned())).collect()
    }

    #[test]
    fn a_release_adds_images_and_replaces_none() {
        let check = |new| has_new_images(&images(new), &images("a=1")).ok();
        assert_eq!(["a=1", "a=1 b=2", "a=2 b=2"].map(check), [Some(false), Some(true), None]);
    }

    #[test]
    fn an_archive_needs_full_names_and_may_not_have_the_sandbox_image() {
        assert_eq!(check_names(&images("a.b/web:1=1")), Ok(()));
        for (archive, reason) in [
            ("", "no image with a name"),
            ("a.b/web:1=1 import-2026-01-01:latest=1", "no pod could use"),
            ("muster.internal/pause:1=1", "every pod needs"),
        ] {
            assert!(check_names(&images(archive)).unwrap_err().contains(reason), "{archive}");
        }
    }
}
