//! Decides on which disk Muster OS is installed. Pure.
//!
//! A medium stays in its drive for years. When the system disk dies or is late, its name and its description pass to
//! another disk. So without an operator, only an id of the disk itself is taken at its word.

use std::path::Path;

use anyhow::{Result, anyhow, bail};
use muster_config::InstallConfig;

use crate::hardware::{Disk, Partition, is_id_path};
use crate::system_disk::{CONFIG_PARTITION, check_size};

/// The next step after a refusal that holds only without an operator.
const CONFIRM: &str = "to install there, send the file with `musterctl apply-config`, or name the disk by its \
                       serial in machine.install.diskSelector";

/// What a configuration asks for, and who has brought it.
pub(super) struct DiskRequest<'a> {
    pub(super) install: &'a InstallConfig,
    /// `machine.install.disk` without links.
    pub(super) device: Option<&'a Path>,
    /// Paths of the disks that `machine.disks` takes.
    pub(super) for_data: &'a [String],
    /// An operator has sent the file to this machine.
    pub(super) is_attended: bool,
}

/// How a configuration names its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Naming {
    Unnamed,
    /// Such as `/dev/sda`, which is whichever disk answers first.
    KernelName,
    /// By its size, its model or its bay.
    Description,
    /// By its serial or WWID.
    Id,
}

fn naming(install: &InstallConfig) -> Naming {
    let is_exact = |id: &Option<String>| id.as_ref().is_some_and(|id| !id.contains(['*', '?']));
    match &install.disk {
        _ if is_exact(&install.selector.serial) || is_exact(&install.selector.wwid) => Naming::Id,
        _ if !install.selector.is_empty() => Naming::Description,
        Some(path) if is_id_path(path) => Naming::Id,
        Some(path) if path.starts_with("/dev/disk") => Naming::Description,
        Some(_) => Naming::KernelName,
        None => Naming::Unnamed,
    }
}

/// Returns true if a disk has a node of Muster OS.
pub fn is_installed(disk: &Disk) -> bool {
    disk.partition(CONFIG_PARTITION).is_ok()
}

fn is_data_disk(disk: &Disk) -> bool {
    disk.partitions.iter().any(Partition::is_for_data)
}

/// Returns true if a disk has file systems or partitions, and no operating system: Ceph's or a database's, say.
fn is_storage(disk: &Disk) -> bool {
    (!disk.file_system.is_empty() || !disk.partitions.is_empty())
        && !disk.partitions.iter().any(|one| one.is_bootable)
}

/// Returns true for a stick with the ISO or with Ventoy, and for any disk with a configuration volume.
fn is_medium(disk: &Disk) -> bool {
    let systems = disk.partitions.iter().map(|one| (&one.file_system, &one.label));
    let mut systems = systems.chain([(&disk.file_system, &disk.label)]);
    disk.is_read_only
        || systems.any(|(kind, label)| {
            kind == "iso9660" || ["cidata", "vtoyefi"].contains(&&*label.to_ascii_lowercase())
        })
}

fn list(disks: &[&Disk]) -> String {
    let all: Vec<_> = disks.iter().map(|disk| disk.summary()).collect();
    if all.is_empty() { "none".to_owned() } else { all.join(", ") }
}

pub(super) fn choose<'a>(
    disks: &'a [Disk],
    request: &DiskRequest<'_>,
    is_blank: impl Fn(&Disk) -> Result<bool>,
) -> Result<&'a Disk> {
    let naming = naming(request.install);
    let usable =
        disks.iter().filter(|disk| !is_medium(disk) && !request.for_data.contains(&disk.path));
    let usable: Vec<_> = usable.collect();
    let disk = match naming {
        Naming::Unnamed => only_empty(&usable, &is_blank)?,
        _ => selected(disks, &usable, request)?,
    };
    check_size(disk)?;
    let (summary, is_unconfirmed) = (disk.summary(), !request.is_attended && naming != Naming::Id);
    if is_data_disk(disk) && !(request.is_attended && naming == Naming::Id) {
        bail!(
            "{summary} has data of machine.disks, so the system disk may be missing; attach that disk, or erase \
             this one: {}",
            disk.maintenance_wipe_command()
        );
    }
    if !request.install.wipe && !is_blank(disk)? {
        bail!("{summary} has data; to overwrite it, set machine.install.wipe: true");
    }
    if is_unconfirmed && is_storage(disk) {
        bail!(
            "{summary} has data and no operating system, so the system disk may be missing; {CONFIRM}"
        );
    }
    // The old node would keep its keys, and the firmware would start either.
    if let Some(other) = disks.iter().find(|other| *other != disk && is_installed(other)) {
        bail!(
            "{} has a node already; select that disk, with machine.install.wipe: true, or erase it first: {}",
            other.summary(),
            other.maintenance_wipe_command()
        );
    }
    let is_by_chance = is_unconfirmed && naming != Naming::Description && !is_installed(disk);
    if let Some(data) = disks.iter().find(|disk| is_data_disk(disk)).filter(|_| is_by_chance) {
        bail!(
            "{} has data of a node whose system disk is missing, and {summary} may be a spare; {CONFIRM}",
            data.summary()
        );
    }
    Ok(disk)
}

