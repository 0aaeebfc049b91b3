//! Makes a used disk empty, for an operator who has confirmed that very disk.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use muster_boot::Digest;
use muster_types::text::{quoted, sanitize};
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, StatxFlags, makedev, statx};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::data_disks;
use crate::hardware::{self, Disk, MARKED};
use crate::run::{names_in, read_text, run, settle};
use crate::system_disk::booted_partition;

const BLOCKDEV: &str = "/usr/sbin/blockdev";

/// What a wipe does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskWipe {
    /// The disk and what it has, for the operator.
    pub disk: String,
    pub content: String,
    /// Mount points that start empty afterwards. The disk had their data, or takes the place of their missing disk.
    pub mount_points: Vec<PathBuf>,
    /// Changes with the disk, its partitions and the boot.
    pub fingerprint: String,
}

/// Erases the partition table and the marks of file systems, but not the files' content. `name`: a device, a serial or
/// a WWID. Without `confirmed`, which is the fingerprint of an earlier call, it only checks and describes.
pub fn wipe_disk(name: &str, confirmed: Option<&str>) -> Result<DiskWipe> {
    let _lock = data_disks::lock()?;
    settle();
    let disks = hardware::disks();
    let device = hardware::resolve(&Path::new("/dev").join(name));
    let disk = select(&disks, (name, &device), booted_partition().ok().as_deref())?;
    // It keeps mounts away until the end.
    let claim = claim(disk)?;
    let mount_points = data_disks::released_by(disk, &disks)?;
    // The kernel counts the disks that appear, so this tells two empty ones without a serial apart.
    let sequence = read_text(format!("/sys/block/{}/diskseq", disk.name()));
    let boot = read_text("/proc/sys/kernel/random/boot_id");
    let seen = serde_json::json!([disk, mount_points, sequence, boot]).to_string();
    let fingerprint = Digest::of(seen.as_bytes()).to_string();
    if let Some(confirmed) = confirmed {
        if confirmed != fingerprint {
            bail!(
                "{} is not the disk that was confirmed, or has changed; nothing was erased. Repeat the command",
                disk.summary()
            );
        }
        // Or a new partition at the same place would show the old file system.
        disk.partitions.iter().try_for_each(|one| zero_ends(&one.path, one.bytes).map(drop))?;
        let written = zero_ends(&disk.path, disk.bytes)?;
        // The kernel forgets the partitions only while nothing has one open, so the lock keeps udev away.
        drop(claim);
        drop(written);
        run(
            "udevadm",
            &["lock", "--timeout=60", "--device", &disk.path, BLOCKDEV, "--rereadpt", &disk.path],
        )?;
        settle();
        data_disks::release(&mount_points)?;
    }
    Ok(DiskWipe { disk: disk.summary(), content: content(disk), mount_points, fingerprint })
}

/// `booted`: the UUID of the partition that the firmware has started. Pure.
fn select<'a>(
    disks: &'a [Disk],
    (name, device): (&str, &Path),
    booted: Option<&str>,
) -> Result<&'a Disk> {
    let is_named = |disk: &&Disk| {
        Path::new(&disk.path) == device
            || !name.is_empty() && (disk.serial == name || disk.wwid == name)
    };
    let named: Vec<_> = disks.iter().filter(is_named).collect();
    let [disk] = named[..] else {
        let count = if named.is_empty() { "no" } else { "more than one" };
        bail!(
            "the machine has {count} whole disk {}; `musterctl disks -n all` lists the disks",
            quoted(name)
        );
    };
    if disk.partitions.iter().any(|one| Some(one.uuid.as_str()) == booted) {
        bail!("{} is the system disk; to erase the node, use `musterctl reset`", disk.summary());
    }
    if disk.is_read_only {
        bail!("{} is read-only; name another disk", disk.summary());
    }
    Ok(disk)
}

fn content(disk: &Disk) -> String {
    let partitions =
        disk.partitions.iter().map(|one| [&one.path, &one.name, &one.file_system, &one.label]);
    let words = |words: &[&String]| {
        words.iter().flat_map(|word| word.split_whitespace()).collect::<Vec<_>>().join(" ")
    };
    let mut content: Vec<_> = partitions.map(|one| words(&one)).collect();
    content
        .extend((!disk.file_system.is_empty()).then(|| words(&[&disk.file_system, &disk.label])));
    if content.is_empty() {
        "no known file system".to_owned()
    } else {
        sanitize(&content.join(", "))
    }
}

