//! Machines in namespaces, for a local cluster with Kubernetes.
//!
//! `network.sh` connects them, and `deploy/kubernetes/machine.sh` gives each its processes, mounts and cgroups.

use std::env;
use std::fs::{self, File, Permissions};
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::bridge::{
    Bridge, MachineError, NETWORK_SCRIPT, foreign_owner, host_problems, output_of,
};
use super::process::{ProcessError, ProcessIdentity};
use super::program::NodePrograms;
use crate::files::{self, FileError};

const MACHINE_SCRIPT: &str = include_str!("../../../deploy/kubernetes/machine.sh");

/// Directory of the programs of Kubernetes on a machine.
pub(crate) const PROGRAMS_DIR: &str = "/run/kubernetes";

/// State directory of `musterd`, below a machine's root or its disk.
pub(super) const STATE_DIR: &str = "var/lib/muster";

/// Directories in which a machine sees no file of the real one.
const OWN_DIRS: [&str; 3] = ["/run", "/var/lib", "/var/log"];

/// Programs that the scripts run, each with its Debian package. `musterd --check` reports those of a node.
const TOOLS: [(&str, &str); 6] = [
    ("bash", "bash"),
    ("ip", "iproute2"),
    ("mount", "mount"),
    ("findmnt", "util-linux"),
    ("nsenter", "util-linux"),
    ("unshare", "util-linux"),
];

/// Gives a machine its host name and a boot id of its own, and runs its program. A reboot or a reset of a node waits for
/// another boot id.
const NEW_BOOT: &str = r#"echo "$0" >/proc/sys/kernel/hostname
cd /proc/sys/kernel/random; cat uuid >/run/boot_id; mount --bind /run/boot_id boot_id
cd "$OLDPWD"; exec "$@""#;

/// The part of a cluster's record that only a cluster with Kubernetes has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LocalMachinesRecord {
    /// Directory of the programs of Kubernetes on the real machine.
    pub(crate) programs: PathBuf,
    #[serde(default)]
    pub(crate) bridge: Bridge,
}

impl LocalMachinesRecord {
    pub(super) fn script(cluster: &Path) -> PathBuf {
        cluster.join("machine.sh")
    }

    /// Fails with all reasons why the scripts cannot run. `needed`: the other paths that a node must see.
    pub(crate) fn check_host(&self, cluster: &Path, needed: &[&Path]) -> Result<(), MachineError> {
        let mut problems = host_problems(cluster, &TOOLS);
        let programs = self.programs.display();
        match fs::metadata(&self.programs).ok().filter(fs::Metadata::is_dir) {
            None => problems.push(format!(
                "{programs} is no directory: `musterctl components fetch {programs}` creates it"
            )),
            Some(found) if found.permissions().mode() & 0o001 == 0 => problems.push(format!(
                "the users of the control plane cannot enter {programs}: chmod -R a+rX {programs}"
            )),
            Some(found) if found.mode() & 0o002 != 0 => {
                problems
                    .push(format!("any user can replace the programs: chmod -R o-w {programs}"));
            }
            Some(_) => {}
        }
        for path in needed.iter().copied().chain([cluster, self.programs.as_path()]) {
            if let Some(own) = OWN_DIRS.iter().find(|own| path.starts_with(own)) {
                let path = path.display();
                problems.push(format!("each node has its own {own}: use another path than {path}"));
            }
        }
        if cluster.starts_with("/opt") {
            let path = cluster.display();
            problems.push(format!("each node has its own /opt: use another path than {path}"));
        }
        if problems.is_empty() { Ok(()) } else { Err(MachineError::Unfit(problems)) }
    }

    /// Runs `musterd --check` for a control-plane node with this `node.yaml`. Leaves nothing behind.
    pub(crate) fn check_node(
        &self,
        programs: &NodePrograms,
        config: &str,
        address: IpAddr,
    ) -> Result<(), MachineError> {
        let temporary = tempfile::tempdir().map_err(|e| FileError::Write(env::temp_dir(), e))?;
        let file = temporary.path().join("node.yaml");
        files::replace(&file, config.as_bytes())?;
        let address = address.to_string();
        let mut command = Command::new("unshare");
        command.args(in_namespaces("check")).arg(&self.programs).arg(&address);
        command.arg(programs.musterd()).args(["--check", "--name", "cp-1", "--address", &address]);
        command.arg("--config").arg(file).args(["--state-dir", "/run/state"]);
        output_of(&mut command).map(drop).map_err(|output| {
            // Warnings about the temporary directory may come first.
            let report = output.split_once("musterd: ").map_or(&*output, |(_, report)| report);
            let report = report.replace("this machine cannot run Kubernetes:\n", "");
            let report = report.replace(PROGRAMS_DIR, &self.programs.display().to_string());
            MachineError::Unfit(report.lines().map(|line| line.trim().to_owned()).collect())
        })
    }

    /// Writes the script of the machines.
    pub(super) fn write_script(cluster: &Path) -> Result<(), MachineError> {
        // Another user may have created it since the check.
        if let Some(problem) = foreign_owner(cluster) {
            return Err(MachineError::Unfit(vec![problem]));
        }
        let script = Self::script(cluster);
        files::replace(&script, MACHINE_SCRIPT.as_bytes())?;
        let mode = Permissions::from_mode(0o700);
        Ok(fs::set_permissions(&script, mode).map_err(|e| FileError::Write(script, e))?)
    }

    /// Starts a machine that runs a program, with its files in the directory `disk`.
    pub(super) fn start(
        &self,
        (cluster, disk): (&Path, &Path),
        (name, address): (&str, IpAddr),
        (program, arguments): (&Path, Vec<String>),
        log: &File,
    ) -> Result<ProcessIdentity, ProcessError> {
        let mut all = in_namespaces("node").map(str::to_owned).to_vec();
        all.extend([self.bridge.id(), address.to_string()]);
        let paths = [&Self::script(cluster), disk, &self.programs];
        all.extend(paths.map(|path| path.display().to_string()));
        all.extend(["sh", "-ec", NEW_BOOT, name].map(str::to_owned));
        all.push(program.display().to_string());
        all.extend(arguments);
        ProcessIdentity::start(Path::new("unshare"), &all, log)
    }
}

/// Removes the cgroups of those of these machines that have ended. Needs no file of the cluster.
pub(super) fn remove_cgroups(machines: &[ProcessIdentity]) -> Result<(), MachineError> {
    if machines.is_empty() {
        return Ok(());
    }
    let mut command = Command::new("unshare");
    command.args(["--mount", "bash", "-c", MACHINE_SCRIPT, "machine.sh", "--outside", "--clean"]);
    command.args(machines.iter().map(|machine| machine.pid.to_string()));
    let action = "remove the cgroups of the nodes";
    output_of(&mut command).map(drop).map_err(|output| MachineError::Script { action, output })
}

/// Arguments of `unshare` for a part of `network.sh`.
fn in_namespaces(part: &str) -> [&str; 8] {
    ["--net", "--uts", "--mount", "bash", "-c", NETWORK_SCRIPT, "network.sh", part]
}
