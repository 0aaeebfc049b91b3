//! The processes of a node under `muster-init`, as the kernel lists them.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use muster_types::kubernetes::UNITS;
use rustix::process::{Pid, Signal, kill_process};

use crate::{LabCluster, LabHost, eventually};

/// Process ids by the name of the unit.
pub type UnitProcesses = BTreeMap<String, u32>;

/// Returns the units that run on a host.
pub fn units(host: &LabHost) -> Result<UnitProcesses> {
    let mut found = children_of_init(host)?;
    found.retain(|name, _| name == "etcd" || UNITS.iter().any(|unit| unit.name == name));
    Ok(found)
}

/// The same for each node, by its name.
pub fn all_units(cluster: &LabCluster) -> Result<BTreeMap<String, UnitProcesses>> {
    cluster.nodes.iter().map(|(name, node)| Ok((name.clone(), units(&node.host)?))).collect()
}

/// Returns the id of a process of this program on the host.
pub fn process(host: &LabHost, program: &str) -> Result<u32> {
    let found = host.pids()?.into_iter().find(|pid| name_of(*pid).is_some_and(|it| it == program));
    found.with_context(|| format!("{program} does not run on {}", host.name()))
}

/// Returns the `musterd` that serves.
pub fn musterd(host: &LabHost) -> Result<u32> {
    let pid = *children_of_init(host)?.get("musterd").context("musterd does not run")?;
    // The one that only answers a question of `muster-init` starts no thread.
    ensure!(fs::read_dir(format!("/proc/{pid}/task"))?.count() > 3, "musterd starts");
    Ok(pid)
}

pub fn signal(pid: u32, signal: Signal) -> Result<()> {
    Ok(kill_process(Pid::from_raw(pid.try_into()?).context("no process")?, signal)?)
}

/// Kills the `musterd` of a host, and waits for the next one.
pub fn crash(host: &LabHost) -> Result<()> {
    let killed = eventually("musterd", || musterd(host))?;
    signal(killed, Signal::KILL)?;
    eventually("another musterd", || {
        ensure!(musterd(host)? != killed);
        Ok(())
    })
}

/// Also the children of `musterd`, which the units of the last release are.
fn children_of_init(host: &LabHost) -> Result<BTreeMap<String, u32>> {
    let mut found = BTreeMap::new();
    for pid in host.pids()? {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let parent =
            status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok());
        let Some((name, parent)) = name_of(pid).zip(parent.and_then(name_of)) else { continue };
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        // The line of a process that has just ended is empty.
        let is_question = line.is_empty() || line.contains("--version");
        let is_unit = parent == "musterd" && name != "musterd" && !is_question;
        if parent == "muster-init" || is_unit {
            found.insert(name, pid);
        }
    }
    Ok(found)
}

fn name_of(pid: u32) -> Option<String> {
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    let name = program.file_name()?.to_str()?;
    Some(name.trim_end_matches(" (deleted)").trim_end_matches("-earlier").to_owned())
}
