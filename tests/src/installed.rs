//! A lab node that runs as an installed one does: from `/etc/muster/node.yaml`, in an `/etc` of its own.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use serde_json::Value;

use crate::ctl::binary;
use crate::{LabCluster, LabHost};

/// Mounts the changes in `$0/etc` over `/etc`, and runs the setup in `$1`.
const BOOT: &str = "mkdir -p \"$0/work\"; \
    mount -t overlay -o \"lowerdir=/etc,upperdir=$0/etc,workdir=$0/work\" overlay /etc; eval \"$1\"; shift; exec \"$@\"";

/// Gives a node this `node.yaml`. Returns the path at which the test sees it.
pub fn write_config(cluster: &LabCluster, name: &str, document: &Value) -> Result<PathBuf> {
    let directory = cluster.node(name).host.dir().join("etc/muster");
    fs::create_dir_all(&directory)?;
    cluster.write_config(&directory.join("node.yaml"), document)?;
    Ok(directory.join("node.yaml"))
}

/// Returns a `musterd` with a mount namespace of its own. `setup` is a script that runs there first, with the host's
/// directory in `$0`.
pub fn musterd(host: &LabHost, setup: &str) -> Result<Command> {
    let mut command = host.command("unshare");
    command.args(["--mount", "sh", "-ec", BOOT]).arg(host.dir()).arg(setup).arg(binary("musterd")?);
    Ok(command)
}

/// Starts the node with its usual state directory.
pub fn start(cluster: &mut LabCluster, name: &str, setup: &str) -> Result<()> {
    let node = cluster.node_mut(name);
    let mut command = musterd(&node.host, setup)?;
    command.arg("--state-dir").arg(node.host.dir().join("state"));
    node.process = Some(node.host.spawn(command, "musterd")?);
    Ok(())
}