/// Unasked, only the one disk that is empty and large enough is taken, whatever `wipe` says.
fn only_empty<'a>(
    usable: &[&'a Disk],
    is_blank: impl Fn(&Disk) -> Result<bool>,
) -> Result<&'a Disk> {
    let (mut empty, mut used) = (Vec::new(), Vec::new());
    for disk in usable.iter().copied().filter(|disk| check_size(disk).is_ok()) {
        // One that cannot be read may be the intended one.
        let is_empty =
            is_blank(disk).map_err(|why| anyhow!("{why:#}; set machine.install.disk"))?;
        if is_empty { &mut empty } else { &mut used }.push(disk);
    }
    match (&empty[..], usable.first()) {
        ([disk], _) => Ok(disk),
        ([_, _, ..], _) => Err(anyhow!(
            "several disks are empty; set machine.install.diskSelector.serial to that of one of: {}",
            list(&empty)
        )),
        ([], None) => Err(anyhow!("the machine has no disk to install on; attach one")),
        ([], Some(small)) if used.is_empty() => check_size(small).map(|()| *small),
        ([], _) => {
            let all: Vec<_> =
                used.iter().map(|disk| format!("{} has data", disk.summary())).collect();
            Err(anyhow!(
                "no disk is empty: {}; to overwrite one, set machine.install.diskSelector.serial and \
                 machine.install.wipe: true, and send the file with `musterctl apply-config`",
                all.join(", ")
            ))
        }
    }
}

