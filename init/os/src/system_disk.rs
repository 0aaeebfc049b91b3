//! The disk that the machine has booted from: its slots, its file systems, and their erasure.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use muster_boot::BootSlot;

use crate::encryption::{self, NewConfig};
use crate::erasure::zero;
use crate::hardware::{self, Disk, Partition};
use crate::luks::{Binding, HEADER_BYTES, Volume};
use crate::paths::{CONFIG, ESP, PARTITIONS, STATE};
use crate::run::{mount, mounted_type, read_optional, read_text, reason, run, settle};
use crate::seed::{self, PRIVATE, Seed};
use crate::{entries, ext4, space, stored};

/// Names in the partition table. deploy/os/root/usr/lib/muster-os/repart.d has them too.
pub const ESP_PARTITION: &str = "muster-esp";
pub const CONFIG_PARTITION: &str = "muster-config";
const STATE_PARTITION: &str = "muster-var";

const CONFIG_OPTIONS: &str = "nodev,nosuid,noexec";

/// Bytes outside of all partitions that are worth a change of the table.
const MIN_GROWTH: u64 = 64 << 20;

/// Bytes of the smallest disk: all partitions, with 2 GiB for the state.
pub const MIN_BYTES: u64 = 8_000_000_000;

/// Returns the root hash with which the kernel was started.
pub fn booted_root_hash() -> String {
    let line = read_text("/proc/cmdline");
    line.split(' ').find_map(|word| word.strip_prefix("roothash=")).unwrap_or_default().to_owned()
}

/// Returns the UUID of the partition that the firmware has booted from.
pub(crate) fn booted_partition() -> Result<String> {
    entries::read_loader_variable("LoaderDevicePartUUID")
        .context("cannot ask the boot loader for its disk")
}

#[derive(Debug, Clone)]
pub struct SystemDisk {
    pub disk: Disk,
    pub booted: BootSlot,
}

