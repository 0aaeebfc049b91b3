//! Hosts with their own processes, mounts and cgroups, as kubelet needs them: deploy/kubernetes/machine.sh.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::lab::LabHost;

/// Directory of the programs of Kubernetes on such a host.
pub const PROGRAMS: &str = "/run/kubernetes";

/// Returns the path of a file of the workspace.
pub fn in_workspace(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(path)
}

/// Returns the directory that deploy/kubernetes/prepare.sh has filled. `MUSTER_PREPARED` is its name.
pub fn prepared() -> PathBuf {
    in_workspace("target").join(std::env::var_os("MUSTER_PREPARED").unwrap_or("kubernetes".into()))
}

/// Starts machines. Drop removes the cgroups of those that have ended.
#[derive(Debug)]
pub struct MachineLauncher {
    script: PathBuf,
    programs: PathBuf,
}

impl MachineLauncher {
    pub fn new() -> Result<Self> {
        let programs = prepared();
        ensure!(
            programs.join("source").exists(),
            "{} is missing: run deploy/kubernetes/prepare.sh",
            programs.display()
        );
        Ok(Self { script: in_workspace("deploy/kubernetes/machine.sh"), programs })
    }

    /// Returns a command that boots the host's machine with this program. Only a kill ends the machine.
    pub fn command(&self, host: &LabHost, program: PathBuf) -> Command {
        let mut command = host.command(&self.script);
        command.arg(host.dir()).arg(&self.programs);
        // A real machine stays up when a removed node ends.
        command
            .args(["dash", "-c", "\"$@\"; [ $? = 78 ] && sleep infinity; exit 1", "dash"])
            .arg(program);
        command
    }
}

impl Drop for MachineLauncher {
    fn drop(&mut self) {
        // The next machine removes what is left.
        Command::new(&self.script).arg("--clean").status().ok();
    }
}