fn selected<'a>(
    disks: &[Disk],
    usable: &[&'a Disk],
    DiskRequest { install, device, .. }: &DiskRequest<'_>,
) -> Result<&'a Disk> {
    // As in Talos, the selector comes first.
    let is_selected = |disk: &Disk| match device {
        Some(device) if install.selector.is_empty() => Path::new(&disk.path) == *device,
        _ => [&disk.serial, &disk.udev_serial]
            .into_iter()
            .any(|serial| install.selector.matches(disk.bytes, [&disk.model, serial, &disk.wwid])),
    };
    let selected: Vec<_> = usable.iter().copied().filter(|disk| is_selected(disk)).collect();
    let what = match (&selected[..], disks.iter().find(|disk| is_selected(disk))) {
        ([disk], _) => return Ok(disk),
        ([], None) => "no disk".to_owned(),
        ([], Some(disk)) if is_medium(disk) => "a boot medium".to_owned(),
        ([], Some(disk)) => format!("{}, which is for machine.disks", disk.summary()),
        _ => {
            bail!(
                "machine.install.diskSelector is ambiguous; add the serial of one of: {}",
                list(&selected)
            );
        }
    };
    Err(anyhow!("machine.install selects {what}; choose among: {}", list(usable)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk's name, which is also its serial, says what it has.
    fn disk(name: &str) -> Disk {
        let partition = |name: &str, is_bootable| Partition {
            name: name.to_owned(),
            is_bootable,
            ..Partition::default()
        };
        Disk {
            path: format!("/dev/{name}"),
            bytes: if name == "small" { 4 << 30 } else { 100 << 30 },
            model: "Acme".to_owned(),
            serial: name.to_owned(),
            udev_serial: format!("wwn-{name}"),
            file_system: match name {
                "stick" => "iso9660".to_owned(),
                "ceph" => "ceph_bluestore".to_owned(),
                _ => String::new(),
            },
            partitions: match name {
                "data" => vec![partition("muster-data-1", false)],
                "linux" => vec![partition("", true), partition("", false)],
                "node" => vec![partition("muster-esp", true), partition(CONFIG_PARTITION, false)],
                _ => Vec::new(),
            },
            ..Disk::default()
        }
    }

    /// `settings` has words: a device, `serial=…`, `model`, `wipe`, `attended`.
    fn chosen(present: &str, settings: &str) -> Result<String, String> {
        let disks: Vec<_> = present.split_whitespace().map(disk).collect();
        let word = |start: &str| settings.split(' ').find(|word| word.starts_with(start));
        let mut install = InstallConfig {
            disk: word("/dev").map(Into::into),
            wipe: word("wipe").is_some(),
            ..InstallConfig::default()
        };
        install.selector.serial = word("serial=").map(|word| word[7..].to_owned());
        install.selector.model = word("model").map(|_| "acme*".to_owned());
        let device =
            install.disk.as_ref().map(|path| Path::new("/dev").join(path.file_name().unwrap()));
        let request = DiskRequest {
            install: &install,
            device: device.as_deref(),
            for_data: &["/dev/empty-for-data".to_owned()],
            is_attended: word("attended").is_some(),
        };
        let is_blank = |disk: &Disk| match disk.serial.as_str() {
            "broken" => Err(anyhow!("cannot read /dev/broken")),
            name => Ok(name.starts_with("empty") || name == "small"),
        };
        choose(&disks, &request, is_blank)
            .map(|disk| disk.serial.clone())
            .map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn the_intended_disk_is_chosen() {
        for (present, settings, expected) in [
            ("stick small ceph empty-for-data empty", "wipe", "empty"),
            ("empty empty2", "/dev/empty2", "empty2"),
            ("linux ceph", "/dev/linux wipe", "linux"),
            ("stick linux", "model wipe", "linux"),
            ("noise", "/dev/noise wipe", "noise"),
            ("ceph", "serial=ceph wipe", "ceph"),
            ("empty empty2", "serial=wwn-empty2", "empty2"),
            ("ceph", "/dev/disk/by-id/ceph wipe", "ceph"),
            ("ceph", "/dev/ceph wipe attended", "ceph"),
            ("data empty", "serial=empty", "empty"),
            ("data empty", "/dev/disk/by-path/empty", "empty"),
            ("data empty", "attended", "empty"),
            ("data", "serial=data wipe attended", "data"),
            ("node data", "/dev/node wipe", "node"),
        ] {
            assert_eq!(chosen(present, settings).as_deref(), Ok(expected), "{present}: {settings}");
        }
    }

    #[test]
    fn no_other_disk_is_chosen() {
        for (present, settings, problem) in [
            ("stick empty", "/dev/stick wipe", "selects a boot medium"),
            ("empty-for-data", "model", "which is for machine.disks"),
            ("empty-for-data", "", "no disk to install on"),
            ("linux", "/dev/linux", "has data; to overwrite it"),
            ("small", "/dev/small wipe", "too small"),
            ("small", "", "too small"),
            (
                "empty",
                "/dev/other",
                "selects no disk; choose among: /dev/empty (100.0 GiB, Acme, empty)",
            ),
            ("empty linux", "model wipe", "ambiguous"),
            ("linux", "wipe", "/dev/linux (100.0 GiB, Acme, linux) has data; to overwrite one"),
            ("empty empty2", "", "several disks are empty"),
            ("broken empty", "", "cannot read"),
            ("data", "/dev/data wipe", "has data of machine.disks"),
            ("data", "serial=data wipe", "`musterctl os wipe ADDRESS --disk data`"),
            ("data", "/dev/data wipe attended", "has data of machine.disks"),
            ("data", "serial=data attended", "has data; to overwrite it"),
            ("ceph", "/dev/ceph wipe", "has data and no operating system"),
            ("ceph", "model wipe", "has data and no operating system"),
            ("ceph", "serial=c* wipe", "has data and no operating system"),
            ("data empty", "", "may be a spare"),
            ("data empty", "/dev/empty", "may be a spare"),
            ("node empty", "serial=empty wipe attended", "has a node already"),
        ] {
            let error = chosen(present, settings).unwrap_err();
            assert!(error.contains(problem), "{present}: {settings}: {error}");
        }
    }
}
