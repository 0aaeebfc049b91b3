//! Paths on Muster OS. Those of the image are in deploy/os.

use std::path::Path;
use std::sync::LazyLock;

/// Definitions of the system disk's partitions, for `systemd-repart`.
pub const PARTITIONS: &str = "/usr/lib/muster-os/repart.d";

/// The public key of the TPM's policy. Only a signed image has it.
pub const PCR_KEY: &str = "/usr/lib/muster-os/pcr.pub";

/// The programs of Kubernetes, and etcd.
pub const BUNDLED: &str = "/usr/lib/muster";

/// Mount point of the EFI system partition.
pub const ESP: &str = "/boot";

/// Mount point of the partition with `node.yaml`.
pub const CONFIG: &str = "/config";

/// Mount point of the partition with the state, images and volumes.
pub const STATE: &str = "/var";

/// Files of this boot.
pub const RUN: &str = "/run/muster-os";

/// The [`crate::status::Status`] of `musterd`: what it waits for, or why it has stopped.
pub const STATUS: &str = "/run/muster-os/status";

/// Exists while the agent stops `musterd` for a reboot.
pub const GOING_DOWN: &str = "/run/muster-os/going-down";

/// The seed, and the small files of the image. Only a live system has it.
pub const LIVE: &str = "/run/muster-live";

/// The virtual console that a monitor shows.
pub const MONITOR: &str = "/dev/tty1";

/// Returns true if this machine runs Muster OS.
pub fn is_muster_os() -> bool {
    static FOUND: LazyLock<bool> = LazyLock::new(|| Path::new(PARTITIONS).is_dir());
    *FOUND
}
