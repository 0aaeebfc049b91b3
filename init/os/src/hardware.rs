//! The disks, physical interfaces and ids of a machine, from sysfs and udev's database.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use muster_types::text::sanitize;
use serde::{Deserialize, Serialize};

use crate::run::{names_in, read_text};

/// sysfs counts in these, whatever the disk's own are.
const SECTOR: u64 = 512;

/// Bytes at each end of a disk in which partition tables, RAID and file systems leave their marks.
pub(crate) const MARKED: usize = 1 << 20;

/// The names of the partitions of `machine.disks`: this and a number.
pub(crate) const DATA_PARTITION: &str = "muster-data-";

const BY_ID: &str = "/dev/disk/by-id";

/// Types of partitions from which a firmware starts: the ESP and GRUB's in a GPT, and the ESP in an MBR.
const BOOT_TYPES: [&str; 3] =
    ["c12a7328-f81f-11d2-ba4b-00a0c93ec93b", "21686148-6449-6e6f-744e-656564454649", "0xef"];

/// UUIDs that boards have instead of their own. `muster-machine-id.service` of the initrd has more. Another one here
/// would end the patches that select a machine by it.
const PLACEHOLDER_UUIDS: [&str; 3] = [
    "00000000-0000-0000-0000-000000000000",
    "ffffffff-ffff-ffff-ffff-ffffffffffff",
    "03000200-0400-0500-0006-000700080009",
];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Disk {
    pub path: String,
    pub bytes: u64,
    pub model: String,
    pub serial: String,
    /// udev's serial, which for a SCSI disk is its WWN and not the one on its label. Selectors match both.
    #[serde(skip)]
    pub udev_serial: String,
    pub wwid: String,
    /// Its shortest name below `/dev/disk/by-id`, if it has one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub id_path: String,
    pub is_read_only: bool,
    /// Of a file system on the whole disk.
    pub file_system: String,
    pub label: String,
    pub partitions: Vec<Partition>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Partition {
    pub path: String,
    pub number: u32,
    pub bytes: u64,
    /// Name and UUID in the partition table.
    pub name: String,
    pub uuid: String,
    pub file_system: String,
    pub label: String,
    /// A firmware can start an operating system from it.
    #[serde(skip)]
    pub is_bootable: bool,
}

/// A physical network interface.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Link {
    pub name: String,
    /// Its own address, also in a bond.
    pub mac: String,
    pub driver: String,
    pub bus_path: String,
    pub has_carrier: bool,
}

impl Disk {
    pub fn partition(&self, name: &str) -> Result<&Partition> {
        let found = self.partitions.iter().find(|partition| partition.name == name);
        found.with_context(|| format!("{} has no partition {name}", self.path))
    }

    /// Describes it for a message.
    pub fn summary(&self) -> String {
        let size = size(self.bytes);
        let parts = [&size, &self.model, &self.serial].into_iter().filter(|part| !part.is_empty());
        sanitize(&format!("{} ({})", self.path, parts.cloned().collect::<Vec<_>>().join(", ")))
    }

    /// Returns the kernel's name, such as `sda`.
    pub(crate) fn name(&self) -> &str {
        self.path.trim_start_matches("/dev/")
    }

    pub(crate) fn wipe_command(&self) -> String {
        format!("`musterctl wipe disk {} -n NODE`", self.name())
    }

    /// Returns the same command for a machine that is no member.
    pub(crate) fn maintenance_wipe_command(&self) -> String {
        format!("`musterctl os wipe ADDRESS --disk {}`", self.name())
    }

    /// Returns true if it has only zeros at both ends.
    pub(crate) fn is_blank(&self) -> Result<bool> {
        let mut ends = vec![0; 2 * MARKED];
        let read = File::open(&self.path).and_then(|file| {
            file.read_exact_at(&mut ends[..MARKED], 0)?;
            file.read_exact_at(&mut ends[MARKED..], self.bytes.saturating_sub(MARKED as u64))
        });
        read.with_context(|| format!("cannot read {}", self.summary()))?;
        Ok(ends == vec![0; 2 * MARKED])
    }
}

impl Partition {
    pub(crate) fn is_for_data(&self) -> bool {
        self.name.starts_with(DATA_PARTITION)
    }
}

/// Formats the size of a disk as `musterctl` does.
pub(crate) fn size(bytes: u64) -> String {
    let (shift, unit) = if bytes >> 40 > 0 { (40, "TiB") } else { (30, "GiB") };
    let tenths = (u128::from(bytes) * 10) >> shift;
    format!("{}.{} {unit}", tenths / 10, tenths % 10)
}

/// Returns true for a name that follows a disk into another bay.
pub(crate) fn is_id_path(device: &Path) -> bool {
    device.starts_with(BY_ID)
}

fn udev_record(directory: &Path) -> String {
    read_text(format!("/run/udev/data/b{}", read_text(directory.join("dev"))))
}

fn id_path(directory: &Path) -> String {
    let record = udev_record(directory);
    let names = record.lines().filter_map(|line| line.strip_prefix("S:disk/by-id/"));
    let name = names.min_by_key(|name| (name.len(), *name));
    name.map_or_default(|name| format!("{BY_ID}/{name}"))
}

