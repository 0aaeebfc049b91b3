//! The versions of the programs that a node uses, but does not run as units.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use muster_units::supervisor::Privileges;
use muster_units::units::ProgramVersion;
use tokio::time::timeout;

use crate::host::{HELM, KubernetesHost};
use crate::program::output_of;

/// Time limit of a program. The node that asks waits a second longer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns each of these programs that the node has, with its version if it prints one. `bridge` stands for the CNI plugins.
pub async fn program_versions(
    host: &KubernetesHost,
) -> Vec<(&'static str, Option<ProgramVersion>)> {
    let mut programs = vec![
        ("runc", host.program("runc"), &["--version"][..]),
        (HELM, host.program(HELM), &["version", "--short"]),
    ];
    if let Some(directory) = host.cni_plugin_dir() {
        programs.push(("bridge", directory.join("bridge"), &[]));
    }
    programs.retain(|(_, path, _)| path.is_file());
    let asked = programs
        .iter()
        .map(async |(name, path, arguments)| (*name, version_of(path, arguments).await));
    join_all(asked).await
}

async fn version_of(program: &Path, arguments: &[&str]) -> Option<ProgramVersion> {
    let output =
        timeout(TIMEOUT, output_of(Privileges::Inherited, program, arguments)).await.ok()?.ok()?;
    // A CNI plugin prints to standard error. Later lines have other versions, such as those of its protocol.
    let printed = [output.stdout, output.stderr].concat();
    ProgramVersion::find(String::from_utf8_lossy(&printed).lines().next()?)
}
