//! `musterd identity` for a machine without a shell, and the files of Muster OS that depend on it.

use anyhow::{Result, bail};
use muster_files::PRIVATE_MODE;
use muster_os::run::{remove_file, run, write_file};
use muster_os::stored::{self, MachineDefinition};
use muster_types::NodeName;

use crate::machine::{Machine, run_file};

/// File in the run directory that passes a token. Every process can read arguments.
const TOKEN_FILE: &str = "join-token";

fn require_disk(machine: &Machine) -> Result<()> {
    if machine.system.is_none() {
        bail!(
            "it does not run from its disk; `musterctl os reboot ADDRESS` starts the installed node"
        );
    }
    Ok(())
}

/// Lets the member start on this machine. Returns the reply.
pub(crate) fn keep(machine: &Machine, image_key: String) -> Result<String> {
    require_disk(machine)?;
    run("musterd", &["identity", "keep"])?;
    machine.update_seed(|seed| seed.image_key = Some(image_key))?;
    Ok("starts its node, unless another machine runs it".to_owned())
}

/// Makes this machine a new worker. `musterd` must be stopped. Returns the reply.
pub(crate) fn renew(
    machine: &Machine,
    image_key: String,
    token: &str,
    name: Option<&NodeName>,
) -> Result<String> {
    require_disk(machine)?;
    let file = run_file(TOKEN_FILE);
    write_file(&file, token, PRIVATE_MODE)?;
    let shown = file.display().to_string();
    let mut arguments = vec!["identity", "new", "--yes", "--token-file", &shown];
    arguments.extend(name.into_iter().flat_map(|name| ["--name", name.as_str()]));
    let renewed = run("musterd", &arguments);
    remove_file(&file).and(renewed)?;
    // The cluster's settings for the original may have its address.
    let mut definition = MachineDefinition::stored()?;
    definition.cluster = definition.cluster.only_disks();
    definition.store()?;
    name.map_or_else(|| remove_file(stored::path(stored::NAME)), stored::keep_name)?;
    machine.update_seed(|seed| seed.image_key = Some(image_key))?;
    Ok("has erased the member's state, and joins as a new worker".to_owned())
}
