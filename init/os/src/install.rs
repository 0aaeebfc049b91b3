//! Installation from a live system: the choice of the disk, and one run of systemd-repart. That writes the partition
//! table last, so a disk is either installed or has none.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use muster_boot::BootSlot;
use muster_config::{InstallConfig, NodeConfig};
use muster_files::PRIVATE_MODE;

use crate::encryption::{self, NewConfig};
use crate::entries::{BootEntry, Esp};
use crate::hardware::{self, Disk};
use crate::image::{self, OsImage};
use crate::luks::Binding;
use crate::paths::{CONFIG, LIVE, PARTITIONS};
use crate::report::{DiskStep, DiskWork, size_of};
use crate::run::{Attempted as _, names_in, read_text, run, settle, write_file};
use crate::secure_boot;
use crate::seed::{PRIVATE, Seed};
use crate::system_disk::{
    CONFIG_PARTITION, ESP_PARTITION, booted_partition, check_size, erase_unless_encrypted,
};

/// Directory in memory for the files of the new disk.
const WORK: &str = "/var/tmp/install";

/// Bytes at each end of a disk in which partition tables, RAID and file systems leave their marks.
const MARKED: usize = 1 << 20;

/// Bytes of the partition with the configuration.
const CONFIG_BYTES: u64 = 128 << 20;

const LOADER: &str = "EFI/BOOT/BOOTX64.EFI";
const KEYS: &str = "loader/keys/auto";
const BOOT_OPTION: &str = "Muster OS";

/// Returns true if a disk has only zeros at both ends.
pub fn is_blank(disk: &Disk) -> bool {
    let (mut read, zeros) = (vec![0; MARKED], vec![0; MARKED]);
    File::open(&disk.path).is_ok_and(|file| {
        let ends = [0, disk.bytes.saturating_sub(MARKED as u64)];
        ends.iter().all(|at| file.read_exact_at(&mut read, *at).is_ok() && read == zeros)
    })
}

/// Returns true if a disk has a node of Muster OS.
pub fn is_installed(disk: &Disk) -> bool {
    disk.partition(CONFIG_PARTITION).is_ok()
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

/// Chooses the disk to install on. `device`: `machine.install.disk` without links. Pure, apart from `is_blank`.
pub fn choose<'a>(
    disks: &'a [Disk],
    (install, device): (&InstallConfig, Option<&Path>),
    is_blank: impl Fn(&Disk) -> bool,
) -> Result<&'a Disk, String> {
    let list =
        |disks: &[&Disk]| disks.iter().map(|disk| disk.summary()).collect::<Vec<_>>().join(", ");
    let usable: Vec<_> = disks.iter().filter(|disk| !is_medium(disk)).collect();
    let known = if usable.is_empty() { "none".to_owned() } else { list(&usable) };
    // As in Talos, the selector comes first.
    let is_selected = |disk: &Disk| match device {
        Some(device) if install.selector.is_empty() => Path::new(&disk.path) == device,
        _ => install.selector.matches(disk.bytes, [&disk.model, &disk.serial, &disk.wwid]),
    };
    let is_named = device.is_some() || !install.selector.is_empty();
    let mut selected: Vec<_> = usable.iter().copied().filter(|disk| is_selected(disk)).collect();
    if !is_named {
        // Unasked, only the one disk that is empty and large enough, whatever `wipe` says.
        selected.retain(|disk| check_size(disk).is_ok() && is_blank(disk));
    }
    let disk = match selected[..] {
        [disk] => disk,
        _ if !is_named => {
            return Err(format!(
                "the machine has not exactly one empty disk of 8 GB; set machine.install.disk. Its disks: {known}"
            ));
        }
        [] if disks.iter().any(is_selected) => {
            return Err(format!("machine.install selects a boot medium; choose among: {known}"));
        }
        [] => return Err(format!("machine.install selects no disk; choose among: {known}")),
        _ => {
            return Err(format!(
                "machine.install.diskSelector is ambiguous; add the serial of one of: {}",
                list(&selected)
            ));
        }
    };
    check_size(disk)?;
    if !install.wipe && !is_blank(disk) {
        return Err(format!(
            "{} has data; to overwrite it, set machine.install.wipe: true",
            disk.summary()
        ));
    }
    Ok(disk)
}

