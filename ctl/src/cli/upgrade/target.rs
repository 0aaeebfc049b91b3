//! The versions to which `upgrade-k8s` takes a cluster, and with which `components outdated` compares it.

use muster_release::version_rules::KUBERNETES_MINORS;
use muster_release::{Architecture, ProgramVersion, Version};
use muster_types::kubernetes::KUBELET;

use super::inventory::{Inventory, UnknownVersions};
use super::steps::{Running, StepError, Steps, Wanted};
use crate::cli::failure::{CommandError, ExitCode};
use crate::components::ComponentError;
use crate::components::layout::Project;
use crate::components::upstream::{KubernetesChoice, ProjectVersions, Upstream};

/// The end of an upgrade, and the way there.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) kubernetes: Version,
    /// After the last step.
    pub(super) versions: ProjectVersions,
    pub(super) steps: Steps,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum TargetError {
    #[error(transparent)]
    Cluster(#[from] UnknownVersions),
    #[error(transparent)]
    Steps(#[from] StepError),
    #[error(transparent)]
    Upstream(#[from] ComponentError),
}

impl CommandError for TargetError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Cluster(error) => error.exit_code(),
            Self::Steps(error) => error.exit_code(),
            Self::Upstream(error) => error.exit_code(),
        }
    }
}

impl Target {
    /// Asks upstream for the newest patches that fit this Kubernetes. Only a named version takes a component back.
    pub(super) fn find(
        choice: &KubernetesChoice,
        upgrades_etcd: bool,
        inventory: &Inventory,
        upstream: &Upstream,
        architecture: Architecture,
    ) -> Result<Self, TargetError> {
        let known = inventory.minor()?.max(*KUBERNETES_MINORS.end());
        let kubernetes = match choice {
            KubernetesChoice::Exact(version) => version.clone(),
            _ => inventory.at_least_running(upstream.resolve(choice, known)?),
        };
        let to = ProgramVersion::from(&kubernetes);
        let wanted = Wanted { kubernetes: to, etcd: upstream.named(Project::Etcd), upgrades_etcd };
        let mut steps = Steps::plan(inventory.running()?, wanted)?;
        let mut minimums: Vec<_> = steps.etcd.iter().map(|etcd| (Project::Etcd, *etcd)).collect();
        for project in Project::ALL.into_iter().filter(|project| *project != Project::Etcd) {
            let running = inventory.versions(project.program());
            let fitting = running.fold(project.minimum(to), ProgramVersion::max);
            minimums.push((project, upstream.named(project).unwrap_or(fitting)));
        }
        let newest = upstream.newest(&minimums, architecture)?;
        for (step, (_, version)) in steps.etcd.iter_mut().zip(&newest) {
            *step = *version;
        }
        Ok(Self { kubernetes, versions: newest.into_iter().collect(), steps })
    }

    /// Returns each component's name for people, the program that stands for it, and its version.
    pub(super) fn components(
        &self,
    ) -> impl Iterator<Item = (&'static str, &'static str, ProgramVersion)> {
        let others = self
            .versions
            .iter()
            .map(|(project, version)| (project.title(), project.program(), *version));
        [("Kubernetes", KUBELET, (&self.kubernetes).into())].into_iter().chain(others)
    }

    /// Returns true if all nodes are known to run these versions.
    pub(super) fn is_reached_by(&self, inventory: &Inventory) -> bool {
        self.components().all(|(_, program, version)| {
            let mut installed = inventory.programs.iter().filter(|one| one.program == program);
            installed.all(|one| one.version == Some(version))
        })
    }

    /// Returns the list of steps for people.
    pub(super) fn describe_steps(&self, running: Running) -> String {
        let others = self.versions.iter().filter(|(project, _)| **project != Project::Etcd);
        let others: Vec<_> =
            others.map(|(project, version)| format!("{} {version}", project.title())).collect();
        self.steps.describe(&self.kubernetes.to_string(), &others.join(", "), running)
    }
}
