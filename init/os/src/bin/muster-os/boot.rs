//! The first step of each boot: file systems, configuration, and the files of the network. Whatever fails, the machine
//! comes up, and the agent reports it.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;

use muster_config::{DEFAULT_STATE_DIR, MAX_BYTES};
use muster_files::PRIVATE_MODE;
use muster_os::paths::{CONFIG, LIVE};
use muster_os::run::{Attempted as _, mount, names_in, read_text, run, settle, write_file};
use muster_os::seed::Seed;
use muster_os::stored::{MachineDefinition, admins, token_id};
use muster_os::system_disk::SystemDisk;
use muster_os::{guard, hardware, host};

use crate::console::{log, show};
use crate::machine::{CONFIG_PROBLEM, STORAGE_PROBLEM, is_live, now, power, run_file};

const VOLUME: &str = "/run/muster-os/volume";
const JOURNALS: &str = "/var/log/journal";

pub(crate) fn prepare() -> Result<(), String> {
    settle();
    let system = if is_live() { Ok(None) } else { open_disk().map(Some) };
    let mounts = read_text("/proc/self/mounts");
    for point in
        [CONFIG, "/var"].into_iter().filter(|point| !mounts.contains(&format!(" {point} ")))
    {
        mount("tmpfs", point, "tmpfs", "mode=0755")?;
    }
    let outcome = match system {
        Ok(system) => take_config(system.as_ref()).map_err(|why| (CONFIG_PROBLEM, why)),
        Err(why) => Err((STORAGE_PROBLEM, why)),
    };
    if let Err((file, why)) = outcome {
        log(&why);
        write_file(run_file(file), why, PRIVATE_MODE)?;
    }
    keep_journal();
    let config = MachineDefinition::read().and_then(|stored| stored.config().ok());
    host::write_network(&config.map(|config| config.host).unwrap_or_default()).map(drop)
}

fn open_disk() -> Result<SystemDisk, String> {
    let system = SystemDisk::find()?;
    system.mount_esp()?;
    let system = system.complete()?;
    if system.seed().must_erase {
        erase(&system)?;
    }
    system.mount_config()?;
    system.mount_state()?;
    // `musterd` has left this order: daemon/src/membership/node_reset.rs.
    if let Ok(order) = fs::read_to_string(Path::new(DEFAULT_STATE_DIR).join("reset")) {
        let config = MachineDefinition::read().and_then(|stored| stored.config().ok());
        system.update_seed(|seed| {
            (seed.must_erase, seed.former_token) = (true, config.as_ref().map(token_id));
        })?;
        // The latest that a worker knows of.
        if let Some(config) = config.filter(|_| system.seed().has_stale_operators) {
            system.update_seed(|seed| seed.operators = admins(&config))?;
        }
        run("umount", &[CONFIG, "/var"])?;
        erase(&system)?;
        if order.starts_with("poweroff") {
            power("poweroff")?;
        }
        system.mount_config()?;
        system.mount_state()?;
    }
    guard::record_fallback(system.booted, now().into()).unwrap_or_else(|why| log(&why));
    Ok(system)
}

fn erase(system: &SystemDisk) -> Result<(), String> {
    show("Muster OS erases its state and configuration. A hard disk may take hours.");
    system.erase()
}

/// Gives a machine without `node.yaml` that of its seed or of a volume.
fn take_config(system: Option<&SystemDisk>) -> Result<(), String> {
    let seed = system.map_or_else(|| Seed::read(&Path::new(LIVE).join("seed")), SystemDisk::seed);
    if MachineDefinition::read().is_none() && !seed.was_erased {
        let text = seed.node_file.map_or_else(read_volume, |text| Ok(Some(text)))?;
        if let Some(definition) = text.map(MachineDefinition::new) {
            definition.config()?;
            definition.store()?;
        }
    }
    system.map_or(Ok(()), |system| system.update_seed(|seed| seed.node_file = None))
}

/// Returns `user-data` of a volume with the label `cidata` (cloud-init's `NoCloud`).
fn read_volume() -> Result<Option<String>, String> {
    let systems = hardware::disks().into_iter().flat_map(|disk| {
        let partitions =
            disk.partitions.into_iter().map(|one| (one.path, one.file_system, one.label));
        partitions.chain([(disk.path, disk.file_system, disk.label)])
    });
    let mut volumes = systems.filter(|(_, kind, _)| ["iso9660", "vfat"].contains(&kind.as_str()));
    let Some((device, kind, _)) =
        volumes.find(|(_, _, label)| label.eq_ignore_ascii_case("cidata"))
    else {
        return Ok(None);
    };
    mount(&device, VOLUME, &kind, "ro,nodev,nosuid,noexec")?;
    let mut text = String::new();
    // One byte more, so that the parser reports a file that is too long.
    let read = File::open(Path::new(VOLUME).join("user-data"))
        .and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_string(&mut text));
    run("umount", &[VOLUME])?;
    read.cannot(format!("read user-data of {device}"))?;
    Ok(Some(text))
}

/// Continues the journal of the boots before. Without a UUID of the firmware, each boot has another machine id.
fn keep_journal() {
    fs::create_dir_all(JOURNALS).ok(); // the journal then stays in memory
    if let [before] = &names_in(JOURNALS)[..] {
        let journals = Path::new(JOURNALS);
        fs::rename(journals.join(before), journals.join(read_text("/etc/machine-id"))).ok();
    }
}