/// Chooses among the disks of this machine. Changes nothing.
pub fn choose_here(config: &NodeConfig) -> Result<Disk, String> {
    let (mut disks, booted) = (hardware::disks(), booted_partition().ok());
    let for_data: Vec<_> =
        config.host.disks.iter().flatten().map(|disk| hardware::resolve(&disk.device)).collect();
    disks.retain(|disk| !for_data.iter().any(|device| *device == Path::new(&disk.path)));
    for disk in &mut disks {
        // Such as a stick with the EFI file on it.
        disk.is_read_only |= disk.partitions.iter().any(|one| Some(&one.uuid) == booted.as_ref());
    }
    let device = config.install.disk.as_deref().map(hardware::resolve);
    choose(&disks, (&config.install, device.as_deref()), is_blank).cloned()
}

/// Returns the path of a file of the running live image. The initrd has attached the large ones as loop devices.
fn live_file(name: &str) -> PathBuf {
    let is_it = |device: &String| {
        read_text(format!("/sys/block/{device}/loop/backing_file"))
            .trim_end_matches(" (deleted)")
            .ends_with(name)
    };
    let device = names_in("/sys/block").into_iter().find(is_it);
    device.map_or_else(|| Path::new(LIVE).join(name), |device| Path::new("/dev").join(device))
}

/// Installs the image in `source`, or else the running one, with the files of the configuration partition.
pub fn install(
    disk: &Disk,
    source: Option<&Path>,
    config: &NodeConfig,
    seed: &Seed,
) -> Result<(), String> {
    let file = |name: &str| source.map_or_else(|| live_file(name), |source| source.join(name));
    let image = OsImage::read(&file(image::DESCRIPTION))?;
    secure_boot::check_uki(&file(image::KERNEL))?;
    fs::remove_dir_all(WORK).ok(); // that of an attempt before
    make_esp(&image, [file(image::KERNEL), file(image::DESCRIPTION)], config)?;
    let mut seed = Seed { node_file: None, ..seed.clone() };
    let mut config_content = format!("CopyFiles={CONFIG}:/\n");
    if !config.install.recovery_keys.is_empty() {
        encryption::check_policy(&image)?;
        seed = make_encrypted_config(&seed, &config.install.recovery_keys)?;
        if config.install.wipe {
            erase_unless_encrypted(disk)?;
        }
        config_content = format!("CopyBlocks={WORK}/config\n");
    }
    write_file(format!("{WORK}/seed"), seed.encode()?, PRIVATE_MODE)?;

    let [root, verity] = image.partition_uuids();
    let blocks = |name, uuid| format!("CopyBlocks={}\nUUID={uuid}\n", file(name).display());
    for name in names_in(PARTITIONS) {
        let content = match name.trim_end_matches(".conf").split_once('-').unwrap_or_default().1 {
            "esp" => format!("CopyFiles={WORK}/esp:/\n"),
            "seed" => format!("CopyBlocks={WORK}/seed\n"),
            "root-a" => blocks(image::ROOT, &root),
            "verity-a" => blocks(image::VERITY, &verity),
            "config" => config_content.clone(),
            _ => String::new(),
        };
        let mut definition = read_text(Path::new(PARTITIONS).join(&name));
        if content.starts_with("CopyBlocks") {
            definition = definition.replace("Format=ext4", "");
        }
        write_file(
            format!("{WORK}/repart.d/{name}"),
            format!("{definition}\n{content}"),
            PRIVATE_MODE,
        )?;
    }
    let bytes = image::FILES.into_iter().map(|name| size_of(file(name))).sum();
    let _step = DiskStep::begin("copies the image", DiskWork::Write, &disk.path, bytes);
    let definitions = format!("{WORK}/repart.d");
    run(
        "systemd-repart",
        &[
            "--dry-run=no",
            "--empty=force",
            "--seed=random",
            "--definitions",
            &definitions,
            &disk.path,
        ],
    )?;
    settle();
    Ok(())
}

/// `sources`: the image's UKI and its description.
fn make_esp(image: &OsImage, sources: [PathBuf; 2], config: &NodeConfig) -> Result<(), String> {
    let root = Path::new(WORK).join("esp");
    let esp = Esp(&root);
    let loader = Path::new(LIVE).join("loader");
    let keys = names_in(loader.join(KEYS)).into_iter().map(|name| format!("{KEYS}/{name}"));
    let names = [LOADER, "loader/loader.conf"].map(str::to_owned).into_iter().chain(keys);
    let of_loader = names.map(|name| (loader.join(&name), root.join(&name)));
    for (from, to) in sources.into_iter().zip(esp.files_of(BootSlot::A)).chain(of_loader) {
        write_file(to, fs::read(&from).cannot(format!("read {}", from.display()))?, PRIVATE_MODE)?;
    }
    let plain = BootEntry { slot: BootSlot::A, arguments: Vec::new(), is_on_trial: false };
    let arguments = config.host.kernel_args.clone();
    let arguments = arguments.filter(|all| !all.is_empty() && image.pcr_key.is_none());
    let tried = arguments.map(|arguments| BootEntry { arguments, is_on_trial: true, ..plain });
    esp.replace(&tried.into_iter().chain([plain]).collect::<Vec<_>>())
}

