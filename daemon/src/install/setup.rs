//! `musterd install`: checks first, then writes what differs, and restarts a member only when asked to.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use muster_config::{NodeConfig, is_scrubbed};
use muster_files::PRIVATE_MODE;
use muster_types::Role;
use muster_types::error::chain;

use super::binaries::{NODE_PREFIX, PackageBinaries};
use super::ownership::{self, STATE_DIR_FILE};
use super::progress;
use super::staging::StagedChanges;
use super::sysctls::{NodeSysctls, SYSCTL_FILE};
use super::systemd::{InstallLock, SERVICE, ServiceState, systemctl};
use super::units::{KUBERNETES_FILE, PODS_FILE, SERVICE_FILE, UnitSettings};
use super::versions;
use crate::config::worker_file::{SOURCE_FILE, scrub_copy, without_secrets};
use crate::machine::node_paths::DEFAULT_CONFIG;
use crate::machine::state_dir::StateDir;
use crate::pki::imported_authorities;
use crate::process::fatal::FatalError;
use crate::startup::args::{Args, InstallOptions};
use crate::startup::prepare::{self, CheckedStartup, ConfigFile, Mount, StartupBlocker, real_path};

/// Least room for the state of a new node, in MiB. etcd alone allocates 122 for its log.
const MIN_FREE_MIB: u64 = 256;

/// Installs and starts the node. `say` shows progress. Returns the last line for the operator.
pub fn install(
    args: &Args,
    options: &InstallOptions,
    say: &dyn Fn(&str),
) -> Result<String, FatalError> {
    let lock = InstallLock::acquire("install")?;
    let node = Args {
        name: options.name.clone().or(args.name.clone()),
        address: options.address.or(args.address),
        restore_etcd: options.restore_etcd.clone().or(args.restore_etcd.clone()),
        check: true,
        ..args.clone()
    };
    let file = ConfigFile::read_source(&args.config)?;
    let checked = prepare::check_file(node.clone(), &file).map_err(StartupBlocker::into_fatal)?;
    let is_member = ownership::check_cluster(&node, &checked)?;
    ownership::check_files()?;
    checked.check_machine()?;
    let is_running = ServiceState::query()?.is_running;
    if !is_running {
        StateDir::check_not_in_use(checked.state_dir())?;
    }
    if !is_member {
        check_room(checked.state_dir())?;
    }
    let files = node_files(&node, &checked, node_file(&checked, &file, is_member))?;
    let source = source_with_secrets(&args.config, &checked, &file);
    let binaries = new_binaries(is_member && !options.replace_binaries, say)?;
    check_prefix(binaries.as_ref())?;
    if let Some(binaries) = binaries.as_ref().filter(|_| is_member) {
        if is_running {
            versions::check_running(binaries, &checked)?;
        }
        versions::check_not_older(binaries, &checked)?;
    }
    checked.log_warnings();
    if args.check {
        return Ok("configuration and machine checks passed".to_owned());
    }

    let was_installed = is_member && Path::new(SERVICE_FILE).exists();
    let config = checked.config();
    let sysctls = NodeSysctls::of_machine(config.network.port, config.kubernetes.is_some());
    let stage = || {
        let mut changes = StagedChanges::default();
        changes.directory(checked.state_dir(), 0o700)?;
        let mut needs_restart = lock.needs_restart() || binaries.is_some();
        for (path, text) in &files {
            let mode = if *path == DEFAULT_CONFIG { PRIVATE_MODE } else { 0o644 };
            needs_restart |= changes.file(Path::new(path), text.as_deref(), mode)?;
        }
        if let Some(path) = &source {
            changes.file(Path::new(SOURCE_FILE), Some(&format!("{}\n", path.display())), 0o644)?;
        }
        let has_new_sysctls = changes.file(Path::new(SYSCTL_FILE), Some(&sysctls.file()), 0o644)?;
        if let Some(binaries) = &binaries {
            binaries.copy_to(&changes.tree(Path::new(NODE_PREFIX))?)?;
        }
        lock.set_needs_restart(needs_restart)?;
        Ok((changes, has_new_sysctls))
    };
    let (changes, has_new_sysctls) = stage().map_err(write_error("nothing was changed"))?;
    changes.commit().map_err(write_error("the installation is incomplete"))?;
    if has_new_sysctls {
        sysctls.apply().iter().for_each(|warning| say(warning));
    }

    if let Err(error) = start(config, options, is_running, is_member, &lock, say) {
        say(progress::after_failure(was_installed)?);
        return Err(error);
    }
    drop(lock);
    let followed = progress::follow(options.wait, was_installed, say);
    if let Some(path) = source.as_ref().filter(|_| config.role == Role::Worker) {
        say(&scrub_source(path, checked.state_dir()));
    }
    followed.map(|line| with_next_step(line, config, is_member))
}

