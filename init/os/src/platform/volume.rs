//! The small volumes on which a platform hands over its files.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::Path;

use anyhow::{Context as _, Result, bail};

use super::document::{MAX_DOCUMENT, ReadFile};
use crate::hardware;
use crate::run::{mount, run};

/// Their labels, in either case.
pub(super) const NOCLOUD: &str = "cidata";
pub(super) const CONFIG_DRIVE: &str = "config-2";

const MOUNT_POINT: &str = "/run/muster-os/volume";

/// Returns the device with this label, and its kind of file system.
pub(super) fn find(wanted: &str) -> Option<(String, String)> {
    let mut systems = hardware::disks().into_iter().flat_map(|disk| {
        let partitions =
            disk.partitions.into_iter().map(|one| (one.path, one.file_system, one.label));
        partitions.chain([(disk.path, disk.file_system, disk.label)])
    });
    let found = systems.find(|(_, kind, label)| {
        ["iso9660", "vfat"].contains(&kind.as_str()) && label.eq_ignore_ascii_case(wanted)
    });
    found.map(|(device, kind, _)| (device, kind))
}

/// Mounts a volume for as long as `work` reads its files.
pub(super) fn read<T>(label: &str, work: impl FnOnce(ReadFile<'_>) -> Result<T>) -> Result<T> {
    let (device, kind) = find(label).with_context(|| {
        format!("there is no ISO or FAT volume with the label {label}; attach one, and reboot")
    })?;
    mount(&device, MOUNT_POINT, &kind, "ro,nodev,nosuid,noexec")?;
    let result = work(&|name| read_file(Path::new(MOUNT_POINT), name));
    run("umount", &[MOUNT_POINT])?;
    result
}

pub(super) fn read_file(directory: &Path, name: &str) -> Result<Option<Vec<u8>>> {
    let (path, mut bytes) = (directory.join(name), Vec::new());
    // A link may lead to a file of the machine, and a pipe would block the boot.
    let read = match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Ok(found) if !found.is_file() => bail!("{name} is not a regular file"),
        _ => File::open(path)
            .and_then(|file| file.take(MAX_DOCUMENT as u64 + 1).read_to_end(&mut bytes)),
    };
    read.map(|_| Some(bytes)).with_context(|| format!("cannot read {name}"))
}
