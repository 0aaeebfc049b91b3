//! The disks of `machine.disks`. systemd-repart adds their partitions, and never deletes or shrinks one.

use std::path::Path;

use muster_config::DataDisk;
use muster_files::PRIVATE_MODE;

use crate::encryption;
use crate::hardware::{self, Disk};
use crate::install::is_blank;
use crate::paths::RUN;
use crate::run::{mount, read_text, run, settle, write_file};
use crate::stored::check_beside_encryption;

/// The names of the partitions: this and a number.
const PREFIX: &str = "muster-data-";

/// Returns the disk, if it may be partitioned: it is empty, or all of it is Muster's. Changes nothing.
pub(crate) fn check(wanted: &DataDisk) -> Result<Disk, String> {
    if encryption::is_active() {
        check_beside_encryption(wanted)?;
    }
    let (device, shown) = (hardware::resolve(&wanted.device), wanted.device.display());
    let found = hardware::disks().into_iter().find(|disk| Path::new(&disk.path) == device);
    let disk = found.ok_or_else(|| format!("the machine has no disk {shown}"))?;
    let is_own = !disk.partitions.is_empty()
        && disk.partitions.iter().all(|one| one.name.starts_with(PREFIX));
    if is_own || is_blank(&disk) {
        return Ok(disk);
    }
    Err(format!("{} has other data; name an empty disk", disk.summary()))
}

/// Partitions and mounts a disk. After a failure its directories are read-only, so that pods cannot fill the system disk.
pub(crate) fn provide(wanted: &DataDisk) -> Result<(), String> {
    let disk = partition(wanted);
    let mut result = disk.as_ref().map(drop).map_err(Clone::clone);
    for (number, partition) in (1..).zip(&wanted.partitions) {
        let point = partition.mountpoint.to_string_lossy();
        let mounts = read_text("/proc/self/mounts");
        match mounts.lines().find_map(|line| line.split_once(&format!(" {point} "))) {
            Some(("tmpfs", _)) => run("umount", &[&point]).map(drop)?,
            Some(_) => continue,
            None => {}
        }
        let mounted = disk.as_ref().map_err(Clone::clone).and_then(|disk| {
            mount(
                &disk.partition(&format!("{PREFIX}{number}"))?.path,
                &point,
                "ext4",
                "nodev,nosuid",
            )
        });
        if mounted.is_err() {
            mount("tmpfs", &point, "tmpfs", "ro")?;
        }
        result = result.and(mounted);
    }
    result
}

fn partition(wanted: &DataDisk) -> Result<Disk, String> {
    let disk = check(wanted)?;
    if disk.partitions.len() >= wanted.partitions.len() {
        return Ok(disk);
    }
    let definitions = format!("{RUN}/repart.d");
    std::fs::remove_dir_all(&definitions).ok(); // those of the disk before
    for (number, partition) in (1..).zip(&wanted.partitions) {
        let size = partition
            .size
            .map(|size| format!("SizeMinBytes={0}\nSizeMaxBytes={0}\n", size / 4096 * 4096));
        let text = format!(
            "[Partition]\nType=linux-generic\nLabel={PREFIX}{number}\nFormat=ext4\n{}",
            size.unwrap_or_default()
        );
        write_file(format!("{definitions}/{number:03}.conf"), text, PRIVATE_MODE)?;
    }
    run(
        "systemd-repart",
        &[
            "--dry-run=no",
            "--empty=allow",
            "--seed=random",
            "--definitions",
            &definitions,
            &disk.path,
        ],
    )?;
    settle();
    check(wanted)
}
