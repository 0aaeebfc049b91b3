//! The disks of `machine.disks`. A mount point finds its partition by an identity on the disk, so the name of the device
//! matters only for the first use. systemd-repart adds partitions, and never deletes or shrinks one.

mod identity;
mod plan;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use muster_boot::Digest;
use muster_config::DataDisk;
use muster_files::PRIVATE_MODE;
use rustix::fs::{FlockOperation, flock, major, minor, statfs};

use self::plan::{DiskFacts, MountSource};
use self::records::{MountRecord, MountRecords};
use crate::encryption;
use crate::hardware::{self, DATA_PARTITION, Disk, Partition};
use crate::paths::RUN;
use crate::run::{copy, mount, read_text, reason, run, settle, write_file};
use crate::stored::{MachineDefinition, check_beside_encryption};

/// The start of the path under which a disk's problem is reported.
pub const PROBLEM_PATH: &str = "machine.disks.";

/// File in [`RUN`] that exists once kubelet may start in this boot.
const PODS_ADMITTED: &str = "pods-admitted";

/// `s_last_mounted` in the superblock of ext4: its offset in the partition, and its length.
const LAST_MOUNTED: (u64, usize) = (1024 + 0x88, 64);

/// `TMPFS_MAGIC` of statfs(2).
const TMPFS: rustix::fs::FsWord = 0x0102_1994;

/// What is at a mount point.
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

fn state_of(point: &Path) -> Result<MountState> {
    let examine = || format!("cannot examine {}", point.display());
    let device = match fs::metadata(point) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(MountState::Absent),
        found => found.with_context(examine)?.dev(),
    };
    Ok(if device == fs::metadata(point.join("..")).with_context(examine)?.dev() {
        MountState::Directory
    } else if statfs(point).with_context(examine)?.f_type == TMPFS {
        MountState::Placeholder
    } else if Path::new(&format!("/sys/dev/block/{}:{}", major(device), minor(device))).exists() {
        MountState::Mounted
    } else {
        MountState::Detached
    })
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

/// Excludes other changes of disks, also those of another process, until the file is dropped.
pub(crate) fn lock() -> Result<File> {
    let file = File::create(Path::new(RUN).join("disks.lock")).context("cannot lock the disks")?;
    flock(&file, FlockOperation::LockExclusive).context("cannot lock the disks")?;
    Ok(file)
}

pub(crate) fn problem_path(wanted: &DataDisk) -> String {
    format!("{PROBLEM_PATH}{}", wanted.device.display())
}

fn check_encryption(wanted: &DataDisk) -> Result<()> {
    if encryption::is_active() { check_beside_encryption(wanted) } else { Ok(()) }
}

/// Returns the paths of the disks that `wanted` would use, or why it cannot be had. Changes nothing.
pub(crate) fn check(wanted: &DataDisk, configured: &[DataDisk]) -> Result<Vec<String>> {
    check_encryption(wanted)?;
    let (disks, records) = (hardware::disks(), records::read(configured)?);
    let sources = facts(configured, &disks, &records).plan(wanted)?;
    Ok(sources.into_iter().map(|source| source.disk().path.clone()).collect())
}