/// Returns the properties that udev has found for a block device.
fn properties(directory: &Path) -> BTreeMap<String, String> {
    let text = udev_record(directory);
    let pairs = text.lines().filter_map(|line| line.strip_prefix("E:")?.split_once('='));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

fn bytes_of(directory: &Path) -> u64 {
    read_text(directory.join("size")).parse().unwrap_or(0_u64).saturating_mul(SECTOR)
}

fn partition(directory: &Path, name: &str) -> Option<Partition> {
    let directory = directory.join(name);
    let (number, mut known) =
        (read_text(directory.join("partition")).parse().ok()?, properties(&directory));
    // The kernel knows the name before udev does, except of a partition that was added in this boot.
    let event = read_text(directory.join("uevent"));
    let name_in_table = event.lines().find_map(|line| line.strip_prefix("PARTNAME="));
    let mut take = |key| known.remove(key).unwrap_or_default();
    Some(Partition {
        path: format!("/dev/{name}"),
        number,
        bytes: bytes_of(&directory),
        name: name_in_table.map_or_else(|| take("ID_PART_ENTRY_NAME"), str::to_owned),
        uuid: take("ID_PART_ENTRY_UUID"),
        file_system: take("ID_FS_TYPE"),
        label: take("ID_FS_LABEL"),
        // The flag is that of an MBR's active partition.
        is_bootable: BOOT_TYPES.contains(&take("ID_PART_ENTRY_TYPE").as_str())
            || take("ID_PART_ENTRY_FLAGS") == "0x80",
    })
}

/// Returns the disks and drives that have a medium. One that udev has not seen yet is left out: it would look empty.
pub fn disks() -> Vec<Disk> {
    let disk = |name: String| {
        let directory = Path::new("/sys/block").join(&name);
        let known = properties(&directory);
        let first = |keys: &[&str]| {
            keys.iter().find_map(|key| known.get(*key)).cloned().unwrap_or_default()
        };
        let is_visible =
            directory.join("device").exists() && read_text(directory.join("hidden")) != "1";
        let partitions = names_in(&directory).into_iter();
        let disk = Disk {
            path: format!("/dev/{name}"),
            bytes: bytes_of(&directory),
            // udev replaces spaces, and SCSI cuts the names of SATA disks short.
            model: first(&["ID_MODEL"]).replace('_', " "),
            serial: first(&["ID_SCSI_SERIAL", "ID_SERIAL_SHORT", "ID_SERIAL"]),
            udev_serial: first(&["ID_SERIAL_SHORT", "ID_SERIAL"]),
            wwid: Some(read_text(directory.join("device/wwid")))
                .filter(|id| !id.is_empty())
                .unwrap_or_else(|| first(&["ID_WWN"])),
            id_path: id_path(&directory),
            is_read_only: read_text(directory.join("ro")) == "1" || name.starts_with("sr"),
            file_system: first(&["ID_FS_TYPE"]),
            label: first(&["ID_FS_LABEL"]),
            partitions: partitions.filter_map(|name| partition(&directory, &name)).collect(),
        };
        (is_visible && disk.bytes > 0 && !known.is_empty()).then_some(disk)
    };
    names_in("/sys/block").into_iter().filter_map(disk).collect()
}

/// Returns the device that a name such as one below `/dev/disk/by-id` stands for.
pub fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

pub fn links() -> Vec<Link> {
    let link = |name: String| {
        let directory = Path::new("/sys/class/net").join(&name);
        let last = |path: &Path| Some(path.file_name()?.to_str()?.to_owned());
        let device = directory.join("device").canonicalize().ok()?;
        // Azure's accelerated networking adds a device with the same address, which the synthetic one drives.
        if resolve(&directory.join("master/device/driver")).ends_with("hv_netvsc") {
            return None;
        }
        // A virtio device is below the one on the bus.
        let bus_path = device.ancestors().filter_map(last).find(|name| !name.starts_with("virtio"));
        let addresses =
            ["bonding_slave/perm_hwaddr", "address"].map(|file| read_text(directory.join(file)));
        Some(Link {
            mac: addresses.into_iter().find(|mac| !mac.is_empty())?,
            driver: last(&resolve(&device.join("driver")))?,
            bus_path: bus_path?,
            has_carrier: read_text(directory.join("carrier")) == "1",
            name,
        })
    };
    names_in("/sys/class/net").into_iter().filter_map(link).collect()
}

/// Returns the SMBIOS UUID, if the machine has one of its own.
pub fn uuid() -> Option<String> {
    let uuid = read_text("/sys/class/dmi/id/product_uuid").to_ascii_lowercase();
    (!uuid.is_empty() && !PLACEHOLDER_UUIDS.contains(&uuid.as_str())).then_some(uuid)
}

/// Returns the ids by which a patch selects this machine: its UUID, then its MAC addresses.
pub fn machine_ids() -> Vec<String> {
    uuid().into_iter().chain(links().into_iter().map(|link| link.mac)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_initrd_replaces_the_machine_id_of_each_placeholder() {
        let unit = include_str!(
            "../../../deploy/os/initrd/usr/lib/systemd/system/muster-machine-id.service"
        );
        let listed = unit.lines().filter_map(|line| {
            line.strip_prefix("ConditionFirmware=|smbios-field(product_uuid = ")?.strip_suffix(')')
        });
        assert!(listed.collect::<Vec<_>>().starts_with(&PLACEHOLDER_UUIDS));
    }
}
