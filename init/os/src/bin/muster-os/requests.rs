//! The requests of an admitted operator.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use muster_config::DEFAULT_STATE_DIR;
use muster_files::PRIVATE_MODE;
use muster_os::maintenance::messages::{MaintenanceAction, Transfer};
use muster_os::paths::STATUS;
use muster_os::run::{Attempted as _, mount, remove_file, run, write_file};
use muster_os::stored::{self, MachineDefinition, is_member};
use muster_os::system_disk::CONFIG_PARTITION;
use muster_os::{backup, encryption, image, install};

use crate::machine::{
    Machine, Phase, Progress, STORAGE_PROBLEM, check_new, hand_over, installed_disk, is_live,
    run_file, store,
};
use crate::recovery;

/// Directory in memory for an image that is sent.
const UPLOAD: &str = "/var/tmp/image";

const INSTALLED_CONFIG: &str = "/run/muster-os/installed";

/// Bytes at the end of the journal that are sent.
const MAX_LOG: usize = 256 << 10;

pub(crate) fn carry_out(
    machine: &Machine,
    action: MaintenanceAction,
    transfer: &mut dyn Transfer,
) -> Result<String, String> {
    let mut progress = machine.progress();
    // Anybody may send that.
    progress.is_attended |= !matches!(action, MaintenanceAction::Unlock { .. });
    match action {
        MaintenanceAction::Apply { node_file, image_key, image, refuses_removals } => {
            if refuses_removals && is_member() {
                check_removals(&node_file)?;
            }
            progress.upload = (!image.is_empty()).then(|| receive_image(&image, transfer)).transpose()?;
            let outcome = apply(machine, &mut progress, node_file)?;
            machine.update_seed(|seed| seed.image_key = Some(image_key))?;
            Ok(outcome)
        }
        MaintenanceAction::Logs { previous } => {
            let boot = if previous { "--boot=-1" } else { "--boot=0" };
            let text = run("journalctl", &["--no-pager", "--output=short-iso", "--lines=2000", boot])?;
            Ok(text[text.ceil_char_boundary(text.len().saturating_sub(MAX_LOG))..].to_owned())
        }
        MaintenanceAction::Reboot => {
            let installed = installed_disk().filter(|_| is_live());
            let plain = || Phase::MustReboot("an operator has asked for it".to_owned());
            progress.phase = installed.map_or_else(plain, |disk| hand_over(&disk.path));
            Ok("reboots".to_owned())
        }
        MaintenanceAction::Wipe if machine.system.is_none() => Err(
            "it does not run from its disk; to replace what is there, apply a configuration with machine.install.wipe: true"
                .to_owned(),
        ),
        MaintenanceAction::Wipe => {
            // An unusable state may be that of a member.
            let was_member = is_member() || run_file(STORAGE_PROBLEM).exists();
            let config = MachineDefinition::read().filter(|_| was_member).and_then(|stored| stored.config().ok());
            machine.update_seed(|seed| {
                seed.must_erase = true;
                seed.former_token = config.as_ref().map(stored::token_id).or(seed.former_token.take());
            })?;
            progress.phase = Phase::MustReboot("it is to be erased".to_owned());
            Ok("reboots, erases its state and configuration, and returns to maintenance mode".to_owned())
        }
        MaintenanceAction::Unblock => {
            let markers = ["newer-data", "fenced"].map(|name| Path::new(DEFAULT_STATE_DIR).join(name));
            if !markers.iter().any(|marker| marker.exists()) {
                return Err("it is neither fenced nor held back for its newer data".to_owned());
            }
            markers.iter().try_for_each(remove_file)?;
            progress.phase = Phase::Preparing;
            Ok("starts its node".to_owned())
        }
        MaintenanceAction::Backup { snapshot } => backup::send(snapshot, transfer),
        MaintenanceAction::Repair(action) => {
            let outcome = action.carry_out(machine.system.as_ref())?;
            let reboot = action.reboot_reason().map(|why| Phase::MustReboot(why.to_owned()));
            progress.phase = reboot.unwrap_or_else(|| progress.phase.clone());
            Ok(outcome)
        }
        MaintenanceAction::Unlock { passphrase } => {
            let outcome = recovery::unlock(machine, &passphrase)?;
            progress.phase = Phase::MustReboot("its disk is sealed again".to_owned());
            Ok(outcome)
        }
        MaintenanceAction::RecoverAdmin { key, name, passphrase } => {
            let disk = installed_disk().filter(|_| is_live());
            let disk = disk.ok_or("it is no medium beside an installed node; boot one without a configuration")?;
            let device = encryption::open_installed(&disk.partition(CONFIG_PARTITION)?.path, passphrase.as_deref())?;
            mount(&device, INSTALLED_CONFIG, "ext4", "nodev,nosuid,noexec")?;
            let written = write_file(Path::new(INSTALLED_CONFIG).join(stored::NEW_ADMIN), format!("{key} {name}"), PRIVATE_MODE);
            run("umount", &[INSTALLED_CONFIG])?;
            encryption::close().and(written)?;
            progress.phase = hand_over(&disk.path);
            Ok("starts its node, which then consents to the new admin".to_owned())
        }
    }
}

