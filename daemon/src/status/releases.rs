//! The releases on this node's disk, compared with the catalogue.

use std::collections::{BTreeMap, BTreeSet};

use muster_release::Digest;

/// State of one release of the catalogue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReleaseStatus {
    /// Bytes that are there.
    pub held: u64,
    /// Every byte is there.
    pub is_complete: bool,
    /// The reason why the rest does not come. Empty if there is none.
    pub problem: String,
    /// The problem is a lack of space, which waiting does not resolve.
    pub is_disk_full: bool,
}

/// Releases by the digest of their manifest.
pub type ReleaseStatuses = BTreeMap<Digest, ReleaseStatus>;

/// Returns the releases that are complete.
pub fn complete(releases: &ReleaseStatuses) -> BTreeSet<Digest> {
    let complete = releases.iter().filter(|(_, status)| status.is_complete);
    complete.map(|(release, _)| *release).collect()
}
