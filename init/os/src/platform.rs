//! The platform that a machine runs on: its user data, host name, network and labels.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use muster_config::MAX_BYTES;
use muster_types::NodeName;

use crate::hardware;
use crate::run::{Attempted as _, mount, run};
use crate::seed::Seed;

const VOLUME: &str = "/run/muster-os/volume";

/// Reads the sources that need no network, at each boot before the network starts. Returns the user data if it is wanted.
pub fn prepare(_seed: &Seed, wants_user_data: bool) -> Result<Option<String>, String> {
    if wants_user_data { read_volume() } else { Ok(None) }
}

/// Runs in a thread of the agent. While `wants_user_data` holds, `offer` gets the user data, or the reason against it.
pub fn follow(
    _seed: &Seed,
    _wants_user_data: impl Fn() -> bool,
    _offer: impl Fn(Result<String, String>),
) {
}

/// Returns what the node must wait for before it is named and started, as in "waits for …".
pub fn waits_for() -> Option<String> {
    None
}

/// Returns the host name that the platform gives.
pub fn hostname() -> Option<NodeName> {
    None
}

/// Returns the name of the platform, such as `aws`.
pub fn name() -> Option<String> {
    None
}

/// Returns `user-data` of a volume with the label `cidata` (cloud-init's `NoCloud`).
fn read_volume() -> Result<Option<String>, String> {
    let systems = hardware::disks().into_iter().flat_map(|disk| {
        let partitions =
            disk.partitions.into_iter().map(|one| (one.path, one.file_system, one.label));
        partitions.chain([(disk.path, disk.file_system, disk.label)])
    });
    let mut volumes = systems.filter(|(_, kind, _)| ["iso9660", "vfat"].contains(&kind.as_str()));
    let Some((device, kind, _)) =
        volumes.find(|(_, _, label)| label.eq_ignore_ascii_case("cidata"))
    else {
        return Ok(None);
    };
    mount(&device, VOLUME, &kind, "ro,nodev,nosuid,noexec")?;
    let mut text = String::new();
    // One byte more, so that the parser reports a file that is too long.
    let read = File::open(Path::new(VOLUME).join("user-data"))
        .and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_string(&mut text));
    run("umount", &[VOLUME])?;
    read.cannot(format!("read user-data of {device}"))?;
    Ok(Some(text))
}
