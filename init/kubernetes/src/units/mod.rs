//! The supervised processes of Kubernetes. A unit is a row in [`muster_types::kubernetes::UNITS`], and a
//! module with its [`UnitDefinition`].

mod api_server;
mod authorization;
mod cgroup;
mod containerd;
mod controller_manager;
mod definition;
mod document_checks;
mod drop_ins;
mod health;
mod kubelet;
mod launch;
mod lease;
mod metrics;
mod pod_start;
mod proxy;
mod sandboxes;
mod scheduler;
mod takeover;
#[cfg(test)]
mod tests;
mod unit;
mod validation;
mod version;

use std::io;
use std::path::PathBuf;

use muster_types::Role;
use muster_types::kubernetes::{ClusterNetwork, PROXY, is_worker_unit};
use muster_units::units::ProgramVersion;

use crate::host::KubernetesHost;

pub use definition::{StartDependency, UnitDefinition};
pub use document_checks::check_documents;
pub use lease::LeaseHandover;
pub use metrics::{UNITS_WITH_LOCAL_METRICS, read_metrics};
pub use unit::SupervisedUnit;
pub(crate) use version::skew_problems;
pub use version::{
    RunningUnit, check_rollout, is_known, needs_stages, skew_warnings, unknown_minor_warning,
};

/// Lists the `UNIT` of each module. A row without one does not compile.
macro_rules! definitions {
    ($($module:ident)+) => {
        &[$(&$module::UNIT,)+]
    };
}

static DEFINITIONS: &[&UnitDefinition] = muster_types::for_each_unit!(definitions);

/// Returns the units of a node, first those that workers run too.
pub fn of_node(
    role: Role,
    network: &ClusterNetwork,
) -> impl Iterator<Item = &'static UnitDefinition> + use<> {
    let has_proxy = network.has_proxy;
    let all = DEFINITIONS.iter().copied();
    let of_workers = all.clone().filter(|unit| is_worker_unit(unit.name.as_str()));
    let others = all.filter(|unit| !is_worker_unit(unit.name.as_str()));
    let others = others.filter(move |_| role == Role::ControlPlane);
    of_workers.filter(move |unit| has_proxy || unit.name.as_str() != PROXY).chain(others)
}

/// Returns the directories with the keys and settings of the units that no worker runs.
pub fn control_plane_directories() -> impl Iterator<Item = String> {
    let units = DEFINITIONS.iter().filter(|unit| !is_worker_unit(unit.name.as_str()));
    units.map(|unit| unit.directory())
}

/// Returns the version of the programs in the directory of a release. Without one, that of the installed programs.
pub async fn version_in(
    host: &KubernetesHost,
    release: Option<PathBuf>,
) -> io::Result<ProgramVersion> {
    kubelet::UNIT.version(&host.with_release(release)).await
}

/// Returns the version with which the API server would start now.
pub async fn api_server_version(host: &KubernetesHost) -> io::Result<ProgramVersion> {
    api_server::UNIT.version(host).await
}

/// Like [`version_in`], for containerd.
pub async fn runtime_version_in(
    host: &KubernetesHost,
    release: Option<PathBuf>,
) -> Option<ProgramVersion> {
    containerd_version(&host.with_release(release)).await
}

/// Returns the version of the containerd that Muster would run.
pub(crate) async fn containerd_version(host: &KubernetesHost) -> Option<ProgramVersion> {
    let unit = Some(&containerd::UNIT).filter(|unit| host.runs(unit.name.as_str()))?;
    unit.version(host).await.ok()
}

/// Returns true if the installed programs are not older than those that the units would run. An administrator
/// has installed them, so a newer minor version counts too.
pub async fn is_installed_up_to_date(host: &KubernetesHost) -> bool {
    match (kubelet::UNIT.version(&without_release(host)).await, kubelet::UNIT.version(host).await) {
        (Ok(installed), Ok(selected)) => installed >= selected,
        (installed, _) => installed.is_ok(),
    }
}

/// Rejects an upgrade that returns from the programs of a release to the installed ones, unless those are as new.
/// They must have the same minor version: only a release with Kubernetes is checked for version skew.
///
/// # Errors
/// The reason, with the next step.
pub async fn check_return_to_installed(host: &KubernetesHost) -> Result<(), String> {
    let without = without_release(host);
    let name = kubelet::UNIT.name.as_str();
    if host.program(name) == without.program(name) {
        return Ok(());
    }
    let running = kubelet::UNIT.version(host).await.map_err(|error| error.to_string())?;
    match kubelet::UNIT.version(&without).await {
        Ok(installed) if installed.minor == running.minor && installed >= running => Ok(()),
        _ => Err(format!(
            "the release has no Kubernetes, and {} does not have {running}, which this node runs; build the \
             release with its programs",
            host.binaries.display()
        )),
    }
}

/// Returns the host with the installed programs in place of those of a release.
pub fn without_release(host: &KubernetesHost) -> KubernetesHost {
    KubernetesHost { release: host.binaries.clone(), ..host.clone() }
}
