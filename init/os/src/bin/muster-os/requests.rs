//! The requests of an admitted operator.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use muster_config::DEFAULT_STATE_DIR;
use muster_files::PRIVATE_MODE;
use muster_os::disk_wipe::wipe_disk;
use muster_os::maintenance::access::Caller;
use muster_os::maintenance::clearance::{ActionEffect, ActionRecord, Clearance};
use muster_os::maintenance::messages::{MaintenanceAction, Transfer};
use muster_os::paths::{GOING_DOWN, STATUS};
use muster_os::repair::RepairAction;
use muster_os::run::{mount, remove_file, run, write_file};
use muster_os::stored::{self, MachineDefinition, is_member};
use muster_os::system_disk::CONFIG_PARTITION;
use muster_os::{backup, encryption, image, install};
use muster_types::UnixMillis;

use crate::console::log_error;
use crate::effects::perform;
use crate::machine::{
    Machine, Progress, STORAGE_PROBLEM, check_new, installed_disk, is_live, member_config, now,
    run_file, store,
};
use crate::step::{Effect, Phase};
use crate::{identity, recovery};

/// Directory in memory for an image that is sent.
const UPLOAD: &str = "/var/tmp/image";

const INSTALLED_CONFIG: &str = "/run/muster-os/installed";

/// Bytes at the end of the journal that are sent.
const MAX_LOG: usize = 256 << 10;

/// The request of an admitted caller, as the audit log names it.
struct Request {
    action: String,
    caller: Caller,
}

impl Request {
    /// Has the cluster audit an action on a member. One that stops the node gets the disruption slot, until the socket closes.
    fn clear(&self, effect: ActionEffect) -> Result<Option<UnixStream>> {
        // An unusable state may be that of a member.
        if !is_member() && !run_file(STORAGE_PROBLEM).exists() {
            return Ok(None);
        }
        let time = UnixMillis::from(now()).as_millis();
        let record =
            ActionRecord { action: self.action.clone(), caller: self.caller, effect, time };
        let (clearance, socket) = record.ask();
        match clearance {
            Clearance::Recorded => {}
            Clearance::Unrecorded => record.defer().unwrap_or_else(log_error),
            Clearance::Refused(why) => bail!("nothing was changed: {why}"),
        }
        Ok(socket)
    }

    /// Stops `musterd` with the cluster's consent.
    fn take_down(&self, effect: ActionEffect) -> Result<()> {
        let _slot = self.clear(effect)?;
        stop_daemon(effect)
    }
}

/// Before a reboot, `musterd` stops the pods first.
fn stop_daemon(effect: ActionEffect) -> Result<()> {
    if effect >= ActionEffect::Reboots {
        write_file(GOING_DOWN, "", PRIVATE_MODE)?;
    }
    let stopped = run("systemctl", &["stop", "musterd"]);
    remove_file(GOING_DOWN).and(stopped)?;
    remove_file(STATUS)
}

