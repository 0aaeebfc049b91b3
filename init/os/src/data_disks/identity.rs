//! The identity of a data partition, which is its UUID in the partition table: a fixed start, a digest of its mount
//! point, and a random end. The end tells it from another machine's partition for the same mount point.

use std::path::Path;

use muster_boot::Digest;

use crate::hardware::Partition;

/// "must" in ASCII.
const START: &str = "6d757374-";

/// Digits of the random end.
const RANDOM_DIGITS: usize = 12;

/// The UUID has version 8, so no random one of version 4 begins like this.
fn prefix(point: &Path) -> String {
    let normal: std::path::PathBuf = point.components().collect();
    let digest = Digest::of(normal.as_os_str().as_encoded_bytes()).to_string();
    format!("{START}{}-8{}-8{}-", &digest[..4], &digest[4..7], &digest[7..10])
}

/// Returns the UUID for a mount point, with the end of `random`, which has hexadecimal digits.
pub(super) fn uuid_for(point: &Path, random: &str) -> String {
    let end = random.get(random.len().saturating_sub(RANDOM_DIGITS)..).unwrap_or_default();
    format!("{}{end}", prefix(point))
}

pub(super) fn is_for(partition: &Partition, point: &Path) -> bool {
    partition.is_for_data() && partition.uuid.starts_with(&prefix(point))
}

/// Returns true for a data partition without an identity, as earlier releases make them.
pub(super) fn is_unmarked(partition: &Partition) -> bool {
    // The UUID is empty until udev has read it.
    partition.is_for_data() && !partition.uuid.is_empty() && !partition.uuid.starts_with(START)
}
