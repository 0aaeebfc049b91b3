//! The inside of a node's machine.

use std::fs;

use anyhow::{Context as _, Result};
use muster_tests::LabHost;
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::machines::prepared;

/// Returns the minor version of the installed programs of Kubernetes.
pub(super) fn minor() -> Result<u32> {
    let mut kubelet = std::process::Command::new(prepared().join("kubelet"));
    let printed = output_of(kubelet.arg("--version"))?.success()?;
    Ok(printed.split('.').nth(1).context("no version")?.parse()?)
}

/// Returns the process of a unit, as the tests see it.
pub(super) fn pid(host: &LabHost, unit: &str) -> Result<u32> {
    let is_it = |pid: &u32| {
        fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|path| path.ends_with(unit))
    };
    host.pids()?.into_iter().find(is_it).with_context(|| format!("{unit} does not run"))
}

/// Runs a script on the machine, in the directory of the units' files once that exists.
pub(super) fn shell(host: &LabHost, script: &str) -> Result<CommandOutput> {
    let mut command = std::process::Command::new("nsenter");
    command.args(["--mount", "--net", "--pid", "--target", &pid(host, "dash")?.to_string()]);
    output_of(command.args(["sh", "-c", &format!("cd /run/muster 2>/dev/null; {script}")]))
}
