//! The disks of `machine.disks`. A mount point finds its partition by an identity on the disk, so the name of the device
//! matters only for the first use. systemd-repart adds partitions, and never deletes or shrinks one.

mod identity;
mod partitions;
mod plan;
mod protection;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use muster_config::{DataDisk, DataPartition};
use muster_files::PRIVATE_MODE;
use rustix::fs::{major, minor, statfs};

use self::plan::DiskFacts;
use self::records::MountRecords;
pub(crate) use crate::disk_lock::lock;
use crate::hardware::{self, Disk, Partition};
use crate::luks;
use crate::paths::RUN;
use crate::run::{copy, mount, reason, remove_file, run, write_file};
use crate::stored::MachineDefinition;

/// The start of the path under which a disk's problem is reported.
pub const PROBLEM_PATH: &str = "machine.disks.";

/// File in [`RUN`] that exists once kubelet may start in this boot.
const PODS_ADMITTED: &str = "pods-admitted";

/// `s_last_mounted` in the superblock of ext4: its offset in the partition, and its length.
const LAST_MOUNTED: (u64, usize) = (1024 + 0x88, 64);

/// `TMPFS_MAGIC` of statfs(2).
const TMPFS: rustix::fs::FsWord = 0x0102_1994;

/// What is at a mount point, or at the link of a raw partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MountState {
    Absent,
    /// A directory of the system disk.
    Directory,
    /// Empty and read-only, so that nothing fills the system disk in place of the missing one.
    Placeholder,
    Mounted,
    /// Its disk has gone while it was mounted.
    Detached,
}

fn state_of(partition: &DataPartition) -> Result<MountState> {
    let point = &partition.point();
    let examine = || format!("cannot examine {}", point.display());
    let found = match fs::metadata(point) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(MountState::Absent),
        found => found.with_context(examine)?,
    };
    let device = if partition.name.is_some() {
        found.rdev()
    } else if found.dev() == fs::metadata(point.join("..")).with_context(examine)?.dev() {
        return Ok(MountState::Directory);
    } else if statfs(point).with_context(examine)?.f_type == TMPFS {
        return Ok(MountState::Placeholder);
    } else {
        found.dev()
    };
    let directory = PathBuf::from(format!("/sys/dev/block/{}:{}", major(device), minor(device)));
    // An encrypted volume outlives its disk.
    let is_orphan = directory.join("dm").exists() && luks::device_below(&directory).is_none();
    Ok(if directory.exists() && !is_orphan { MountState::Mounted } else { MountState::Detached })
}

fn last_mount(partition: &Partition) -> Option<PathBuf> {
    let mut field = [0; LAST_MOUNTED.1];
    File::open(&partition.path).ok()?.read_exact_at(&mut field, LAST_MOUNTED.0).ok()?;
    Some(std::ffi::CStr::from_bytes_until_nul(&field).ok()?.to_str().ok()?.into())
}

fn facts<'a>(
    configured: &'a [DataDisk],
    disks: &'a [Disk],
    records: &'a MountRecords,
) -> DiskFacts<'a> {
    let (resolve, is_blank) = (hardware::resolve, Disk::is_blank);
    DiskFacts { configured, disks, records, resolve, is_blank, last_mount }
}

pub(crate) fn problem_path(wanted: &DataDisk) -> String {
    format!("{PROBLEM_PATH}{}", wanted.device.display())
}

/// Returns the paths of the disks that `wanted` would use, or why it cannot be had. Changes nothing.
pub(crate) fn check(wanted: &DataDisk, configured: &[DataDisk]) -> Result<Vec<String>> {
    let (disks, records) = (hardware::disks(), records::read(configured)?);
    let sources = partitions::plan(wanted, configured, &disks, &records)?;
    Ok(sources.into_iter().map(|(source, _)| source.disk().path.clone()).collect())
}

/// Returns the disks of the stored settings, and those of the cluster that are not stored yet.
pub fn configured(of_cluster: Option<Vec<DataDisk>>) -> Result<Vec<DataDisk>> {
    let stored = MachineDefinition::stored()?;
    let mut all = stored.config()?.host.disks.unwrap_or_default();
    let merges = stored.cluster.list_rule().merges();
    for mut disk in of_cluster.into_iter().flatten() {
        // Where lists merge, the cluster's item may be only a part of a stored disk.
        if let Some(known) = all.iter_mut().find(|one| merges && one.device == disk.device) {
            let points: Vec<_> = known.partitions.iter().map(DataPartition::point).collect();
            disk.partitions.retain(|one| !points.contains(&one.point()));
            known.partitions.append(&mut disk.partitions);
        } else if !all.contains(&disk) {
            all.push(disk);
        }
    }
    Ok(all)
}