/// Makes the whole partition in memory, so that no secret reaches the disk in the clear. Returns the seed for the disk.
fn make_encrypted_config(seed: &Seed, recovery_keys: &[String]) -> Result<Seed, String> {
    let (path, (public, private)) = (format!("{WORK}/config"), seed.split()?);
    File::create(&path)
        .and_then(|file| file.set_len(CONFIG_BYTES))
        .cannot("create the partition")?;
    let written =
        NewConfig::collect(&[(PRIVATE, &private)])?.write(&path, recovery_keys, Binding::ImageOnly);
    encryption::close().and(written).map(|_| public)
}

/// Makes the firmware start this disk next, although the medium may come first in its order.
pub fn boot_next(disk: &Disk) -> Result<(), String> {
    let (esp, loader) =
        (disk.partition(ESP_PARTITION)?, format!("\\{}", LOADER.replace('/', "\\")));
    let find = |listing: &str| {
        let mut own =
            listing.lines().filter(|line| line.contains(BOOT_OPTION) && line.contains(&esp.uuid));
        own.find_map(|line| Some(line.strip_prefix("Boot")?.get(..4)?.to_owned()))
    };
    let mut number = find(&run("efibootmgr", &[])?);
    if number.is_none() {
        let part = esp.number.to_string();
        let options = [
            "--create",
            "--disk",
            &disk.path,
            "--part",
            &part,
            "--label",
            BOOT_OPTION,
            "--loader",
            &loader,
        ];
        number = find(&run("efibootmgr", &options)?);
    }
    run("efibootmgr", &["--bootnext", &number.ok_or("the firmware has not kept the boot option")?])
        .map(drop)
}

#[cfg(test)]
mod tests {
    use muster_config::DiskSelector;

    use super::*;

    fn chosen(present: &[&str], device: &str, model: &str, wipe: bool) -> Result<String, String> {
        let disk = |name: &&str| Disk {
            path: format!("/dev/{name}"),
            bytes: if *name == "small" { 4 << 30 } else { 100 << 30 },
            model: format!("Acme {name}"),
            file_system: if *name == "stick" { "iso9660".to_owned() } else { String::new() },
            ..Disk::default()
        };
        let disks: Vec<_> = present.iter().map(disk).collect();
        let selector = DiskSelector {
            model: (!model.is_empty()).then(|| model.to_owned()),
            ..DiskSelector::default()
        };
        let install = InstallConfig { selector, wipe, ..InstallConfig::default() };
        let device = (!device.is_empty()).then(|| Path::new(device));
        choose(&disks, (&install, device), |disk| {
            disk.path.contains("empty") || disk.path.contains("small")
        })
        .map(|disk| disk.path.clone())
    }

    #[test]
    fn the_medium_is_never_chosen_and_data_only_with_wipe() {
        let all = ["stick", "small", "used", "empty"];
        assert_eq!(chosen(&all, "", "", true).unwrap(), "/dev/empty");
        assert_eq!(chosen(&all, "/dev/used", "", true).unwrap(), "/dev/used");
        assert_eq!(chosen(&["stick", "used"], "", "acme *", true).unwrap(), "/dev/used");
        for (present, device, model, wipe, problem) in [
            (&all[..], "/dev/stick", "", true, "selects a boot medium"),
            (&all, "/dev/used", "", false, "has data"),
            (&all, "/dev/small", "", true, "too small"),
            (
                &all,
                "/dev/other",
                "",
                true,
                "selects no disk; choose among: /dev/small (4 GB, Acme small)",
            ),
            (&all, "", "Acme*", true, "ambiguous"),
            (&["used"], "", "", true, "not exactly one empty disk"),
            (&["empty", "empty2"], "", "", false, "not exactly one empty disk"),
        ] {
            let error = chosen(present, device, model, wipe).unwrap_err();
            assert!(error.contains(problem), "{device} {model}: {error}");
        }
    }
}