/// Opens a disk exclusively, or says what uses it.
fn claim(disk: &Disk) -> Result<File> {
    let flags = OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC;
    let user = user_of(disk)?;
    match (rustix::fs::open(&disk.path, flags, Mode::empty()), user) {
        (Err(Errno::BUSY), _) => Err(anyhow!(
            "{} is mounted or in use; see `musterctl mounts -n all`. To free a disk of machine.disks, remove it there and reboot",
            disk.summary()
        )),
        (_, Some(user)) => Err(anyhow!("{} is in use by {user}; stop that first", disk.summary())),
        (opened, None) => {
            opened.map(File::from).with_context(|| format!("cannot open {}", disk.path))
        }
    }
}

/// Finds what has a disk open without a claim, as a pod with a raw volume does.
fn user_of(disk: &Disk) -> Result<Option<String>> {
    let paths = disk.partitions.iter().map(|one| &one.path).chain([&disk.path]);
    let numbers = paths.map(|path| fs::metadata(path).map(|found| found.rdev()));
    let numbers = numbers
        .collect::<Result<Vec<_>, _>>()
        .with_context(|| format!("cannot examine {}", disk.path))?;
    // The flag keeps a dead NFS server from blocking this.
    let is_it = |path: String| {
        statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE).is_ok_and(|found| {
            FileType::from_raw_mode(found.stx_mode.into()) == FileType::BlockDevice
                && numbers.contains(&makedev(found.stx_rdev_major, found.stx_rdev_minor))
        })
    };
    let is_backed =
        |name: &String| is_it(read_text(format!("/sys/block/{name}/loop/backing_file")));
    let has_open = |pid: &String| {
        names_in(format!("/proc/{pid}/fd")).iter().any(|fd| is_it(format!("/proc/{pid}/fd/{fd}")))
    };
    let process = || {
        let pid = names_in("/proc").into_iter().find(has_open)?;
        Some(format!("the process {pid} ({})", sanitize(&read_text(format!("/proc/{pid}/comm")))))
    };
    Ok(names_in("/sys/block").into_iter().find(is_backed).or_else(process))
}

fn zero_ends(device: &str, bytes: u64) -> Result<File> {
    let zeros = vec![0; usize::try_from(bytes).map_or(MARKED, |bytes| bytes.min(MARKED))];
    let zeroed = File::options().write(true).open(device).and_then(|file| {
        file.write_all_at(&zeros, bytes - zeros.len() as u64)?;
        file.write_all_at(&zeros, 0)?;
        file.sync_all().map(|()| file)
    });
    zeroed.with_context(|| format!("cannot erase {device}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hardware::Partition;

    #[test]
    fn only_one_whole_disk_that_has_not_booted_is_selected() {
        let disk = |name: &str, serial: &str| Disk {
            path: format!("/dev/{name}"),
            serial: serial.to_owned(),
            is_read_only: name == "sr0",
            partitions: vec![Partition { uuid: format!("of-{name}"), ..Partition::default() }],
            ..Disk::default()
        };
        let disks = [
            disk("sda", "A"),
            disk("sdb", "B"),
            disk("sdc", "C"),
            disk("sdd", "C"),
            disk("sr0", ""),
        ];
        for (name, expected) in [
            ("sdb", Ok("/dev/sdb")),
            ("/dev/sdb", Ok("/dev/sdb")),
            ("B", Ok("/dev/sdb")),
            ("A", Err("is the system disk")),
            ("C", Err("more than one")),
            ("sdb1", Err("no whole disk")),
            ("", Err("no whole disk")),
            ("sr0", Err("read-only")),
        ] {
            match (select(&disks, (name, &Path::new("/dev").join(name)), Some("of-sda")), expected)
            {
                (Ok(disk), Ok(path)) => assert_eq!(disk.path, path),
                (Err(why), Err(words)) => {
                    assert!(format!("{why:#}").contains(words), "{name}: {why}");
                }
                (outcome, _) => panic!("{name}: {outcome:?}"),
            }
        }
    }
}
