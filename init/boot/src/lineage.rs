//! The releases through which a node has come to the running one. A rollback and a fallback walk them backwards.

use serde::{Deserialize, Serialize};

use crate::digest::Digest;

/// Number of releases that are remembered.
const MAX_RELEASES: usize = 32;

/// Releases of one node, oldest first. Those after the running one have failed, or were rolled back.
///
/// Only the request for a switch changes it. So it stays right whichever version confirms the switch or falls back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lineage {
    releases: Vec<Digest>,
}

impl Lineage {
    /// Returns the part that ends with this release; `None` if it is not listed.
    pub fn up_to(&self, release: &Digest) -> Option<Self> {
        let at = self.releases.iter().rposition(|known| known == release)?;
        Some(Self { releases: self.releases[..=at].to_vec() })
    }

    /// Appends the release of an upgrade.
    pub fn push(&mut self, release: Digest) {
        if self.releases.last() != Some(&release) {
            self.releases.push(release);
        }
        self.releases.drain(..self.releases.len().saturating_sub(MAX_RELEASES));
    }

    /// Returns the releases apart from these, newest first.
    pub fn without(&self, left: &[Digest]) -> impl Iterator<Item = Digest> {
        self.releases.iter().rev().copied().filter(|release| !left.contains(release))
    }
}
