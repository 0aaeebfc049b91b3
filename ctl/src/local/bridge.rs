//! The network of machines in namespaces and of virtual machines: a bridge in a namespace of its own, made by
//! `network.sh`. It needs root.

use std::env;
use std::fs::{self, File};
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use muster_types::Subnet;
use serde::{Deserialize, Serialize};

use super::addresses::{AddressBlock, parse_destination};
use super::process::{GRACE_PERIOD, ProcessError, ProcessIdentity};
use crate::files::FileError;

pub(super) const NETWORK_SCRIPT: &str = include_str!("network.sh");

/// Error of checking, connecting or removing machines.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MachineError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error("cannot run a local cluster with Kubernetes:\n  {}\nnothing was changed", .0.join("\n  "))]
    Unfit(Vec<String>),
    #[error("cannot run a local cluster in QEMU:\n  {}\nnothing was changed", .0.join("\n  "))]
    UnfitForVms(Vec<String>),
    #[error("{} is missing\ntry: `musterctl cluster destroy`, and create the cluster again", .0.display())]
    Incomplete(PathBuf),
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

/// The process that holds the network namespace of the bridge. None until it is started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Bridge(pub(super) Option<ProcessIdentity>);

impl Bridge {
    /// Starts the process. Fails if the block is no longer free.
    pub(super) fn start(block: AddressBlock) -> Result<Self, MachineError> {
        if routes()?.iter().any(|route| block.overlaps(*route)) {
            return Err(MachineError::SubnetInUse(block));
        }
        let null = Path::new("/dev/null");
        let null = File::create(null).map_err(|e| FileError::Write(null.to_owned(), e))?;
        let arguments = ["--net", "sleep", "infinity"].map(str::to_owned);
        Ok(Self(Some(ProcessIdentity::start(Path::new("unshare"), &arguments, &null)?)))
    }

    /// Creates the bridge and the caller's link to it.
    pub(super) fn connect(&self, block: AddressBlock) -> Result<(), MachineError> {
        let (link, address) = (block.link_name(), block.caller().to_string());
        network("create the network", &["connect", &self.id(), &link, &address]).map(drop)
    }

    /// Lets no packet pass between the bridge and the node with this address, until the node's next start.
    pub(super) fn unplug(&self, address: IpAddr) -> Result<(), MachineError> {
        if self.is_alive() {
            network("disconnect the node", &["unplug", &self.id(), &address.to_string()])?;
        }
        Ok(())
    }

    /// Removes the caller's link and the bridge.
    pub(super) async fn stop(&self) -> Result<(), MachineError> {
        if let Some(process) = self.0.as_ref().filter(|process| process.is_alive()) {
            network("remove the network", &["disconnect", &self.id()])?;
            process.stop(GRACE_PERIOD).await?;
        }
        Ok(())
    }

    pub(super) fn is_alive(&self) -> bool {
        self.0.as_ref().is_some_and(ProcessIdentity::is_alive)
    }

    /// The argument `BRIDGE` of `network.sh`.
    pub(super) fn id(&self) -> String {
        self.0.as_ref().map_or_default(|process| process.pid.to_string())
    }
}

/// Returns the reasons why root cannot run these programs for a cluster. Each comes with its Debian package.
pub(super) fn host_problems(cluster: &Path, tools: &[(&str, &str)]) -> Vec<String> {
    let mut problems = Vec::from_iter(foreign_owner(cluster));
    if !rustix::process::geteuid().is_root() {
        problems.push("it needs root: run the command in a shell of `sudo -i`".to_owned());
    }
    let mut path: Vec<_> = env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
    path.extend(["/usr/sbin".into(), "/sbin".into()]);
    for (tool, package) in tools {
        if !path.iter().any(|directory| directory.join(tool).is_file()) {
            problems.push(format!("the machine lacks {tool} (Debian: apt install {package})"));
        }
    }
    problems
}

/// Describes a directory on the way to the cluster's in which another user could replace what root runs.
pub(super) fn foreign_owner(cluster: &Path) -> Option<String> {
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

/// Finds a private block outside of `routes` and `taken`: the preferred one, if it is free.
pub(crate) fn find_block(
    mut routes: Vec<Subnet>,
    taken: impl Iterator<Item = String>,
    preferred: Option<AddressBlock>,
) -> Result<AddressBlock, MachineError> {
    routes.extend(taken.filter_map(|block| parse_destination(&block)));
    let is_free = |block: &AddressBlock| !routes.iter().any(|route| block.overlaps(*route));
    let preferred = preferred.filter(|block| !block.is_loopback()).filter(is_free);
    let any = || AddressBlock::find_private(&routes, rand::random());
    preferred.or_else(any).ok_or(MachineError::NoSubnet)
}

/// Returns the destinations of this machine's routes, except the default one.
pub(crate) fn routes() -> Result<Vec<Subnet>, MachineError> {
    let action = "list the routes";
    let routes: Vec<serde_json::Value> = serde_json::from_str(&network(action, &["routes"])?)
        .map_err(|error| MachineError::Script { action, output: error.to_string() })?;
    Ok(routes.iter().filter_map(|route| parse_destination(route["dst"].as_str()?)).collect())
}

/// Runs a part of `network.sh` in the caller's namespaces.
fn network(action: &'static str, arguments: &[&str]) -> Result<String, MachineError> {
    output_of(Command::new("bash").args(["-c", NETWORK_SCRIPT, "network.sh"]).args(arguments))
        .map_err(|output| MachineError::Script { action, output })
}

/// Runs a command, and returns its standard output. The error is its standard error.
pub(super) fn output_of(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    match (output.status.success(), text(&output.stderr)) {
        (true, _) => Ok(text(&output.stdout)),
        (false, said) if said.is_empty() => Err(output.status.to_string()),
        (false, said) => Err(said),
    }
}