fn with_next_step(line: String, config: &NodeConfig, was_member: bool) -> String {
    if was_member || config.cluster.rebuild_of.is_none() {
        return line;
    }
    format!(
        "{line}\nunless the cluster has its backup already: install the other machines, then `musterctl restore`"
    )
}

/// Deletes the secrets from the file that a worker was installed with. Returns the line for the operator.
fn scrub_source(path: &Path, state_dir: &Path) -> String {
    // Until the join, a repetition of this command needs the file.
    let has_joined = StateDir::membership_in(state_dir).exists();
    let shown = path.display();
    if has_joined && scrub_copy(path).is_ok() {
        format!("deleted the secrets that this worker does not need from {shown}")
    } else {
        format!(
            "delete {shown} from this machine: it has secrets of the control plane, and the worker has its own copy"
        )
    }
}

/// Enables the service, and starts it unless that would restart a member unasked.
fn start(
    config: &NodeConfig,
    options: &InstallOptions,
    is_running: bool,
    is_member: bool,
    lock: &InstallLock,
    say: &dyn Fn(&str),
) -> Result<(), FatalError> {
    // It also reloads the units.
    systemctl(&["enable", SERVICE])?;
    if is_running && !lock.needs_restart() {
        say("nothing has changed, so the node is not restarted");
    } else if is_running && is_member && !options.restart && !options.replace_binaries {
        // The same command may be running on every control-plane node.
        say(&format!(
            "the config or the service has changed, and takes effect at the next start; this member is not \
             restarted\ntry: `musterctl node can-go {}`, then repeat this command with --restart",
            config.name
        ));
    } else {
        let verb = if is_running { "restarting" } else { "starting" };
        say(&format!(
            "{verb} the {} node {} of the cluster {}",
            config.role, config.name, config.cluster.name
        ));
        systemctl(&["restart", SERVICE])?;
        lock.set_needs_restart(false).map_err(write_error("the node runs"))?;
    }
    Ok(())
}

/// Returns the text of the node's `node.yaml`. A worker that has deleted its secrets does not get them again.
fn node_file(checked: &CheckedStartup, file: &ConfigFile, is_member: bool) -> String {
    let has_scrubbed = is_member
        && checked.config().role == Role::Worker
        && fs::read_to_string(DEFAULT_CONFIG).is_ok_and(|text| is_scrubbed(&text));
    let scrubbed = without_secrets(file.text()).filter(|_| has_scrubbed);
    scrubbed.map_or_else(|| file.text().to_owned(), |text| text.to_string())
}

/// Returns the path of the given file, if it leaves secrets on a worker's disk, or keys of CAs on any node's.
fn source_with_secrets(
    given: &Path,
    checked: &CheckedStartup,
    file: &ConfigFile,
) -> Option<PathBuf> {
    let has_secrets = checked.config().role == Role::Worker
        && without_secrets(file.text()).is_some()
        || imported_authorities::has_any(checked.config());
    let path = fs::canonicalize(given).ok().filter(|_| has_secrets)?;
    (path.is_file() && path != Path::new(DEFAULT_CONFIG)).then_some(path)
}

