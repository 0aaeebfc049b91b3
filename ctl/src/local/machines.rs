//! Machines in namespaces, for a local cluster with Kubernetes.
//!
//! `network.sh` connects them, and `deploy/kubernetes/machine.sh` gives each its processes, mounts and cgroups.

use std::env;
use std::fs::{self, File, Permissions};
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use muster_types::Subnet;
use serde::{Deserialize, Serialize};

use super::addresses::{AddressBlock, parse_destination};
use super::process::{GRACE_PERIOD, ProcessError, ProcessIdentity};
use super::program::NodePrograms;
use crate::files::{self, FileError};

const NETWORK_SCRIPT: &str = include_str!("network.sh");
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

/// Error of checking, connecting or removing machines.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MachineError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error("cannot run a local cluster with Kubernetes:\n  {}\nnothing was changed", .0.join("\n  "))]
    Unfit(Vec<String>),
    #[error("cannot {action}: {output}")]
    Script { action: &'static str, output: String },
    #[error(
        "this machine has a route to every private subnet\ntry: the command in `unshare --net`"
    )]
    NoSubnet,
    #[error(
        "cannot use {0}: this machine now has another route to it\n\
         try: `ip route show table all`, and stop that network"
    )]
    SubnetInUse(AddressBlock),
}

/// Gives a machine a boot id of its own, and runs its program. A reboot or a reset of a node waits for another one.
const NEW_BOOT: &str = r#"cd /proc/sys/kernel/random; cat uuid >/run/boot_id; mount --bind /run/boot_id boot_id
cd "$OLDPWD"; exec "$@""#;

/// The part of a cluster's record that only a cluster with Kubernetes has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LocalMachinesRecord {
    /// Directory of the programs of Kubernetes on the real machine.
    pub(crate) programs: PathBuf,
    /// Process that holds the network namespace of the bridge. None until it is started.
    #[serde(default)]
    pub(crate) bridge: Option<ProcessIdentity>,
}

impl LocalMachinesRecord {
    pub(super) fn script(cluster: &Path) -> PathBuf {
        cluster.join("machine.sh")
    }

    /// Fails with all reasons why the scripts cannot run. `needed`: the other paths that a node must see.
    pub(crate) fn check_host(&self, cluster: &Path, needed: &[&Path]) -> Result<(), MachineError> {
        let mut problems = Vec::from_iter(foreign_owner(cluster));
        if !rustix::process::geteuid().is_root() {
            problems.push("it needs root: run the command in a shell of `sudo -i`".to_owned());
        }
        let mut path: Vec<_> = env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
        path.extend(["/usr/sbin".into(), "/sbin".into()]);
        for (tool, package) in TOOLS {
            if !path.iter().any(|directory| directory.join(tool).is_file()) {
                problems.push(format!("the machine lacks {tool} (Debian: apt install {package})"));
            }
        }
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
        command.arg("--config").arg(file).arg("--state-dir").arg(temporary.path().join("state"));
        output_of(&mut command).map(drop).map_err(|output| {
            // Warnings about the temporary directory may come first.
            let report = output.split_once("musterd: ").map_or(&*output, |(_, report)| report);
            let report = report.replace("this machine cannot run Kubernetes:\n", "");
            let report = report.replace(PROGRAMS_DIR, &self.programs.display().to_string());
            MachineError::Unfit(report.lines().map(|line| line.trim().to_owned()).collect())
        })
    }

    /// Starts the process that holds the bridge's namespace. Fails if the block is no longer free.
    pub(super) fn start_bridge(&mut self, block: AddressBlock) -> Result<(), MachineError> {
        if routes()?.iter().any(|route| block.overlaps(*route)) {
            return Err(MachineError::SubnetInUse(block));
        }
        let null = Path::new("/dev/null");
        let null = File::create(null).map_err(|e| FileError::Write(null.to_owned(), e))?;
        let arguments = ["--net", "sleep", "infinity"].map(str::to_owned);
        self.bridge = Some(ProcessIdentity::start(Path::new("unshare"), &arguments, &null)?);
        Ok(())
    }