/// Partitions and mounts what is not mounted yet. Returns the problems by their paths. It can be repeated.
pub fn provide(configured: &[DataDisk]) -> BTreeMap<String, String> {
    let locked = lock();
    // Also without disks: the file tells a new member from one that an earlier release has run.
    let recorded = locked.as_ref().map_err(copy).and_then(|_| {
        let records = records::read(configured)?;
        records::write(&records)
    });
    let problems = configured.iter().filter_map(|wanted| {
        let provided = provide_disk(wanted, configured, recorded.as_ref().copied().map_err(copy));
        Some((problem_path(wanted), reason(&provided.err()?)))
    });
    problems.collect()
}

fn provide_disk(wanted: &DataDisk, configured: &[DataDisk], recorded: Result<()>) -> Result<()> {
    let (has_pods, mut pending, mut result) = (are_pods_admitted(), Vec::new(), Ok(()));
    for (index, one) in wanted.partitions.iter().enumerate() {
        match state_of(one)? {
            MountState::Mounted => {}
            // A pod may use it, so it changes at the next boot.
            MountState::Directory if has_pods => {}
            MountState::Detached => {
                result = Err(anyhow!(
                    "the disk of {} is gone; attach it, then `musterctl reboot -n NODE`",
                    one.point().display()
                ));
            }
            state => pending.push((index, one, state == MountState::Placeholder)),
        }
    }
    if pending.is_empty() {
        return result;
    }
    let devices = recorded.and_then(|()| partitions::prepare(wanted, configured));
    for (index, one, mut is_covered) in pending {
        let device = devices.as_ref().and_then(|all| all[index].as_ref()).map_err(copy);
        let Some(point) = one.mountpoint.as_deref().map(Path::to_string_lossy) else {
            result = result.and(device.and_then(|device| link(device, &one.point())));
            continue;
        };
        let mounted = device.and_then(|device| {
            // With pods it stays below the disk, so that the directory is at no time writable.
            if is_covered && !has_pods {
                run("umount", &[&point])?;
                is_covered = false;
            }
            mount(device, &point, file_system_of(device), "nodev,nosuid")
        });
        let must_cover = mounted.is_err() && !is_covered;
        result = result.and(mounted);
        if must_cover {
            result = result.and(mount("tmpfs", &point, "tmpfs", "ro"));
        }
    }
    result
}

/// A partition keeps the file system that it was made with. If `mount` tried both, the kernel would log an error.
fn file_system_of(device: &str) -> &'static str {
    let mut magic = [0; 4];
    let read = File::open(device).and_then(|file| file.read_exact_at(&mut magic, 0));
    if read.is_ok() && magic == *b"XFSB" { "xfs" } else { "ext4" }
}

/// Makes the device of a raw partition appear under its name.
fn link(device: &str, point: &Path) -> Result<()> {
    // That of a disk that has gone.
    remove_file(point)?;
    let made =
        fs::create_dir_all(muster_files::parent(point)).and_then(|()| symlink(device, point));
    made.with_context(|| format!("cannot create {}", point.display()))
}

fn are_pods_admitted() -> bool {
    Path::new(RUN).join(PODS_ADMITTED).exists()
}

/// Returns the mount points that pods have to wait for, each with its device. Once there are none, there are none
/// for the rest of the boot: a new setting must not stop the kubelets of all nodes at once.
pub fn admit_pods(of_cluster: Option<Vec<DataDisk>>) -> Result<Vec<(PathBuf, PathBuf)>> {
    if are_pods_admitted() {
        return Ok(Vec::new());
    }
    let (_lock, mut awaited) = (lock()?, Vec::new());
    for disk in configured(of_cluster)? {
        for one in disk.partitions {
            if state_of(&one)? != MountState::Mounted {
                awaited.push((one.point(), disk.device.clone()));
            }
        }
    }
    if awaited.is_empty() {
        write_file(Path::new(RUN).join(PODS_ADMITTED), "", PRIVATE_MODE)?;
    }
    Ok(awaited)
}

/// Returns the mount points that start empty if this disk is wiped.
pub(crate) fn released_by(disk: &Disk, disks: &[Disk]) -> Result<Vec<PathBuf>> {
    // A machine in maintenance mode may have no usable configuration.
    let configured = configured(None).unwrap_or_default();
    Ok(facts(&configured, disks, &records::read(&configured)?).released_by(disk))
}

/// Lets these mount points take an empty disk.
pub(crate) fn release(points: &[PathBuf]) -> Result<()> {
    if points.is_empty() {
        return Ok(());
    }
    let mut records = records::read(&configured(None).unwrap_or_default())?;
    records.retain(|point, _| !points.contains(point));
    records::write(&records)
}