/// Checks all that can be known before anything is written.
/// A stored file that cannot be read has nothing to lose, and a wrong new one is refused later.
fn check_removals(node_file: &str) -> Result<(), String> {
    let wanted = MachineDefinition::new(node_file.to_owned());
    let removals = MachineDefinition::read().and_then(|stored| stored.removals(&wanted).ok());
    match removals.filter(|paths| !paths.is_empty()) {
        Some(paths) => Err(format!(
            "the file removes {}; nothing was changed. To remove that, repeat this with --yes",
            paths.join(", ")
        )),
        None => Ok(()),
    }
}

fn apply(machine: &Machine, progress: &mut Progress, node_file: String) -> Result<String, String> {
    if run_file(STORAGE_PROBLEM).exists() {
        return Err("its state is unusable; `musterctl os fsck` repairs it, and `musterctl os wipe` erases it".to_owned());
    }
    if matches!(progress.phase, Phase::MustReboot(_) | Phase::Rebooting(_)) {
        return Err("it is about to reboot".to_owned());
    }
    // Without the cluster's settings, which may be what keeps it out of reach. A member gets them again, on trial.
    let definition = MachineDefinition::new(node_file);
    let config = definition.config()?;
    check_new(&config)?;
    encryption::check(&config.install.recovery_keys)?;
    let outcome = if is_live() {
        format!("installs itself on {}, and reboots", install::choose_here(&config)?.summary())
    } else if is_member() {
        format!("starts again as {}", config.name)
    } else {
        format!("starts, and looks for the cluster {}", config.cluster.name)
    };
    if progress.phase == Phase::Started {
        run("systemctl", &["stop", "musterd"])?;
        remove_file(STATUS)?;
    }
    store(machine.system.as_ref(), &definition)?;
    (progress.phase, progress.is_adopted) = (Phase::Preparing, true);
    Ok(outcome)
}

fn receive_image(
    files: &[(String, u64)],
    upload: &mut dyn Transfer,
) -> Result<std::path::PathBuf, String> {
    fs::create_dir_all(UPLOAD).cannot("keep the image")?;
    for (name, size) in files {
        if !is_live() || !image::FILES.contains(&name.as_str()) {
            return Err(
                "it takes an image only for its installation; use `musterctl upgrade`".to_owned()
            );
        }
        let file = File::create(Path::new(UPLOAD).join(name));
        let copied = file.and_then(|mut file| io::copy(&mut (&mut *upload).take(*size), &mut file));
        if copied.cannot("keep the image in memory")? != *size {
            return Err("the image is incomplete".to_owned());
        }
    }
    Ok(UPLOAD.into())
}
