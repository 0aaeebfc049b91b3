//! The disk that the machine has booted from: its slots, its file systems, and their erasure.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use muster_boot::BootSlot;
use rustix::fs::{FallocateFlags, fallocate};

use crate::hardware::{self, Disk, Partition};
use crate::paths::{CONFIG, ESP, PARTITIONS};
use crate::run::{Attempted as _, mount, read_text, run, settle};
use crate::seed::Seed;

/// Names in the partition table. deploy/os/root/usr/lib/muster-os/repart.d has them too.
pub const ESP_PARTITION: &str = "muster-esp";
pub const CONFIG_PARTITION: &str = "muster-config";
const SEED_PARTITION: &str = "muster-seed";
const STATE_PARTITION: &str = "muster-var";

/// Bytes of the smallest disk: all partitions, with 2 GiB for the state.
pub const MIN_BYTES: u64 = 8_000_000_000;

/// Returns the path of a variable of systemd-boot.
pub(crate) fn loader_variable(name: &str) -> PathBuf {
    format!("/sys/firmware/efi/efivars/{name}-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f").into()
}

/// Returns the root hash with which the kernel was started.
pub fn booted_root_hash() -> String {
    let line = read_text("/proc/cmdline");
    line.split(' ').find_map(|word| word.strip_prefix("roothash=")).unwrap_or_default().to_owned()
}

/// Returns the UUID of the partition that the firmware has booted from.
pub(crate) fn booted_partition() -> Result<String, String> {
    let variable = fs::read(loader_variable("LoaderDevicePartUUID"))
        .cannot("ask the boot loader for its disk")?;
    // Four bytes of attributes, then UTF-16.
    let text = variable.iter().skip(4).filter(|byte| **byte != 0).map(|byte| char::from(*byte));
    Ok(text.collect::<String>().to_ascii_lowercase())
}

#[derive(Debug, Clone)]
pub struct SystemDisk {
    pub disk: Disk,
    pub booted: BootSlot,
}

impl SystemDisk {
    /// Finds it by the UUID that the boot loader reports: the names of devices change between boots.
    pub fn find() -> Result<Self, String> {
        let uuid = booted_partition()?;
        let mut disks = hardware::disks();
        disks.retain(|disk| disk.partitions.iter().any(|partition| partition.uuid == uuid));
        let [disk] = <[Disk; 1]>::try_from(disks).map_err(|found| {
            format!(
                "{} disks have the partition {uuid}, which was booted; keep exactly one",
                found.len()
            )
        })?;
        let hash = booted_root_hash();
        let is_booted = |slot: &BootSlot| {
            let root = disk.partition(&format!("muster-root-{slot}"));
            root.is_ok_and(|root| hash.starts_with(&root.uuid.replace('-', "")))
        };
        let booted = [BootSlot::A, BootSlot::B].into_iter().find(is_booted);
        Ok(Self {
            booted: booted.ok_or_else(|| format!("{} lacks the running image", disk.path))?,
            disk,
        })
    }

    /// Returns the root and the verity partition of a slot.
    pub fn slot(&self, slot: BootSlot) -> Result<[&Partition; 2], String> {
        Ok([
            self.disk.partition(&format!("muster-root-{slot}"))?,
            self.disk.partition(&format!("muster-verity-{slot}"))?,
        ])
    }

    pub fn seed(&self) -> Seed {
        self.disk
            .partition(SEED_PARTITION)
            .map(|seed| Seed::read(Path::new(&seed.path)))
            .unwrap_or_default()
    }

    /// Changes the seed. It is written only if it differs.
    pub fn update_seed(&self, change: impl FnOnce(&mut Seed)) -> Result<(), String> {
        let before = self.seed();
        let mut seed = before.clone();
        change(&mut seed);
        if seed == before {
            Ok(())
        } else {
            seed.write(Path::new(&self.disk.partition(SEED_PARTITION)?.path))
        }
    }

    pub fn mount_esp(&self) -> Result<(), String> {
        let device = &self.disk.partition(ESP_PARTITION)?.path;
        // It fails after a repair too. The mount tells the difference.
        run("fsck.fat", &["-a", device]).ok();
        // Without `dirsync`, a renamed file is empty on the disk until its own writeback, even after a sync of its directory.
        mount(device, ESP, "vfat", "dirsync,umask=0077,nodev,nosuid,noexec")
    }

    /// Adds the partitions that an image lacks, at its first boot.
    pub fn complete(self) -> Result<Self, String> {
        if self.disk.partition(STATE_PARTITION).is_ok() {
            return Ok(self);
        }
        check_size(&self.disk)?;
        run(
            "systemd-repart",
            &["--dry-run=no", "--seed=random", "--definitions", PARTITIONS, &self.disk.path],
        )?;
        settle();
        Self::find()
    }

    pub fn mount_config(&self) -> Result<(), String> {
        self.mount_checked(CONFIG_PARTITION, CONFIG, "nodev,nosuid,noexec")
    }

    pub fn mount_state(&self) -> Result<(), String> {
        self.mount_checked(STATE_PARTITION, "/var", "defaults")
    }

    fn mount_checked(&self, name: &str, point: &str, options: &str) -> Result<(), String> {
        let device = &self.disk.partition(name)?.path;
        run("e2fsck", &["-p", device]).ok(); // as for the ESP
        mount(device, point, "ext4", options)
    }

    /// Overwrites the configuration and the state with zeros, which are not mounted. A power cut repeats it.
    pub fn erase(&self) -> Result<(), String> {
        self.update_seed(|seed| (seed.node_file, seed.must_erase) = (None, true))?;
        for name in [CONFIG_PARTITION, STATE_PARTITION] {
            let Partition { path, bytes, .. } = self.disk.partition(name)?;
            let zeroed = File::options().write(true).open(path).and_then(|file| {
                // The first is quick, and fails if the disk does not promise zeros afterwards.
                let zero = |how| fallocate(&file, how | FallocateFlags::KEEP_SIZE, 0, *bytes);
                zero(FallocateFlags::PUNCH_HOLE).or_else(|_| zero(FallocateFlags::ZERO_RANGE))?;
                file.sync_all()
            });
            zeroed.cannot(format!("erase {path}"))?;
            run("mkfs.ext4", &["-q", "-F", "-m", "0", path])?;
        }
        self.update_seed(|seed| {
            (seed.must_erase, seed.was_erased, seed.has_stale_operators) = (false, true, false);
        })
    }
}

pub(crate) fn check_size(disk: &Disk) -> Result<(), String> {
    if disk.bytes >= MIN_BYTES {
        return Ok(());
    }
    Err(format!(
        "{} is too small; Muster OS needs {} GB",
        disk.summary(),
        MIN_BYTES / 1_000_000_000
    ))
}
