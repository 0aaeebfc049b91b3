//! The first step of each boot: file systems, configuration, and the files of the network. Whatever fails, the machine
//! comes up, and the agent reports it.

use std::fs;
use std::path::Path;

use muster_config::DEFAULT_STATE_DIR;
use muster_files::PRIVATE_MODE;
use muster_os::paths::{CONFIG, LIVE};
use muster_os::run::{mount, names_in, read_text, run, settle, write_file};
use muster_os::seed::Seed;
use muster_os::stored::{MachineDefinition, admins, token_id};
use muster_os::system_disk::SystemDisk;
use muster_os::{extensions, guard, host, platform};

use crate::console::{log, show};
use crate::machine::{CONFIG_PROBLEM, STORAGE_PROBLEM, is_live, now, power, run_file};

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
    let host = config.map(|config| config.host).unwrap_or_default();
    extensions::prepare(&host);
    host::write_network(&host).map(drop)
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
    let is_wanted = MachineDefinition::read().is_none() && !seed.was_erased;
    let user_data = platform::prepare(&seed, is_wanted && seed.node_file.is_none())?;
    if let Some(text) = seed.node_file.or(user_data).filter(|_| is_wanted) {
        let definition = MachineDefinition::new(text);
        definition.config()?;
        definition.store()?;
    }
    system.map_or(Ok(()), |system| system.update_seed(|seed| seed.node_file = None))
}

/// Continues the journal of the boots before. Without a UUID of the firmware, each boot has another machine id.
fn keep_journal() {
    fs::create_dir_all(JOURNALS).ok(); // the journal then stays in memory
    if let [before] = &names_in(JOURNALS)[..] {
        let journals = Path::new(JOURNALS);
        fs::rename(journals.join(before), journals.join(read_text("/etc/machine-id"))).ok();
    }
}
