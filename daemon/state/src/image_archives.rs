//! The archives of images that every node keeps and imports. They spread like releases. They have no signature: an
//! admin has put the digest of their manifest here.

use muster_messages::OperatorMethod;

use super::command::{AddImageArchive, ImageArchive, RemoveImageArchive};
use super::{ClusterState, CommandOutcome, CommandRefusal, RefusalKind, limits};

impl ClusterState {
    /// The archives of images, in the order of their import.
    pub fn image_archives(&self) -> &[ImageArchive] {
        &self.image_archives
    }

    /// Adds an archive as the newest one. Removes those whose images it all replaces.
    pub(super) fn add_image_archive(
        &mut self,
        add: &AddImageArchive,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&add.by, OperatorMethod::AddImageArchive)?;
        let new = &add.archive;
        let names: usize = new.images.iter().map(String::len).sum();
        if names == 0 || names > limits::MAX_IMAGE_NAMES {
            let problem = format!(
                "the names of an archive's images must have 1 to {} bytes in all",
                limits::MAX_IMAGE_NAMES
            );
            return Err(CommandRefusal::new(RefusalKind::Invalid, problem));
        }
        if self.image_archives.last() == Some(new) {
            return Ok(CommandOutcome::Unchanged);
        }
        let mut kept = self.image_archives.clone();
        kept.retain(|old| old.digest != new.digest && !old.images.is_subset(&new.images));
        kept.push(new.clone());
        let bytes = kept.iter().map(|archive| archive.size).fold(0, u64::saturating_add);
        if kept.len() > limits::MAX_IMAGE_ARCHIVES || bytes > limits::MAX_IMAGE_ARCHIVE_BYTES {
            let problem = format!(
                "the cluster keeps at most {} archives of images, with {} GiB in all; remove one with \
                 `musterctl image archives --remove DIGEST`",
                limits::MAX_IMAGE_ARCHIVES,
                limits::MAX_IMAGE_ARCHIVE_BYTES >> 30
            );
            return Err(CommandRefusal::new(RefusalKind::Full, problem));
        }
        self.image_archives = kept;
        Ok(CommandOutcome::Done)
    }

    pub(super) fn remove_image_archive(
        &mut self,
        remove: &RemoveImageArchive,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&remove.by, OperatorMethod::RemoveImageArchive)?;
        let before = self.image_archives.len();
        self.image_archives.retain(|archive| archive.digest != remove.digest);
        Ok(if self.image_archives.len() < before {
            CommandOutcome::Done
        } else {
            CommandOutcome::Unchanged
        })
    }
}
