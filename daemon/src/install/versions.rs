//! Keeps `--replace-binaries` from taking a member back to an older program, or past a version that it must not skip.
//! Another `musterd` ends the release that the node has switched to, so the programs of that release are replaced too.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use muster_boot::{BootSlot, MUSTERD, SlotDirectory};
use muster_kubernetes::host::KubernetesHost;
use muster_release::version_rules::OLDEST_PEER;
use muster_types::kubernetes::{CONTAINERD, KUBELET};
use muster_units::units::ProgramVersion;

use super::binaries::{NODE_PREFIX, PackageBinaries};
use crate::process::fatal::FatalError;
use crate::startup::prepare::CheckedStartup;

/// Refuses to replace a running `musterd` that is too old for this one: its peers would run beside this version.
/// A stopped node is not checked, because the whole cluster may be stopped for the upgrade.
pub(super) fn check_running(
    package: &PackageBinaries,
    checked: &CheckedStartup,
) -> Result<(), FatalError> {
    match present_version(MUSTERD, package.musterd(), package, checked) {
        Some(running) if running < OLDEST_PEER => Err(FatalError::Machine(format!(
            "this node runs Muster {running}, which cannot run beside this version; nothing was changed\n\
             first upgrade all nodes to {OLDEST_PEER}; or stop musterd on all nodes, and then repeat this on each"
        ))),
        _ => Ok(()),
    }
}

/// Refuses a package with which the node would run an older version of a program.
pub(super) fn check_not_older(
    package: &PackageBinaries,
    checked: &CheckedStartup,
) -> Result<(), FatalError> {
    let config = checked.config();
    let mut programs = vec![(MUSTERD, package.musterd().to_owned())];
    programs.extend(config.etcd.binary.clone().map(|path| ("etcd", path)));
    // The node keeps the Kubernetes and the runtime of its release until newer ones are installed.
    if let Some(kubernetes) =
        config.kubernetes.as_ref().filter(|_| in_slot(KUBELET, checked).is_none())
    {
        let host = KubernetesHost::inspect(&kubernetes.binaries, checked.state_dir())
            .with_cri_socket(kubernetes.cri_socket.clone());
        let runtime = [CONTAINERD, "runc"].into_iter().filter(|_| host.runs(CONTAINERD));
        programs.extend(runtime.chain([KUBELET]).map(|name| (name, host.installed_program(name))));
    }
    let older = programs.iter().filter_map(|(name, next): &(&str, PathBuf)| {
        let present = present_version(name, next, package, checked)?;
        let next_version = version(next)?;
        (next_version < present)
            .then(|| format!("{name} from {present} to {next_version} ({})", next.display()))
    });
    let older: Vec<_> = older.collect();
    if older.is_empty() {
        return Ok(());
    }
    Err(FatalError::Machine(format!(
        "--replace-binaries would take this node back: {}; nothing was changed\ninstall a package that is as new as \
         the node; if node.yaml names other programs than the package's, set machine.kubernetes.binaries to bundled",
        older.join(", ")
    )))
}

/// Returns the version that the node has of the program `name`, which `next` would replace.
fn present_version(
    name: &str,
    next: &Path,
    package: &PackageBinaries,
    checked: &CheckedStartup,
) -> Option<ProgramVersion> {
    let installed = || Some(Path::new(NODE_PREFIX).join(package.name_of(next)?));
    version(&in_slot(name, checked).or_else(installed)?)
}

/// Returns the path of a program in the release that the node has switched to.
fn in_slot(name: &str, checked: &CheckedStartup) -> Option<PathBuf> {
    let slots = SlotDirectory::of(checked.state_dir());
    let good = slots.read().map_or(BootSlot::Installed, |record| record.good());
    Some(slots.program(good, name)).filter(|path| good != BootSlot::Installed && path.is_file())
}

fn version(program: &Path) -> Option<ProgramVersion> {
    let output = Command::new(program).arg("--version").stdin(Stdio::null()).output().ok()?;
    ProgramVersion::find(&String::from_utf8_lossy(&output.stdout))
}
