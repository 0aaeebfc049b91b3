//! The loop that brings a machine from its boot to a running `musterd`, and keeps its boot entries and its console current.

use std::path::Path;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use muster_config::NodeConfig;
use muster_files::PRIVATE_MODE;
use muster_os::console_addresses::console_addresses;
use muster_os::paths::STATUS;
use muster_os::run::{
    Attempted as _, names_in, read_text, remove_file, run as run_program, write_file,
};
use muster_os::stored::{self, MachineDefinition, hardware_name, is_member, token_id};
use muster_os::system_disk::SystemDisk;
use muster_os::{encryption, entries, guard, hardware, host, install, platform, space};
use muster_types::NodeName;

use crate::console::{log, show};
use crate::machine::{
    CONFIG_PROBLEM, GUARDED, Machine, Phase, Progress, Report, STORAGE_PROBLEM, check_new,
    hand_over, installed_disk, is_live, is_unconfigured, power, run_file, store_user_data,
};
use crate::{listeners, recovery};

const INTERVAL: Duration = Duration::from_secs(2);

/// Time for which a machine without a name waits for a lease, which may have one.
const LEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for which a medium without a configuration waits for an operator, before it starts the installed node.
const HANDOVER_DELAY: Duration = Duration::from_mins(2);

/// Time after which a member that is not ready opens its maintenance mode. It may be out of its cluster's reach.
const UNREADY_LIMIT: Duration = Duration::from_mins(10);

/// Time for which a node tries to consent to a new admin. It needs a leader for that.
const CONSENT_TIMEOUT: Duration = Duration::from_mins(30);

/// Interval at which the console is written again, because the kernel's messages push it away.
const CONSOLE_INTERVAL: Duration = Duration::from_mins(5);

const LEASES: &str = "/run/systemd/netif/leases";

pub(crate) fn run() -> Result<(), String> {
    let (machine, started) = (Machine::new(), Instant::now());
    let (tcp, udp) = listeners::bind()?;
    thread::scope(|scope| {
        scope.spawn(|| listeners::serve(&tcp, &machine));
        scope.spawn(|| listeners::announce(&udp, &machine));
        scope.spawn(|| machine.system.as_ref().map(keep_entries));
        scope.spawn(consent_to_new_admin);
        scope.spawn(|| space::keeper::watch(log));
        scope.spawn(|| machine.system.as_ref().map(recovery::keep_current));
        scope.spawn(|| follow_platform(&machine));
        let mut shown = (String::new(), started);
        loop {
            advance(&machine, started.elapsed());
            let screen = screen(&machine);
            if screen != shown.0 || shown.1.elapsed() > CONSOLE_INTERVAL {
                show(&screen);
                shown = (screen, Instant::now());
            }
            sleep(INTERVAL);
        }
    })
}

/// Takes the user data of a platform, for as long as the machine has never had a configuration.
fn follow_platform(machine: &Machine) {
    let is_wanted = || is_unconfigured(&machine.seed()) && !run_file(STORAGE_PROBLEM).exists();
    platform::follow(&machine.seed(), is_wanted, |offered| {
        let _progress = machine.progress();
        if !is_wanted() {
            return;
        }
        let taken = offered.and_then(|text| store_user_data(machine.system.as_ref(), text));
        if let Err(why) = taken {
            write_file(run_file(CONFIG_PROBLEM), why, PRIVATE_MODE).unwrap_or_else(|why| log(&why));
        }
    });
}

/// Follows the boot record and the configuration, for as long as the machine runs.
fn keep_entries(system: &SystemDisk) {
    let is_verified = guard::verify_root(system.booted).inspect_err(|why| log(why)).is_ok();
    if run_file(STORAGE_PROBLEM).exists() {
        if guard::give_up_trial(system.booted) == Ok(true) {
            power("reboot").unwrap_or_else(|why| log(&why));
        } else if is_verified {
            guard::refill_without_record(system.booted).unwrap_or_else(|why| log(&why));
        }
        return;
    }
    let (mut known, mut arguments, mut last) = (None, guard::wanted_arguments(), Ok(()));
    loop {
        let definition = MachineDefinition::read();
        if definition != known {
            (known, arguments) = (definition, guard::wanted_arguments());
        }
        if !run_file(GUARDED).exists() && is_guarded(system) {
            write_file(run_file(GUARDED), "", PRIVATE_MODE).unwrap_or_else(|why| log(&why));
        }
        if run_file(GUARDED).exists() {
            let result = guard::synchronize(system.booted, arguments.clone(), is_verified);
            if let Err(why) = &result
                && result != last
            {
                log(why);
            }
            last = result;
        }
        sleep(INTERVAL);
    }
}

