//! The version of a node's API server, and the versions that can serve the data of a backup.

use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::units::api_server_version;
use muster_types::Role;
use muster_types::kubernetes::API_SERVER;
use muster_units::units::{ProgramVersion, UnitName};

use crate::machine::state_dir::StateDir;
use crate::status::LocalNode;

/// Returns the version that runs, or else the one that would start. `None` on a node without a usable one, whose
/// status has the reason.
pub(crate) async fn of_node(node: &LocalNode) -> Option<ProgramVersion> {
    let installed = node.paths.kubernetes.as_ref().filter(|_| node.role == Role::ControlPlane)?;
    let started =
        node.status.get(|own| *own.kubernetes.versions.get(&UnitName::new(API_SERVER))?);
    if started.is_some() {
        return started;
    }
    let host = KubernetesHost::inspect(installed, &StateDir::kubernetes_in(&node.paths.state_dir));
    Box::pin(api_server_version(&host)).await.ok()
}

/// Refuses a control-plane node that could not serve a backup with Kubernetes. `written`: `None` if it is unknown.
pub(crate) fn check_for_backup(
    node: &str,
    installed: Option<ProgramVersion>,
    written: Option<ProgramVersion>,
) -> Result<(), String> {
    let problem = match (installed, written) {
        (None, _) => format!("{node} has no API server"),
        (Some(own), Some(written)) if !(written.minor..=written.minor + 1).contains(&own.minor) => {
            format!("{node} has {own}")
        }
        _ => return Ok(()),
    };
    let (version, wanted) = written.map_or((String::new(), String::new()), |it| {
        (format!(" {it}"), format!(" 1.{} or 1.{}", it.minor, it.minor + 1))
    });
    Err(format!(
        "the backup has Kubernetes{version}, and {problem}; install Kubernetes{wanted} there, name it in \
         machine.kubernetes.binaries of node.yaml, restart musterd, and run `musterctl restore` again \
         (Muster OS: install an image with that version)"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_needs_its_own_minor_version_or_the_next() {
        let fits = |own: &str, written: &str| {
            check_for_backup("cp-1", own.parse().ok(), written.parse().ok()).is_ok()
        };
        let installed = ["", "1.33.9", "1.34.0", "1.35.2", "1.36.0"];
        assert_eq!(installed.map(|own| fits(own, "1.34.3")), [false, false, true, true, false]);
        assert_eq!(installed.map(|own| fits(own, "")), [false, true, true, true, true]);
    }
}
