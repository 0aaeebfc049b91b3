//! The part of an upgrade that differs on Muster OS: a slot is a pair of partitions, and has `musterd`, etcd and the
//! container runtime. The programs of Kubernetes are also copied beside it, as on any system, for the stages.

use std::path::Path;

use muster_boot::{BootPhase, BootSlots, InstalledRelease, ReleaseProgram};
use muster_os::image::{KERNEL, OsImage, ROOT, VERITY};
use muster_os::paths::{BUNDLED, is_muster_os};
use muster_os::run::Attempted as _;
use muster_os::slot::{self, ImageFile};
use muster_os::system_disk::{SystemDisk, booted_root_hash};
use muster_release::{Digest, ReleaseManifest};
use muster_types::error::chain;
use muster_types::kubernetes::PROGRAMS;
use tokio::task::spawn_blocking;

use super::{MUSTERD, NodeUpgrader};

/// The image of a release, verified.
pub(super) struct StagedImage {
    description: OsImage,
    files: [ImageFile; 3],
}

impl StagedImage {
    /// Returns true if the machine has booted it, from a medium.
    pub(super) fn is_running(&self) -> bool {
        self.description.root_hash == booted_root_hash()
    }

    /// Writes it into the idle slot. Blocks.
    pub(super) fn install(
        &self,
        slots: &BootSlots,
        release: &InstalledRelease,
        programs: &[ReleaseProgram],
    ) -> Result<(), String> {
        let system = SystemDisk::find()?;
        let write = |slot| slot::write(&system, slot, &self.description, &self.files);
        slots.install_with(release, programs, None, write).map_err(|error| chain(&error))
    }
}

/// Copies the Kubernetes of the running image beside its slot. After the reboot, the later stages still run it. Blocks.
pub(super) fn keep_kubernetes(slots: &BootSlots) -> Result<(), String> {
    let running = slots.status().map_err(|error| chain(&error))?.slot;
    if PROGRAMS.iter().all(|name| slots.program(running, name).is_some()) {
        return Ok(());
    }
    let program = |name: &str| {
        let path = Path::new(BUNDLED).join(name);
        let digest = Digest::of_file(&path).cannot(format!("read {}", path.display()))?;
        Ok((ReleaseProgram { name: name.to_owned(), path, digest }, 0..u64::MAX))
    };
    let programs = PROGRAMS.into_iter().map(program).collect::<Result<Vec<_>, String>>()?;
    slots.complete(&programs).map_err(|error| chain(&error))
}

impl NodeUpgrader {
    /// Refuses a release of the other kind, and an image that does not fit or would not start. Returns the image on Muster OS.
    pub(super) async fn check_image(
        &self,
        release: &Digest,
        manifest: &ReleaseManifest,
    ) -> Result<Option<OsImage>, String> {
        if !is_muster_os() {
            let wrong = || {
                "the release is an image of Muster OS, which this node does not run; select nodes with -n".to_owned()
            };
            return manifest.component(MUSTERD).map(|_| None).ok_or_else(wrong);
        }
        let size = |name| manifest.component(name).map(|component| component.size);
        let [Some(root), Some(verity), Some(kernel)] = [ROOT, VERITY, KERNEL].map(size) else {
            return Err("it runs Muster OS, and the release has no image of that; use one of deploy/os/build.sh".to_owned());
        };
        if self.paths.kubernetes.is_some() && manifest.kubernetes.is_none() {
            return Err("it runs Kubernetes, and the image has none".to_owned());
        }
        let Some(image) = self.releases.image(release).await? else { return Ok(None) };
        let uki = self.releases.program(release, KERNEL).await.map_err(|error| chain(&error))?;
        let checked = spawn_blocking(move || {
            slot::check_room(&SystemDisk::find()?, [root, verity, kernel])?;
            slot::check_trust(&image, &uki).map(|()| Some(image))
        });
        checked.await.map_err(|error| error.to_string())?
    }

    /// Returns `None` on another system.
    pub(super) async fn staged_image(
        &self,
        release: &Digest,
        manifest: &ReleaseManifest,
    ) -> Result<Option<StagedImage>, String> {
        let Some(description) = self.check_image(release, manifest).await? else { return Ok(None) };
        let file = async |name| {
            let component =
                manifest.component(name).ok_or_else(|| format!("the release lacks {name}"))?;
            let path = self.releases.program(release, name).await.map_err(|error| chain(&error))?;
            Ok::<_, String>(ImageFile { path, size: component.size, digest: component.digest })
        };
        Ok(Some(StagedImage {
            description,
            files: [file(ROOT).await?, file(VERITY).await?, file(KERNEL).await?],
        }))
    }

    /// On Muster OS, writes the release into the idle slot before the node is drained.
    pub(in super::super) async fn stage_image(&self, release: Digest) -> Result<(), String> {
        let status = self.status().await.filter(|_| is_muster_os());
        if status
            .is_some_and(|status| status.phase == BootPhase::Good && status.digest != Some(release))
        {
            return self.copy_release(release, None).await;
        }
        Ok(())
    }
}