/// Returns true once a boot on trial has come far enough. Until then its entries stay, and a timer reboots it.
fn is_guarded(system: &SystemDisk) -> bool {
    let status = read_text(STATUS);
    if !entries::is_trial_boot() {
        true
    } else if guard::is_image_on_trial(system.booted) {
        // `musterd` has spoken, so `muster-init` counts the time.
        !status.is_empty() && !status.starts_with("has stopped")
    } else if is_member() {
        status == "ready"
    } else {
        !console_addresses().is_empty()
    }
}

/// Takes the next step, and updates the report.
fn advance(machine: &Machine, elapsed: Duration) {
    let mut progress = machine.progress();
    let mut waits_for = None;
    if progress.phase == Phase::Preparing {
        match prepare(machine, &progress, elapsed) {
            Ok(phase) => progress.phase = phase,
            Err(why) => waits_for = Some(why),
        }
    }
    // A member that has run must run with what is on trial too.
    if let (Some(why), Some(system)) = (&waits_for, &machine.system)
        && is_member()
        && guard::give_up_trial(system.booted) == Ok(true)
    {
        progress.phase = Phase::MustReboot(format!("gives up what it has booted: {why}"));
    }
    if let Phase::MustReboot(why) = progress.phase.clone() {
        // The reboot ends this process at once.
        announce(machine, format!("reboots: {why}"));
        progress.phase = power("reboot").map_or_else(Phase::Failed, |()| Phase::Rebooting(why));
    }
    let (state, is_in_maintenance) = match &progress.phase {
        Phase::Preparing => (waits_for.unwrap_or_default(), true),
        Phase::Failed(why) => (why.clone(), true),
        Phase::MustReboot(why) | Phase::Rebooting(why) => (format!("reboots: {why}"), false),
        Phase::Started => {
            let status = Some(read_text(STATUS)).filter(|status| !status.is_empty());
            let status = status.unwrap_or_else(|| "starts".to_owned());
            // The words of daemon/src/process/service_status.rs.
            if status.starts_with("has joined") {
                progress.unready_since.get_or_insert(elapsed);
            } else {
                progress.unready_since = None;
            }
            let is_stuck = status.starts_with("has stopped")
                || status.starts_with("waits for")
                || progress.unready_since.is_some_and(|since| elapsed > since + UNREADY_LIMIT);
            match space::problem() {
                Some(why) => (format!("{status}; {why}"), true),
                None => (status, is_stuck),
            }
        }
    };
    drop(progress);
    let mut report = machine.report();
    if report.state != state {
        log(&state);
    }
    (report.state, report.is_in_maintenance) = (state, is_in_maintenance);
}

/// Shows a state before the step that it names.
fn announce(machine: &Machine, state: String) {
    log(&state);
    machine.report().state = state;
    show(&screen(machine));
}

/// Returns the next phase, or what the machine waits for.
fn prepare(machine: &Machine, progress: &Progress, elapsed: Duration) -> Result<Phase, String> {
    let storage = read_text(run_file(STORAGE_PROBLEM));
    if encryption::is_locked() {
        machine.report().name = machine.seed().name.and_then(|name| name.parse().ok());
        return Err(format!("is locked: {storage}; see `musterctl os unlock`"));
    }
    if !storage.is_empty() {
        return Err(format!(
            "has no usable state: {storage}; see `musterctl os logs` and `musterctl os fsck`"
        ));
    }
    let definition = MachineDefinition::read();
    if let Some(disk) = installed_disk().filter(|_| is_live() && !progress.is_adopted) {
        if progress.is_attended || definition.is_none() && elapsed < HANDOVER_DELAY {
            return Err(format!(
                "has a node on {}, which it starts after two minutes without a request",
                disk.path
            ));
        }
        return Ok(hand_over(&disk.path));
    }
    platform::waits_for().map_or(Ok(()), Err)?;
    let Some(definition) = definition else {
        let problem = Some(read_text(run_file(CONFIG_PROBLEM))).filter(|why| !why.is_empty());
        let problem = problem.map(|why| format!(": {why}"));
        return Err(format!("waits for a configuration{}", problem.unwrap_or_default()));
    };
    if !is_live() && definition.name()?.is_none() {
        stored::write(stored::NAME, choose_name(&definition.config()?, elapsed)?.as_str())?;
    }
    let config = definition.config()?;
    let mut report = machine.report();
    (report.name, report.cluster) = (definition.name()?, config.cluster.name.clone());
    drop(report);
    if !is_member() {
        check_new(&config)?;
        machine.update_seed(|seed| seed.operators = stored::admins(&config))?;
    }
    // Its hardware may have changed since the file was stored, and with it the patches.
    encryption::check(&config.install.recovery_keys)?;
    // The next boot starts over while that mark is there, and would take the passphrase from a node that has run.
    if encryption::is_state_pending() || machine.seed().is_encrypting {
        return Ok(Phase::MustReboot("its state is to be encrypted".to_owned()));
    }
    match &machine.system {
        Some(system) => start(machine, system, &config),
        None => install(machine, progress, &config),
    }
}

