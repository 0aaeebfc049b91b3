//! `musterd uninstall`: undoes `install`. Each step can be repeated.

use std::path::Path;
use std::{fs, io};

use muster_files::parent;
use rustix::process::{Pid, Signal, kill_process};

use super::binaries::NODE_PREFIX;
use super::ownership::{self, GENERATED_FILES, STATE_DIR_FILE};
use super::pod_data;
use super::staging::{at, ignore_missing};
use super::systemd::{InstallLock, SERVICE, systemctl};
use super::units::{KUBERNETES_FILE, PODS_FILE, SERVICE_FILE};
use crate::config::worker_file::SOURCE_FILE;
use crate::machine::last_start;
use crate::machine::membership_file::NodeMembership;
use crate::machine::node_paths::DEFAULT_CONFIG;
use crate::machine::state_dir::StateDir;
use crate::membership::node_reset;
use crate::process::fatal::FatalError;
use crate::startup::args::Args;
use crate::startup::prepare;

/// kubelet's parent of all containers.
const PODS_SLICE: &str = "kubepods.slice";

/// The processes in containerd's cgroup, with cgroup v2 and with v1. It is outside of the service's.
const CONTAINERD_PROCESSES: [&str; 2] = [
    "/sys/fs/cgroup/muster/containerd/cgroup.procs",
    "/sys/fs/cgroup/pids/muster/containerd/cgroup.procs",
];

/// Stops the node and removes its service; with `purge` also its data. Returns the text for the operator.
pub fn uninstall(args: &Args, purge: bool) -> Result<String, FatalError> {
    if args.check {
        return Err(FatalError::Machine("`uninstall` has no --check".to_owned()));
    }
    let _lock = InstallLock::acquire("uninstall")?;
    ownership::check_files()?;
    let installed = ownership::installed_state_dir(args);
    let is_recorded = Path::new(STATE_DIR_FILE).exists();
    let names_other_state = is_recorded && args.state_dir.is_some() && args.state_dir != installed;
    if names_other_state || args.config != Path::new(DEFAULT_CONFIG) {
        return Err(FatalError::Machine(
            "`uninstall` removes the installed node, and --config or --state-dir names another; nothing was \
             changed\nomit that option"
                .to_owned(),
        ));
    }
    let state_dir = args.state_dir.clone().or(installed);
    let state_dir = state_dir.filter(|path| path.exists());
    let (is_installed, has_pods) =
        (Path::new(SERVICE_FILE).exists(), Path::new(PODS_FILE).exists());
    if let Some(path) = state_dir.as_deref().filter(|_| purge) {
        check_purge(path, is_installed)?;
    }
    if is_installed {
        systemctl(&["disable", "--now", SERVICE])?;
        if has_pods {
            systemctl(&["stop", PODS_SLICE])?;
            kill_shims();
            muster_kubernetes::removal::remove_filters();
        }
        // It fails for a unit that systemd has forgotten.
        systemctl(&["reset-failed", SERVICE]).ok();
    }
    remove_service().map_err(|error| failed(&error))?;
    systemctl(&["daemon-reload"])?;

    let mut lines =
        vec![if is_installed { "uninstalled" } else { "no service is installed" }.to_owned()];
    if purge {
        lines.extend(delete_data(args, state_dir.as_deref())?);
    } else if let Some(path) = &state_dir {
        lines.push(format!(
            "kept {DEFAULT_CONFIG} and {}, with the node's keys: `musterd install` continues with them, and \
             `musterd uninstall --purge` deletes them",
            path.display()
        ));
    }
    lines.extend(
        has_pods.then(|| "reboot to clear the pods' mounts, links and firewall rules".to_owned()),
    );
    Ok(lines.join("\n"))
}

/// Refuses to delete what is no longer this node's.
fn check_purge(state_dir: &Path, is_installed: bool) -> Result<(), FatalError> {
    // The path may name another directory by now.
    StateDir::check_layout(state_dir)?;
    if !is_installed && StateDir::kubernetes_in(state_dir).exists() && pod_data::has_kubelet() {
        return Err(FatalError::Machine(format!(
            "a kubelet runs that is not the service's, and --purge would delete the files of its pods; nothing was \
             changed\nstop that kubelet, or delete {} and {DEFAULT_CONFIG} yourself",
            state_dir.display()
        )));
    }
    Ok(())
}

/// Deletes all files of a node that has stopped. Returns a line for the operator.
fn delete_data(args: &Args, state_dir: Option<&Path>) -> Result<Option<String>, FatalError> {
    state_dir.map_or(Ok(()), StateDir::check_not_in_use)?;
    let delete = || {
        if let Some(path) = prepare::audit_file(args, state_dir) {
            pod_data::delete_audit_file(&path)?;
        }
        if let Some(path) = state_dir {
            remember_token(path)?;
            // Otherwise the files of pods are those of another installation of Kubernetes.
            if StateDir::kubernetes_in(path).exists() {
                pod_data::unmount_all();
                pod_data::delete()?;
            }
            node_reset::erase(path)?;
            // A mount point or a link stays.
            fs::remove_dir(path).ok();
        }
        remove_files(&[DEFAULT_CONFIG, STATE_DIR_FILE, SOURCE_FILE, last_start::FILE])
    };
    delete().map_err(|error| failed(&error))?;
    // The administrator's hooks stay.
    fs::remove_dir(parent(Path::new(DEFAULT_CONFIG))).ok();
    Ok(state_dir.map(|path| {
        format!(
            "deleted the data in {}; if the cluster still lists this node, it needs `musterctl node remove`",
            path.display()
        )
    }))
}

/// Keeps a member from founding a second cluster when it is installed with the same file again.
fn remember_token(state_dir: &Path) -> io::Result<()> {
    let membership = NodeMembership::load(&StateDir::membership_in(state_dir)).ok().flatten();
    let Some(token) = membership.and_then(|membership| membership.token_id) else { return Ok(()) };
    let path = Path::new(node_reset::PURGED_TOKEN_FILE);
    fs::create_dir_all(parent(path))
        .and_then(|()| fs::write(path, format!("{token}\n")))
        .map_err(at(path))
}

/// Kills containerd's shims, which outlive it and their containers.
fn kill_shims() {
    for list in CONTAINERD_PROCESSES.iter().filter_map(|path| fs::read_to_string(path).ok()) {
        for pid in list.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)) {
            kill_process(pid, Signal::KILL).ok(); // it may have ended
        }
    }
}

fn remove_service() -> io::Result<()> {
    remove_files(&GENERATED_FILES)?;
    for drop_in in [KUBERNETES_FILE, PODS_FILE] {
        // The administrator's drop-ins stay.
        fs::remove_dir(parent(Path::new(drop_in))).ok();
    }
    ignore_missing(fs::remove_dir_all(NODE_PREFIX)).map_err(at(Path::new(NODE_PREFIX)))
}

fn remove_files(paths: &[&str]) -> io::Result<()> {
    paths
        .iter()
        .try_for_each(|path| ignore_missing(fs::remove_file(path)).map_err(at(Path::new(path))))
}

fn failed(error: &io::Error) -> FatalError {
    FatalError::Missing(format!(
        "cannot uninstall: {error}\ncorrect the cause, then repeat this command"
    ))
}
