//! How much room the state partition has, and how much of it is held back for Raft and etcd. [`keeper`] acts on it.

pub mod keeper;

use rustix::fs::{FsWord, statfs};
use serde::{Deserialize, Serialize};

use crate::paths::STATE;

const MIB: u64 = 1 << 20;

/// Options of the mount. Besides this user, only `CAP_SYS_RESOURCE` reaches the reserved blocks: `musterd` and etcd have
/// it, and ordinary pods lack it. The default user is root, as in most pods. This one is beyond the range of `runAsUser`.
pub(crate) const MOUNT_OPTIONS: &str = "resuid=4294967294";

/// The smallest reserve has room for a few of etcd's log files, and the largest for its default quota.
const MIN_RESERVE: u64 = 256 * MIB;
const MAX_RESERVE: u64 = 8192 * MIB;

/// Free inodes below which the node is about to stop, and below which it needs an admin.
const LAST_INODES: u64 = 256;
const FEW_INODES: u64 = 8192;

const EXT4_MAGIC: FsWord = 0xef53;

/// Returns the bytes to reserve, from the size, the free bytes and the present reserve. kubelet does not count the reserve
/// as free and evicts pods below 15 %, so the reserve of a disk in use grows only while a fifth stays available.
pub(crate) fn reserve(size: u64, free: u64, present: u64) -> u64 {
    let wanted = (size / 20).min(MAX_RESERVE);
    free.saturating_sub(size / 5).max(present).min(wanted).max(MIN_RESERVE)
}

/// The sizes of the state's file system, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StateRoom {
    pub size: u64,
    /// For `musterd` and etcd.
    pub free: u64,
    /// For pods.
    pub available: u64,
    pub inodes: u64,
    pub free_inodes: u64,
}

impl StateRoom {
    /// Returns `None` if the partition is not mounted.
    pub fn read() -> Option<Self> {
        let found = statfs(STATE).ok().filter(|found| found.f_type == EXT4_MAGIC)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_bsize.unsigned_abs());
        Some(Self {
            size: bytes(found.f_blocks),
            free: bytes(found.f_bfree),
            available: bytes(found.f_bavail),
            inodes: found.f_files,
            free_inodes: found.f_ffree,
        })
    }

    /// Neither a pod nor a debug container can start, so only the maintenance mode can make room.
    pub fn is_low(self) -> bool {
        self.available < (self.size / 10).min(1024 * MIB) || self.free_inodes < FEW_INODES
    }

    /// Only the reserve is left.
    const fn is_full(self) -> bool {
        self.available < 32 * MIB || self.free_inodes < LAST_INODES
    }

    /// The reserve is nearly gone too.
    const fn is_exhausted(self) -> bool {
        self.free < MIN_RESERVE / 2 || self.free_inodes < LAST_INODES
    }

    /// Returns the size of the spare file.
    fn spare(self) -> u64 {
        (self.size / 100).clamp(128 * MIB, 1024 * MIB)
    }

    fn has_room_for_spare(self) -> bool {
        self.available > self.size / 5 + self.spare() && self.free_inodes > 2 * FEW_INODES
    }
}

/// Returns the words for a state partition that needs an admin. The maintenance mode is open for that long.
pub fn problem() -> Option<&'static str> {
    let is_low = StateRoom::read().is_some_and(StateRoom::is_low);
    is_low.then_some("its disk is full; see `musterctl os space ADDRESS`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_follows_the_size_and_makes_kubelet_evict_nothing() {
        for (case, size, free, present, expected) in [
            ("the smallest disk", 2_000, 1_900, 0, 256),
            ("a new one", 100_000, 99_000, 0, 5_000),
            ("a large one", 1_000_000, 990_000, 0, 8_192),
            ("one that has grown, and its reserve with it", 100_000, 99_000, 12_800, 5_000),
            ("an existing one with little room", 100_000, 22_000, 0, 2_000),
            ("the same after a cleanup", 100_000, 50_000, 2_000, 5_000),
            ("an existing one that is full", 100_000, 0, 0, 256),
            ("one that pods have filled", 100_000, 5_000, 5_000, 5_000),
        ] {
            assert_eq!(reserve(size * MIB, free * MIB, present * MIB), expected * MIB, "{case}");
        }
    }
}
