//! The checks of `--check` that a start does not make, or only waits for.

use std::path::Path;

use muster_config::KubernetesConfig;
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::preflight;
use muster_types::Role;
use muster_units::units::etcd;
use muster_units::units::version_rules::etcd_warning;
use tracing::warn;

use super::components::{find_etcd, version_problem};
use super::{CheckedStartup, Mount, cannot_listen, ports};
use crate::machine::membership_file::NodeMembership;
use crate::machine::state_dir::StateDir;
use crate::process::fatal::FatalError;

impl CheckedStartup {
    /// Checks the ports, etcd and the needs of Kubernetes, for `--check`. The error has all problems.
    pub fn check_machine(&self) -> Result<(), FatalError> {
        let mut problems = self.port_problems();
        if self.config.role == Role::ControlPlane {
            problems.extend(
                match find_etcd(&self.config, &self.state_dir, self.membership.is_some()) {
                    Ok(found) => {
                        self.log_etcd_warnings(&found);
                        version_problem(&found, &self.state_dir).map(FatalError::Machine)
                    }
                    Err(refusal) => Some(refusal.into_fatal()),
                },
            );
        }
        problems.extend(self.check_kubernetes().err());
        // A check that passes logs it with the other warnings.
        if !problems.is_empty() {
            self.log_swap();
        }
        problems.extend(check_writable(&self.state_dir).err());
        problems.extend(noexec_problem(&self.state_dir));
        if problems.len() > 1 {
            let lines: Vec<_> = problems.iter().map(FatalError::operator_message).collect();
            return Err(FatalError::Machine(lines.join("\n")));
        }
        // A single problem keeps its exit code.
        problems.pop().map_or(Ok(()), Err)
    }

    /// Returns true for a worker that was a control-plane node.
    pub(crate) fn is_demoted(&self) -> bool {
        self.membership.as_ref().is_some_and(NodeMembership::is_demoted)
    }

    /// Logs an outdated etcd, and a missing tool for restores. Neither keeps a node from running.
    fn log_etcd_warnings(&self, found: &etcd::InstalledEtcdProgram) {
        if let Some(problem) = etcd_warning(found.version, self.config.kubernetes.is_some()) {
            warn!(problem, "etcd is outdated");
        }
        if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build()
            && let Err(error) = runtime.block_on(etcd::restore::find_tool(found))
        {
            warn!(
                error = muster_types::error::chain(&error),
                "this node cannot restore a snapshot of etcd"
            );
        }
    }

    /// Returns the ports of this node and of its etcd that cannot be bound.
    fn port_problems(&self) -> Vec<FatalError> {
        // The ports of a running node are in use by itself.
        if StateDir::check_not_in_use(&self.state_dir).is_err() {
            return Vec::new();
        }
        let mut all: Vec<_> = ports::problems(self.addresses.bind).collect();
        if self.config.role == Role::ControlPlane {
            all.extend(ports::etcd_problems(self.addresses.first.local));
        }
        // Another cause, such as a missing address, is the same for all ports.
        let other = all.iter().find(|problem| !problem.is_busy());
        all.iter().filter(|problem| problem.is_busy()).chain(other).map(cannot_listen).collect()
    }

    /// Checks the machine for Kubernetes, for `--check`. A node that starts waits instead: the cluster needs it
    /// without Kubernetes too.
    fn check_kubernetes(&self) -> Result<(), FatalError> {
        let Some(KubernetesConfig { binaries, network, cri_socket, .. }) = &self.config.kubernetes
        else {
            return Ok(());
        };
        let host = KubernetesHost::inspect(binaries, &StateDir::kubernetes_in(&self.state_dir))
            .with_cri_socket(cri_socket.clone());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(FatalError::Runtime)?;
        let mut problems = runtime.block_on(preflight::problems(
            &host,
            self.config.role,
            network,
            self.addresses.first.local,
        ));
        let address = self.addresses.first.local;
        problems.extend(runtime.block_on(preflight::lesser_problems(&host, network, address)));
        if let Some(problem) = runtime.block_on(preflight::version_warning(&host)) {
            warn!(problem, "this combination of versions is not proven");
        }
        if StateDir::check_not_in_use(&self.state_dir).is_ok() {
            problems.extend(preflight::port_problems(self.config.role, network));
            problems.extend(muster_kubernetes::dns::port_problem(network));
        }
        if problems.is_empty() {
            return Ok(());
        }
        Err(FatalError::Machine(format!(
            "this machine cannot run Kubernetes:\n  {}",
            problems.join("\n  ")
        )))
    }
}

/// Checks that this user can write to the state directory, or create it.
fn check_writable(path: &Path) -> Result<(), FatalError> {
    let existing = path.ancestors().find(|above| above.exists()).unwrap_or(path);
    rustix::fs::access(existing, rustix::fs::Access::WRITE_OK).map_err(|error| {
        let error = std::io::Error::from(error);
        let problem = format!(
            "cannot write to {}: {error}; give another with --state-dir",
            existing.display()
        );
        FatalError::state(path, problem, &error)
    })
}

/// Upgrades run from the state directory, and so do the files of containers. Muster OS has its own mounts.
fn noexec_problem(state_dir: &Path) -> Option<FatalError> {
    let mount = Mount::of(state_dir).filter(|mount| !mount.allows_programs)?;
    (!muster_os::paths::is_muster_os()).then(|| FatalError::StateDir {
        path: state_dir.to_owned(),
        problem: format!(
            "{} is mounted with noexec, so no upgrade and no container could run from it; mount the state \
             directory without noexec, or set machine.stateDir",
            mount.point.display()
        ),
    })
}