    /// Creates the bridge and the caller's link to it, and writes the script of the machines.
    pub(super) fn connect(&self, cluster: &Path, block: AddressBlock) -> Result<(), MachineError> {
        // Another user may have created it since the check.
        if let Some(problem) = foreign_owner(cluster) {
            return Err(MachineError::Unfit(vec![problem]));
        }
        let script = Self::script(cluster);
        files::replace(&script, MACHINE_SCRIPT.as_bytes())?;
        fs::set_permissions(&script, Permissions::from_mode(0o700))
            .map_err(|e| FileError::Write(script, e))?;
        let (link, address) = (block.link_name(), block.caller().to_string());
        network("create the network", &["connect", &self.bridge_id(), &link, &address]).map(drop)
    }

    /// Removes the caller's link and the bridge.
    pub(super) async fn stop_bridge(&self) -> Result<(), MachineError> {
        if let Some(bridge) = self.bridge.as_ref().filter(|bridge| bridge.is_alive()) {
            network("remove the network", &["disconnect", &self.bridge_id()])?;
            bridge.stop(GRACE_PERIOD).await?;
        }
        Ok(())
    }

    fn bridge_id(&self) -> String {
        self.bridge.as_ref().map(|bridge| bridge.pid.to_string()).unwrap_or_default()
    }

    /// Starts a machine that runs a program, with its files in the directory `disk`.
    pub(super) fn start(
        &self,
        (cluster, disk): (&Path, &Path),
        address: IpAddr,
        (program, arguments): (&Path, Vec<String>),
        log: &File,
    ) -> Result<ProcessIdentity, ProcessError> {
        let mut all = in_namespaces("node").map(str::to_owned).to_vec();
        all.extend([self.bridge_id(), address.to_string()]);
        let paths = [&Self::script(cluster), disk, &self.programs];
        all.extend(paths.map(|path| path.display().to_string()));
        all.extend(["sh", "-ec", NEW_BOOT, "sh"].map(str::to_owned));
        all.push(program.display().to_string());
        all.extend(arguments);
        ProcessIdentity::start(Path::new("unshare"), &all, log)
    }
}

/// Describes a directory on the way to the cluster's in which another user could replace what root runs.
fn foreign_owner(cluster: &Path) -> Option<String> {
    let caller = env::var("SUDO_UID").ok().and_then(|id| id.parse().ok());
    let is_foreign = |path: &&Path| {
        [fs::symlink_metadata(path), fs::metadata(path)].into_iter().flatten().any(|found| {
            let is_sticky = found.mode() & 0o1000 != 0 && *path != cluster;
            let is_open = found.is_dir() && found.mode() & 0o002 != 0 && !is_sticky;
            is_open || found.uid() != 0 && Some(found.uid()) != caller
        })
    };
    let found = cluster.ancestors().find(is_foreign)?;
    Some(format!("another user can change {}: use another --dir", found.display()))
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

/// Finds a private block outside of `routes` and `taken`.
pub(crate) fn find_block(
    mut routes: Vec<Subnet>,
    taken: impl Iterator<Item = String>,
) -> Result<AddressBlock, MachineError> {
    routes.extend(taken.filter_map(|block| parse_destination(&block)));
    AddressBlock::find_private(&routes, rand::random()).ok_or(MachineError::NoSubnet)
}

/// Returns the destinations of this machine's routes, except the default one.
pub(crate) fn routes() -> Result<Vec<Subnet>, MachineError> {
    let action = "list the routes";
    let routes: Vec<serde_json::Value> = serde_json::from_str(&network(action, &["routes"])?)
        .map_err(|error| MachineError::Script { action, output: error.to_string() })?;
    Ok(routes.iter().filter_map(|route| parse_destination(route["dst"].as_str()?)).collect())
}

/// Arguments of `unshare` for a part of `network.sh`.
fn in_namespaces(part: &str) -> [&str; 7] {
    ["--net", "--mount", "bash", "-c", NETWORK_SCRIPT, "network.sh", part]
}

/// Runs a part of `network.sh` in the caller's namespaces.
fn network(action: &'static str, arguments: &[&str]) -> Result<String, MachineError> {
    output_of(Command::new("bash").args(["-c", NETWORK_SCRIPT, "network.sh"]).args(arguments))
        .map_err(|output| MachineError::Script { action, output })
}

/// Runs a command, and returns its standard output. The error is its standard error.
fn output_of(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    match (output.status.success(), text(&output.stderr)) {
        (true, _) => Ok(text(&output.stdout)),
        (false, said) if said.is_empty() => Err(output.status.to_string()),
        (false, said) => Err(said),
    }
}
