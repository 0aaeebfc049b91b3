//! The recovery of an encrypted disk: what a locked machine needs is kept current, and an admin unlocks it.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result};
use muster_os::maintenance::access::{DiskAccess, OpenDisk};
use muster_os::run::read_text;
use muster_os::stored::{self, MachineDefinition};
use muster_os::system_disk::{CONFIG_PARTITION, SystemDisk};
use muster_os::tpm::MachineKey;
use muster_os::{encryption, secure_boot};

use crate::console::log;
use crate::machine::{INTERVAL, Machine, installed_disk, is_live};

/// Time after which a failed update is repeated.
const RETRY: Duration = Duration::from_mins(1);

/// Follows the configuration with the envelope, and with what a locked machine needs in the seed.
pub(crate) fn keep_current(system: &SystemDisk) {
    let mut known = None;
    loop {
        let definition =
            encryption::is_active().then(MachineDefinition::stored).and_then(Result::ok);
        let present =
            definition.map(|definition| (definition, read_text(stored::path(stored::NAME))));
        if present != known {
            match present
                .as_ref()
                .map_or(Ok(()), |(definition, name)| update(system, definition, name))
            {
                Ok(()) => known = present,
                Err(why) => {
                    log(&format!("cannot prepare the recovery of the disk: {why:#}"));
                    sleep(RETRY);
                }
            }
        }
        sleep(INTERVAL);
    }
}

fn update(system: &SystemDisk, definition: &MachineDefinition, name: &str) -> Result<()> {
    let config = definition.config()?;
    system.update_seed(|seed| {
        (seed.interfaces, seed.extensions) = (config.host.interfaces, config.host.extensions);
        seed.name = Some(name.to_owned());
    })?;
    encryption::maintain(system.config_partition()?, &config.install.recovery_keys)
}

/// Returns the state of the machine's disk, or of the one beside a medium.
pub(crate) fn disk_access(machine: &Machine) -> DiskAccess {
    if encryption::is_active() {
        let partition = machine.system.as_ref().and_then(|system| system.config_partition().ok());
        let secrets = partition.and_then(encryption::envelope).zip(encryption::passphrase().ok());
        return DiskAccess::Open(
            secrets.map(|(envelope, passphrase)| OpenDisk { envelope, passphrase }),
        );
    }
    let own = machine.system.as_ref().filter(|_| encryption::is_locked());
    let disk = if is_live() { installed_disk() } else { own.map(|system| system.disk.clone()) };
    let envelope =
        disk.and_then(|disk| encryption::envelope(&disk.partition(CONFIG_PARTITION).ok()?.path));
    let sign =
        Box::new(|message: &[u8]| MachineKey::load().and_then(|mut key| key.sign(message)).ok());
    envelope.map_or(DiskAccess::Plain, |envelope| DiskAccess::Locked { envelope, sign })
}

/// Seals the disk again, and returns the words for the admin.
pub(crate) fn unlock(machine: &Machine, passphrase: &str) -> Result<String> {
    let system = machine.system.as_ref().filter(|_| encryption::is_locked());
    let system = system.context(
        "it does not run from a locked disk; `musterctl os reboot ADDRESS` starts the installed node",
    )?;
    encryption::seal_again(system.config_partition()?, passphrase)?;
    let warning = if secure_boot::is_enabled() {
        ""
    } else {
        "; Secure Boot is off, so a thief of the machine can unlock it"
    };
    Ok(format!("has sealed its disk to its TPM again, and reboots{warning}"))
}
