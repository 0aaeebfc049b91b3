//! Keeps `--replace-binaries` from taking a member back to an older program. Another `musterd` ends the release that the
//! node has switched to, so the programs of that release are replaced too.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use muster_boot::{BootSlot, MUSTERD, SlotDirectory};
use muster_kubernetes::host::KubernetesHost;
use muster_types::kubernetes::{CONTAINERD, KUBELET};
use muster_units::units::ProgramVersion;

use super::binaries::{NODE_PREFIX, PackageBinaries};
use crate::process::fatal::FatalError;
use crate::startup::prepare::CheckedStartup;

/// Refuses a package with which the node would run an older version of a program.
pub(super) fn check(package: &PackageBinaries, checked: &CheckedStartup) -> Result<(), FatalError> {
    let (config, slots) = (checked.config(), SlotDirectory::of(checked.state_dir()));
    let good = slots.read().map_or(BootSlot::Installed, |record| record.good());
    let in_slot = |name: &str| {
        Some(slots.program(good, name)).filter(|path| good != BootSlot::Installed && path.is_file())
    };
    let mut programs = vec![(MUSTERD, package.musterd().to_owned())];
    programs.extend(config.etcd.binary.clone().map(|path| ("etcd", path)));
    // The node keeps the Kubernetes and the runtime of its release until newer ones are installed.
    if let Some(kubernetes) = config.kubernetes.as_ref().filter(|_| in_slot(KUBELET).is_none()) {
        let host = KubernetesHost::inspect(&kubernetes.binaries, checked.state_dir())
            .with_cri_socket(kubernetes.cri_socket.clone());
        let runtime = [CONTAINERD, "runc"].into_iter().filter(|_| host.runs(CONTAINERD));
        programs.extend(runtime.chain([KUBELET]).map(|name| (name, host.installed_program(name))));
    }
    let older = programs.iter().filter_map(|(name, next): &(&str, PathBuf)| {
        let own = || Some(Path::new(NODE_PREFIX).join(package.name_of(next)?));
        let (present, next_version) = (version(&in_slot(name).or_else(own)?)?, version(next)?);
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

fn version(program: &Path) -> Option<ProgramVersion> {
    let output = Command::new(program).arg("--version").stdin(Stdio::null()).output().ok()?;
    ProgramVersion::find(&String::from_utf8_lossy(&output.stdout))
}