impl SystemDisk {
    /// Finds it by the UUID that the boot loader reports: the names of devices change between boots.
    pub fn find() -> Result<Self> {
        let uuid = booted_partition()?;
        let mut disks = hardware::disks();
        disks.retain(|disk| disk.partitions.iter().any(|partition| partition.uuid == uuid));
        let [disk] = <[Disk; 1]>::try_from(disks).map_err(|found| {
            anyhow!(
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
            booted: booted.with_context(|| format!("{} lacks the running image", disk.path))?,
            disk,
        })
    }

    /// Returns the root and the verity partition of a slot.
    pub fn slot(&self, slot: BootSlot) -> Result<[&Partition; 2]> {
        Ok([
            self.disk.partition(&format!("muster-root-{slot}"))?,
            self.disk.partition(&format!("muster-verity-{slot}"))?,
        ])
    }

    /// Returns the device of the configuration's partition.
    pub fn config_partition(&self) -> Result<&str> {
        Ok(&self.disk.partition(CONFIG_PARTITION)?.path)
    }

    fn seed_partition(&self) -> Result<&Path> {
        Ok(Path::new(&self.disk.partition(seed::PARTITION)?.path))
    }

    /// Returns an empty seed if it cannot be read, which admits no key and orders nothing.
    pub fn seed(&self) -> Seed {
        self.read_seed().unwrap_or_default()
    }

    pub fn read_seed(&self) -> Result<Seed> {
        let seed = Seed::read(self.seed_partition()?)?;
        if !encryption::is_active() {
            return Ok(seed);
        }
        Ok(seed.join(&read_optional(stored::path(PRIVATE))?.unwrap_or_default()))
    }

    /// Changes the seed. It is written only if it differs.
    pub fn update_seed(&self, change: impl FnOnce(&mut Seed)) -> Result<()> {
        let _lock = entries::lock()?;
        let (mut seed, partition) = (self.read_seed()?, self.seed_partition()?);
        change(&mut seed);
        if encryption::is_active() {
            let (public, private) = seed.split()?;
            stored::write(PRIVATE, &private)?;
            seed = public;
        }
        Seed::update(partition, |stored| *stored = seed)
    }

    pub fn mount_esp(&self) -> Result<()> {
        let device = &self.disk.partition(ESP_PARTITION)?.path;
        // It fails after a repair too. The mount tells the difference.
        run("fsck.fat", &["-a", device]).ok();
        // Without `dirsync`, a renamed file is empty on the disk until its own writeback, even after a sync of its directory.
        mount(device, ESP, "vfat", "dirsync,umask=0077,nodev,nosuid,noexec")
    }

    /// Adds the partitions that an image lacks, at its first boot.
    pub fn complete(self) -> Result<Self> {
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

    /// Grows the state's partition into a disk that has been enlarged. A LUKS volume takes its size when it is opened.
    pub fn grow(&self) -> Result<Self> {
        let used: u64 = self.disk.partitions.iter().map(|partition| partition.bytes).sum();
        if self.disk.bytes < used + MIN_GROWTH {
            return Ok(self.clone());
        }
        let options = ["--dry-run=no", "--include-partitions=var", "--discard=no", "--seed=random"];
        let rest = ["--definitions", PARTITIONS, &self.disk.path];
        let grown = run("systemd-repart", &[&options[..], &rest].concat());
        settle();
        grown.and_then(|_| Self::find())
    }

    /// `log` gets what a check has found.
    pub fn mount_config(&self, log: impl Fn(&str)) -> Result<()> {
        if self.seed().is_encrypting {
            self.undo_encryption()?;
        }
        let device = encryption::open_config(self.config_partition()?)?;
        self.check(&device, log);
        mount(&device, CONFIG, "ext4", CONFIG_OPTIONS)
    }

    /// `log` gets what a check has found, and the failures that do not stop the mount.
    pub fn mount_state(&self, log: impl Fn(&str)) -> Result<()> {
        let device = encryption::open_state(&self.disk.partition(STATE_PARTITION)?.path)?;
        if self.check(&device, &log) {
            ext4::grow(&device).unwrap_or_else(|why| log(&format!("cannot grow {STATE}: {why:#}")));
            ext4::reserve(&device)
                .unwrap_or_else(|why| log(&format!("cannot reserve space in {STATE}: {why:#}")));
        }
        mount(&device, STATE, "ext4", space::MOUNT_OPTIONS)
    }

    /// Returns true if a file system is sound. One with faults may still mount.
    fn check(&self, device: &str, log: impl Fn(&str)) -> bool {
        let checked = ext4::check(device, self.seed().must_check).map_err(|error| reason(&error));
        if let Ok(Some(text)) | Err(text) = &checked {
            log(text);
        }
        checked.is_ok()
    }

    /// Encrypts the mounted configuration, with this `node.yaml`. The state follows when it is mounted next. A failure or a power cut leaves an
    /// empty configuration without encryption.
    pub fn encrypt(&self, node_file: &str, recovery_keys: &[String]) -> Result<()> {
        let (_, private) = self.seed().split()?;
        let files = NewConfig::collect(&[(PRIVATE, &private), (stored::NODE_FILE, node_file)])?;
        let partition = self.disk.partition(CONFIG_PARTITION)?;
        run("umount", &[CONFIG])?;
        let encrypted = self.update_seed(|seed| seed.is_encrypting = true).and_then(|()| {
            zero(&partition.path, partition.bytes)?;
            let device = files.write(&partition.path, recovery_keys, Binding::SecureBoot)?;
            mount(&device, CONFIG, "ext4", CONFIG_OPTIONS)
        });
        if let Err(why) = encrypted {
            encryption::close().and_then(|()| self.mount_config(|_| ()))?;
            return Err(why.context("the disk cannot be encrypted"));
        }
        self.update_seed(|seed| seed.is_encrypting = false)
    }

    fn undo_encryption(&self) -> Result<()> {
        self.empty(CONFIG_PARTITION)?;
        self.update_seed(|seed| seed.is_encrypting = false)
    }

    /// Erases the configuration and the state, which are not mounted. A power cut repeats it.
    pub fn erase(&self) -> Result<()> {
        encryption::close()?;
        self.update_seed(|seed| (seed.node_file, seed.must_erase) = (None, true))?;
        self.empty(CONFIG_PARTITION)?;
        self.empty(STATE_PARTITION)?;
        self.update_seed(|seed| {
            (seed.must_erase, seed.was_erased, seed.has_stale_operators) = (false, true, false);
            (seed.interfaces, seed.extensions, seed.name, seed.cluster) = (None, None, None, None);
        })
    }

    /// Gives a partition a new file system. Of an encrypted one, only the keys need to go.
    fn empty(&self, name: &str) -> Result<()> {
        let partition = self.disk.partition(name)?;
        let is_encrypted = Volume(&partition.path).exists();
        zero(&partition.path, if is_encrypted { HEADER_BYTES } else { partition.bytes })?;
        run("mkfs.ext4", &["-q", "-F", "-m", "0", &partition.path]).map(drop)
    }
}

/// Returns the name of the EFI system partition and its fault, if the boot could not mount it.
pub fn esp_problem() -> Option<(String, String)> {
    let is_mounted = mounted_type(ESP).is_some_and(|kind| kind == "vfat");
    let why = "it does not mount, so the node cannot be upgraded; its data is not affected; see `musterctl logs journal`";
    (!is_mounted).then(|| (ESP_PARTITION.to_owned(), why.to_owned()))
}

/// Overwrites a disk, unless it has an encrypted node. Formatting would keep most of the keys of another system.
pub(crate) fn erase_unless_encrypted(disk: &Disk) -> Result<()> {
    let is_encrypted = |name| disk.partition(name).is_ok_and(|one| Volume(&one.path).exists());
    if [CONFIG_PARTITION, STATE_PARTITION].into_iter().all(is_encrypted) {
        return Ok(());
    }
    zero(&disk.path, disk.bytes).map(|()| settle())
}

pub(crate) fn check_size(disk: &Disk) -> Result<()> {
    if disk.bytes >= MIN_BYTES {
        return Ok(());
    }
    Err(anyhow!("{} is too small; Muster OS needs {}", disk.summary(), hardware::size(MIN_BYTES)))
}