/// Returns the disks of the stored settings, and those of the cluster that are not stored yet.
pub fn configured(of_cluster: Option<Vec<DataDisk>>) -> Result<Vec<DataDisk>> {
    let stored = MachineDefinition::stored()?;
    let mut all = stored.config()?.host.disks.unwrap_or_default();
    for disk in of_cluster.into_iter().flatten() {
        if !all.contains(&disk) {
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
    for (index, point) in wanted.partitions.iter().map(|one| &one.mountpoint).enumerate() {
        match state_of(point)? {
            MountState::Mounted => {}
            // A pod may use it, so it changes at the next boot.
            MountState::Directory if has_pods => {}
            MountState::Detached => {
                let point = point.display();
                result =
                    Err(anyhow!("the disk of {point} is gone; attach it, then `musterctl reboot`"));
            }
            state => {
                pending.push((index, point.to_string_lossy(), state == MountState::Placeholder));
            }
        }
    }
    if pending.is_empty() {
        return result;
    }
    let devices = recorded.and_then(|()| prepare(wanted, configured));
    for (index, point, mut is_covered) in pending {
        let mounted = devices.as_ref().map_err(copy).and_then(|devices| {
            // With pods it stays below the disk, so that the directory is at no time writable.
            if is_covered && !has_pods {
                run("umount", &[&point])?;
                is_covered = false;
            }
            mount(&devices[index], &point, "ext4", "nodev,nosuid")
        });
        let must_cover = mounted.is_err() && !is_covered;
        result = result.and(mounted);
        if must_cover {
            result = result.and(mount("tmpfs", &point, "tmpfs", "ro"));
        }
    }
    result
}

/// Gives each mount point of a disk a partition with its identity, and records that. Returns their devices.
fn prepare(wanted: &DataDisk, configured: &[DataDisk]) -> Result<Vec<String>> {
    check_encryption(wanted)?;
    let (mut records, mut disks) = (records::read(configured)?, hardware::disks());
    let (mut uuids, mut new, mut is_changed) = (Vec::new(), Vec::new(), false);
    let sources = facts(configured, &disks, &records).plan(wanted)?;
    let mut former = Vec::new();
    for (one, source) in wanted.partitions.iter().zip(&sources) {
        let uuid = match source {
            MountSource::Existing(disk, partition) => {
                let uuid = identity::uuid_for(&one.mountpoint, &partition.uuid);
                if uuid != partition.uuid {
                    set_uuid(disk, partition, &uuid)?;
                    former.push(Some(partition.uuid.clone()));
                    is_changed = true;
                }
                (source.disk().path.clone(), uuid)
            }
            MountSource::New(disk) => {
                let random = Digest::of(read_text("/proc/sys/kernel/random/uuid").as_bytes());
                let uuid = identity::uuid_for(&one.mountpoint, &random.to_string());
                new.push((*disk, uuid.clone(), one.size));
                (disk.path.clone(), uuid)
            }
        };
        uuids.push(uuid);
    }
    if let Some((disk, ..)) = new.first() {
        add_partitions(disk, new.iter().map(|(_, uuid, size)| (uuid.as_str(), *size)))?;
        is_changed = true;
    }
    records.retain(|_, record| !former.contains(&record.uuid));
    for (one, (_, uuid)) in wanted.partitions.iter().zip(&uuids) {
        let record = MountRecord { device: wanted.device.clone(), uuid: Some(uuid.clone()) };
        records.insert(one.mountpoint.clone(), record);
    }
    records::write(&records)?;
    if is_changed {
        settle();
        disks = hardware::disks();
    }
    let device = |(path, uuid): &(String, String)| {
        let mut all =
            disks.iter().filter(|disk| disk.path == *path).flat_map(|disk| &disk.partitions);
        let found = all.find(|one| one.uuid == *uuid).map(|one| one.path.clone());
        found
            .with_context(|| format!("the kernel has not found the partition {uuid} of {path} yet"))
    };
    uuids.iter().map(device).collect()
}

/// Changes only the partition table, which has a copy against a power cut.
fn set_uuid(disk: &Disk, partition: &Partition, uuid: &str) -> Result<()> {
    let number = partition.number.to_string();
    // udev reads the table again when the disk is closed.
    let options = ["--lock", "--no-reread", "--no-tell-kernel", "--part-uuid"];
    run("sfdisk", &[&options[..], &[&disk.path, &number, uuid]].concat()).map(drop)
}

/// `new`: the UUID and the size of each.
fn add_partitions<'a>(
    disk: &Disk,
    new: impl Iterator<Item = (&'a str, Option<u64>)>,
) -> Result<()> {
    let definitions = format!("{RUN}/repart.d");
    fs::remove_dir_all(&definitions).ok(); // those of the disk before
    // systemd-repart pairs its files with the partitions by their order.
    let mut existing: Vec<_> = disk.partitions.iter().collect();
    existing.sort_by_key(|one| one.number);
    let existing = existing.into_iter().map(|one| (None, Some(one.bytes)));
    for (number, (uuid, size)) in
        (1..).zip(existing.chain(new.map(|(uuid, size)| (Some(uuid), size))))
    {
        let size =
            size.map(|size| format!("SizeMinBytes={0}\nSizeMaxBytes={0}\n", size / 4096 * 4096));
        let content =
            uuid.map(|uuid| format!("Label={DATA_PARTITION}{number}\nUUID={uuid}\nFormat=ext4\n"));
        let [size, content] = [size, content].map(Option::unwrap_or_default);
        let text = format!("[Partition]\nType=linux-generic\n{size}{content}");
        write_file(format!("{definitions}/{number:03}.conf"), text, PRIVATE_MODE)?;
    }
    let options = ["--dry-run=no", "--empty=allow", "--seed=random", "--definitions"];
    run("systemd-repart", &[&options[..], &[&definitions, &disk.path]].concat()).map(drop)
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
            if state_of(&one.mountpoint)? != MountState::Mounted {
                awaited.push((one.mountpoint, disk.device.clone()));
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