/// Returns the name of the platform or in a DHCP lease, or else that of the hardware.
fn choose_name(config: &NodeConfig, elapsed: Duration) -> Result<NodeName, String> {
    if let Some(name) = platform::hostname() {
        return Ok(name);
    }
    let leases: Vec<_> =
        names_in(LEASES).iter().map(|name| read_text(Path::new(LEASES).join(name))).collect();
    let is_static =
        config.host.interfaces.iter().flatten().any(|one| !one.addressing.addresses.is_empty());
    if leases.is_empty() && !is_static && elapsed < LEASE_TIMEOUT {
        return Err("waits for DHCP".to_owned());
    }
    let offered = leases
        .iter()
        .flat_map(|lease| lease.lines())
        .filter_map(|line| line.strip_prefix("HOSTNAME="));
    let offered = offered.filter_map(|name| Some(name.split('.').next()?.to_ascii_lowercase()));
    let offered = offered.filter(|name| name != "localhost").find_map(|name| name.parse().ok());
    Ok(offered.unwrap_or_else(|| hardware_name(&hardware::machine_ids())))
}

fn install(machine: &Machine, progress: &Progress, config: &NodeConfig) -> Result<Phase, String> {
    if let Some(image) = config.install.image.as_ref().filter(|image| **image != machine.version)
        && progress.upload.is_none()
    {
        return Err(format!(
            "waits for {image} of machine.install.image, which `musterctl apply-config` sends"
        ));
    }
    let disk = install::choose_here(config)?;
    // It may have appeared only now.
    if install::is_installed(&disk) && !progress.is_adopted {
        return Ok(hand_over(&disk.path));
    }
    announce(machine, format!("installs itself on {}", disk.summary()));
    let installed = install::install(&disk, progress.upload.as_deref(), config, &machine.seed());
    Ok(installed.map_or_else(
        |why| Phase::Failed(format!("cannot install itself: {why}")),
        |()| hand_over(&disk.path),
    ))
}

fn start(machine: &Machine, system: &SystemDisk, config: &NodeConfig) -> Result<Phase, String> {
    stored::write(stored::NAME, config.name.as_str())?;
    rustix::system::sethostname(config.name.as_str().as_bytes()).cannot("set the host name")?;
    if !is_member() && guard::wanted_arguments() != entries::booted_arguments() {
        guard::synchronize(system.booted, guard::wanted_arguments(), false)?;
        return Ok(Phase::MustReboot("the kernel gets its arguments".to_owned()));
    }
    if machine.seed().former_token == Some(token_id(config)) {
        stored::write(stored::JOIN_ONLY, "")?;
    } else {
        remove_file(stored::path(stored::JOIN_ONLY))?;
    }
    host::apply_live(&config.host)?;
    let problems = host::apply_at_boot(&config.host)?;
    if let Some((path, why)) = problems.first_key_value().filter(|_| !is_member()) {
        return Ok(Phase::Failed(format!("{path}: {why}")));
    }
    let slot = format!("{}={}\n", muster_boot::IMAGE_SLOT, system.booted);
    write_file(run_file("slot"), slot, PRIVATE_MODE)?;
    if !Path::new(STATUS).exists() {
        write_file(STATUS, "", PRIVATE_MODE)?;
    }
    run_program("systemctl", &["start", "--no-block", "musterd"])?;
    machine.report().port = config.network.port;
    Ok(Phase::Started)
}

/// Passes on what `musterctl os recover-admin` has left on the disk.
fn consent_to_new_admin() {
    let (path, text) =
        (stored::path(stored::NEW_ADMIN), read_text(stored::path(stored::NEW_ADMIN)));
    let Some((key, name)) = text.split_once(' ') else { return };
    let end = Instant::now() + CONSENT_TIMEOUT;
    let outcome = loop {
        sleep(5 * INTERVAL);
        match run_program("musterd", &["operator", "reset", &format!("--operator={name}"), key]) {
            Ok(_) => break "has consented to the new admin".to_owned(),
            Err(why) if Instant::now() > end => break why,
            Err(_) => {}
        }
    };
    log(&outcome);
    show(&outcome);
    remove_file(path).unwrap_or_else(|why| log(&why));
}

fn screen(machine: &Machine) -> String {
    let Report { name, state, is_in_maintenance, .. } = machine.report().clone();
    let addresses = console_addresses();
    let addresses =
        if addresses.is_empty() { "only link-local ones".to_owned() } else { addresses.join(", ") };
    let name = name.map_or_else(|| "none yet".to_owned(), |name| name.to_string());
    let from = machine
        .system
        .as_ref()
        .map_or_else(|| "live".to_owned(), |system| format!("slot {}", system.booted));
    let code = is_in_maintenance
        .then(|| format!("\n  code       {}   maintenance mode: musterctl discover", machine.code));
    format!(
        "Muster OS {} ({from})\n  name       {name}\n  addresses  {addresses}\n  state      {state}{}",
        machine.version,
        code.unwrap_or_default()
    )
}