/// Returns the files whose change needs a restart, with `None` for one that must not exist.
fn node_files(
    args: &Args,
    checked: &CheckedStartup,
    node_file: String,
) -> Result<[(&'static str, Option<String>); 5], FatalError> {
    let (config, state_dir) = (checked.config(), checked.state_dir());
    let (audit_file, etcd) = (config.audit.file.as_deref(), config.etcd.binary.as_deref());
    let units = UnitSettings { args, state_dir, audit_file, etcd, resolve: real_path };
    let (kubernetes, pods) =
        config.kubernetes.is_some().then(|| units.kubernetes()).transpose()?.unzip();
    Ok([
        (DEFAULT_CONFIG, Some(node_file)),
        (STATE_DIR_FILE, Some(format!("{}\n", state_dir.display()))),
        (KUBERNETES_FILE, kubernetes),
        (PODS_FILE, pods),
        (SERVICE_FILE, Some(units.service()?)),
    ])
}

/// Returns the package's binaries if they are to replace the node's.
fn new_binaries(
    keeps_own: bool,
    say: &dyn Fn(&str),
) -> Result<Option<PackageBinaries>, FatalError> {
    let package = env::current_exe().and_then(|musterd| PackageBinaries::next_to(&musterd));
    let package = package.map_err(|error| {
        FatalError::Machine(format!(
            "cannot read the binaries next to musterd: {error}; install the whole package"
        ))
    })?;
    let prefix = Path::new(NODE_PREFIX);
    if package.are_in(prefix) {
        return Ok(None);
    }
    if keeps_own && prefix.exists() {
        say("the package has other binaries than the node, which keeps its own; upgrade with \
             `musterctl upgrade --image`, or add --replace-binaries");
        return Ok(None);
    }
    Ok(Some(package))
}

/// Refuses a file system that cannot take or run the node's binaries. `new`: those that are to be copied.
fn check_prefix(new: Option<&PackageBinaries>) -> Result<(), FatalError> {
    let prefix = Path::new(NODE_PREFIX);
    let Some(mount) = Mount::of(prefix) else { return Ok(()) };
    let refuse = |fault: &str, remedy: &str| {
        let point = mount.point.display();
        format!(
            "the node runs from {NODE_PREFIX}, and {point} {fault}; nothing was changed\n{remedy}, then repeat this command"
        )
    };
    let remount = |option| {
        format!("run `mount -o remount,{option} {}`, correct /etc/fstab", mount.point.display())
    };
    match new.map(|binaries| binaries.size_at(prefix)) {
        _ if !mount.allows_programs => {
            Err(FatalError::Machine(refuse("is mounted with noexec", &remount("exec"))))
        }
        Some(_) if mount.is_read_only => {
            Err(FatalError::Machine(refuse("is mounted read-only", &remount("rw"))))
        }
        Some(needed) if needed > mount.free_mib => {
            let fault = format!("has {} MiB free of the {needed} that it needs", mount.free_mib);
            Err(FatalError::Missing(refuse(&fault, "make room")))
        }
        _ => Ok(()),
    }
}

fn check_room(state_dir: &Path) -> Result<(), FatalError> {
    match Mount::of(state_dir).map(|mount| mount.free_mib) {
        Some(free) if free < MIN_FREE_MIB => Err(FatalError::StateUnavailable {
            path: state_dir.to_owned(),
            problem: format!(
                "its disk has {free} MiB free, and a node needs at least {MIN_FREE_MIB}; make room, or set \
                 machine.stateDir"
            ),
        }),
        _ => Ok(()),
    }
}

fn write_error(consequence: &str) -> impl Fn(io::Error) -> FatalError {
    move |error| {
        FatalError::Missing(format!(
            "cannot install: {}; {consequence}\nmake room or correct the cause, then repeat this command",
            chain(&error)
        ))
    }
}
