//! The releases that a rollback leaves, and the one that this node returns to.

use anyhow::{Context as _, Result};
use muster_boot::{BootSlots, EarlierRelease};
use muster_release::Digest;

/// The releases that no node runs after a rollback.
#[derive(Debug, Clone, Hash)]
pub struct LeftReleases(Vec<Digest>);

impl LeftReleases {
    /// `others`: digests as a message has them.
    pub fn new(release: Digest, others: &[Vec<u8>]) -> Self {
        let others = others.iter().filter_map(|other| Digest::from_slice(other));
        Self(others.chain([release]).collect())
    }

    pub(super) fn contains(&self, release: Option<Digest>) -> bool {
        release.is_some_and(|release| self.0.contains(&release))
    }

    /// Returns the release that this node returns to; `None` if it runs none of these. Blocks.
    pub(super) fn target(&self, slots: &BootSlots) -> Result<Option<EarlierRelease>> {
        if !self.contains(slots.status()?.digest) {
            return Ok(None);
        }
        let earlier = slots.release_before(&self.0)?;
        Ok(Some(earlier.context("it has no record of the release before; upgrade to one of `musterctl release list` with --allow-downgrade")?))
    }
}

impl From<Digest> for LeftReleases {
    fn from(release: Digest) -> Self {
        Self(vec![release])
    }
}
