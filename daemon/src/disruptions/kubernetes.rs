//! The programs of Kubernetes in a release: which ones this node runs, and its checks before an upgrade.

use std::path::PathBuf;

use muster_boot::Slots;
use muster_kubernetes::host::Host;
use muster_kubernetes::spec::NodeSpec;
use muster_kubernetes::{release, units};
use muster_release::Digest;
use muster_state::feature_level::SUPPORTED;
use muster_types::error::chain;
use muster_types::kubernetes::{KUBELET, PROGRAMS};
use muster_types::{Role, VERSION};

use crate::node_paths::NodePaths;
use crate::releases::Releases;
use crate::state_dir::StateDir;

/// Returns the directory of the running release, if that has Kubernetes. Blocks.
pub fn programs_of_release(paths: &NodePaths) -> Option<PathBuf> {
    let slots = Slots::of_this_process(&paths.state_dir, VERSION, SUPPORTED).ok()?;
    let kubelet = slots.program(slots.status().ok()?.slot, KUBELET)?;
    kubelet.parent().map(PathBuf::from)
}

/// Refuses a release whose programs reject the flags of the configuration. Also one without Kubernetes, if this
/// node would return to older programs with it.
pub(super) async fn check_upgrade(
    (paths, releases): (&NodePaths, &Releases),
    digest: &Digest,
    (role, spec): (Role, &NodeSpec),
) -> Result<(), String> {
    let Some(installed) = &paths.kubernetes else { return Ok(()) };
    let directory = StateDir::kubernetes_in(&paths.state_dir);
    let host = Host::inspect(installed, &directory);
    let stored = releases.staged(digest).await.ok_or("the release was removed")?;
    let Some(version) = &stored.signed().manifest().kubernetes else {
        return units::check_installed(&host).await;
    };
    for unit in units::of_node(role, &spec.network) {
        let name = unit.name.as_str();
        let flags = spec.flags.get(name).filter(|flags| !flags.is_empty());
        let Some(flags) = flags.filter(|_| PROGRAMS.contains(&name)) else { continue };
        let program = releases.program(digest, name).await.map_err(|error| chain(&error))?;
        let scratch = directory.join("candidate");
        release::check_flags(&host, (unit, &program), flags, &scratch).await.map_err(|error| {
            format!(
                "{name} {version} does not start with the configuration: {error}; change it with \
                 `musterctl config edit`"
            )
        })?;
    }
    Ok(())
}