pub(crate) fn carry_out(
    machine: &Machine,
    action: MaintenanceAction,
    caller: Caller,
    transfer: &mut dyn Transfer,
) -> Result<String> {
    let (mut progress, request) =
        (machine.progress(), Request { action: format!("{action:?}"), caller });
    // Anybody may send that.
    progress.is_attended |= !matches!(action, MaintenanceAction::Unlock { .. });
    match action {
        MaintenanceAction::Apply { node_file, image_key, image, refuses_removals } => {
            if refuses_removals && is_member() {
                check_removals(&node_file)?;
            }
            progress.upload =
                (!image.is_empty()).then(|| receive_image(&image, transfer)).transpose()?;
            // Without the cluster's settings, which may be what keeps it out of reach. A member gets them again, on trial.
            let mut definition = MachineDefinition::new(node_file);
            // No disk keeps it out of reach, and without them a worker would start its pods on the system disk.
            let before = MachineDefinition::stored().ok().filter(|_| is_member());
            if let Some(before) = before {
                definition.cluster = before.cluster.only_disks();
            }
            let outcome = check_apply(&progress, &definition)?;
            request.take_down(ActionEffect::Stops)?;
            // After a failure it starts what it has.
            progress.phase = Phase::Preparing;
            store(machine.system.as_ref(), &definition)?;
            progress.is_adopted = true;
            machine.update_seed(|seed| seed.image_key = Some(image_key))?;
            Ok(outcome)
        }
        MaintenanceAction::Logs { previous } => {
            request.clear(ActionEffect::Reads).and_then(|_| journal(previous))
        }
        MaintenanceAction::Reboot => reboot(machine, &mut progress, &request),
        MaintenanceAction::Wipe => wipe(machine, &mut progress, &request),
        MaintenanceAction::WipeDisk { disk, fingerprint } => {
            request.clear(if fingerprint.is_some() {
                ActionEffect::Changes
            } else {
                ActionEffect::Reads
            })?;
            let wipe = wipe_disk(&disk, fingerprint.as_deref())?;
            if fingerprint.is_some() && matches!(progress.phase, Phase::Failed(_)) {
                progress.phase = Phase::Preparing;
            }
            serde_json::to_string_pretty(&wipe).context("cannot encode the reply")
        }
        MaintenanceAction::Unblock => unblock(&mut progress, &request),
        MaintenanceAction::KeepIdentity { image_key } => {
            request.clear(ActionEffect::Changes).and_then(|_| identity::keep(machine, image_key))
        }
        MaintenanceAction::NewIdentity { image_key, token, name } => {
            request.take_down(ActionEffect::Stops)?;
            progress.phase = Phase::Preparing;
            identity::renew(machine, image_key, &token, name.as_ref())
        }
        MaintenanceAction::Backup { snapshot } => {
            let effect = if snapshot { ActionEffect::Reads } else { ActionEffect::Stops };
            backup::send(snapshot, transfer, || request.clear(effect).map(drop))
        }
        MaintenanceAction::Repair(action) => repair(machine, &mut progress, &request, &action),
        MaintenanceAction::Unlock { passphrase } => {
            let outcome = recovery::unlock(machine, &passphrase)?;
            progress.phase = Phase::MustReboot("its disk is sealed again".to_owned());
            Ok(outcome)
        }
        MaintenanceAction::RecoverAdmin { key, name, passphrase } => {
            let disk = leave_new_admin(&format!("{key} {name}"), passphrase.as_deref())?;
            progress.phase = perform(machine, Effect::HandOver(disk), None);
            Ok("starts its node, which then consents to the new admin".to_owned())
        }
    }
}

fn reboot(machine: &Machine, progress: &mut Progress, request: &Request) -> Result<String> {
    request.take_down(ActionEffect::Reboots)?;
    let installed = installed_disk().filter(|_| is_live());
    let plain = || Phase::MustReboot("an operator has asked for it".to_owned());
    progress.phase =
        installed.map_or_else(plain, |disk| perform(machine, Effect::HandOver(disk.path), None));
    Ok("reboots".to_owned())
}

fn wipe(machine: &Machine, progress: &mut Progress, request: &Request) -> Result<String> {
    if machine.system.is_none() {
        bail!(
            "it does not run from its disk; to replace what is there, apply a configuration with \
                    machine.install.wipe: true"
        );
    }
    // An unusable state may be that of a member.
    let was_member = is_member() || run_file(STORAGE_PROBLEM).exists();
    let config =
        MachineDefinition::stored().and_then(|stored| stored.config()).ok().filter(|_| was_member);
    request.take_down(ActionEffect::Erases)?;
    progress.phase = Phase::Preparing;
    machine.update_seed(|seed| {
        seed.must_erase = true;
        seed.former_token = config.as_ref().map(stored::token_id).or(seed.former_token.take());
    })?;
    progress.phase = Phase::MustReboot("it is to be erased".to_owned());
    Ok("reboots, erases its state and configuration, and returns to maintenance mode".to_owned())
}

fn repair(
    machine: &Machine,
    progress: &mut Progress,
    request: &Request,
    action: &RepairAction,
) -> Result<String> {
    let _slot = request.clear(match action.reboot_reason() {
        Some(_) => ActionEffect::Reboots,
        None if action.changes_machine() => ActionEffect::Changes,
        None => ActionEffect::Reads,
    })?;
    let outcome = action.carry_out(machine.system.as_ref())?;
    if let Some(why) = action.reboot_reason() {
        progress.phase = Phase::MustReboot(why.to_owned());
        stop_daemon(ActionEffect::Reboots)?;
    }
    Ok(outcome)
}

fn unblock(progress: &mut Progress, request: &Request) -> Result<String> {
    let marker = Path::new(DEFAULT_STATE_DIR).join("fenced");
    if !marker.exists() {
        bail!("it is not fenced");
    }
    request.clear(ActionEffect::Changes)?;
    remove_file(&marker)?;
    progress.phase = Phase::Preparing;
    Ok("starts its node".to_owned())
}

fn journal(previous: bool) -> Result<String> {
    let boot = if previous { "--boot=-1" } else { "--boot=0" };
    let text = run("journalctl", &["--no-pager", "--output=short-iso", "--lines=2000", boot])?;
    Ok(text[text.ceil_char_boundary(text.len().saturating_sub(MAX_LOG))..].to_owned())
}

/// Writes the key and the name of a new admin to the installed node. Returns the path of its disk.
fn leave_new_admin(admin: &str, passphrase: Option<&str>) -> Result<String> {
    let disk = installed_disk()
        .context("it has no installed node; boot the rescue medium on a control-plane machine")?;
    let device = encryption::open_installed(&disk.partition(CONFIG_PARTITION)?.path, passphrase)?;
    mount(&device, INSTALLED_CONFIG, "ext4", "nodev,nosuid,noexec")?;
    let write = |file, text| write_file(Path::new(INSTALLED_CONFIG).join(file), text, PRIVATE_MODE);
    let written = write(stored::NEW_ADMIN, admin).and_then(|()| write(stored::RESCUED, ""));
    run("umount", &[INSTALLED_CONFIG])?;
    encryption::close().and(written).map(|()| disk.path)
}

/// A stored file that cannot be read has nothing to lose, and a wrong new one is refused later.
fn check_removals(node_file: &str) -> Result<()> {
    let wanted = MachineDefinition::new(node_file.to_owned());
    let removals = MachineDefinition::stored().and_then(|stored| stored.removals(&wanted)).ok();
    match removals.filter(|paths| !paths.is_empty()) {
        Some(paths) => Err(anyhow!(
            "the file removes {}; nothing was changed. To remove that, repeat this with --yes",
            paths.join(", ")
        )),
        None => Ok(()),
    }
}

/// Checks all that can be known before anything is written. Returns what the machine will do.
fn check_apply(progress: &Progress, definition: &MachineDefinition) -> Result<String> {
    if run_file(STORAGE_PROBLEM).exists() {
        bail!(
            "its state is unusable; `musterctl os fsck ADDRESS` repairs it, and `musterctl os wipe ADDRESS` erases it"
        );
    }
    if matches!(progress.phase, Phase::MustReboot(_) | Phase::Rebooting(_)) {
        bail!("it is about to reboot");
    }
    let config = definition.config()?;
    check_new(&config)?;
    member_config().map_or(Ok(()), |before| stored::check_same_member(&before, &config))?;
    encryption::check(&config.install.recovery_keys)?;
    Ok(if is_live() {
        format!(
            "installs itself on {}, and reboots",
            install::choose_here(&config, true)?.summary()
        )
    } else if is_member() {
        format!("starts again as {}", config.name)
    } else {
        format!("starts, and looks for the cluster {}", config.cluster.name)
    })
}

fn receive_image(files: &[(String, u64)], upload: &mut dyn Transfer) -> Result<std::path::PathBuf> {
    fs::create_dir_all(UPLOAD).context("cannot keep the image")?;
    for (name, size) in files {
        if !is_live() || !image::FILES.contains(&name.as_str()) {
            bail!(
                "it takes an image only for its installation; use `musterctl upgrade --image FILE`"
            );
        }
        let file = File::create(Path::new(UPLOAD).join(name));
        let copied = file.and_then(|mut file| io::copy(&mut (&mut *upload).take(*size), &mut file));
        if copied.context("cannot keep the image in memory")? != *size {
            bail!("the image is incomplete");
        }
    }
    Ok(UPLOAD.into())
}
