//! The versions of the components that the nodes of a cluster run.

use muster_messages::operator::{EtcdStatusRequest, KubernetesNode};
use muster_release::{ProgramVersion, Version};
use muster_types::kubernetes::{API_SERVER, CONTAINERD, KUBELET};

use super::steps::Running;
use crate::cli::failure::{CommandError, ExitCode};
use crate::client::{ApiClient, CallError};
use crate::components::layout::Project;

/// One program on one node.
#[derive(Debug)]
pub(super) struct InstalledProgram {
    pub(super) node: String,
    /// `kubelet` stands for each program of Kubernetes.
    pub(super) program: &'static str,
    /// `None` if it is unknown.
    pub(super) version: Option<ProgramVersion>,
}

/// The programs of all nodes.
#[derive(Debug)]
pub(super) struct Inventory {
    pub(super) programs: Vec<InstalledProgram>,
    api_servers: Vec<ProgramVersion>,
}

#[derive(Debug, thiserror::Error)]
#[error("no API server or no member of etcd reports its version\ntry: musterctl kubernetes status")]
pub(super) struct UnknownVersions;

impl CommandError for UnknownVersions {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

/// Returns the programs of a node besides etcd. A node that does not answer has an unknown Kubernetes.
pub(super) fn programs_of(node: &KubernetesNode) -> Vec<(&'static str, Option<ProgramVersion>)> {
    let mut programs = Vec::new();
    for unit in &node.units {
        let program = if unit.name == CONTAINERD { CONTAINERD } else { KUBELET };
        programs.push((program, unit.version.parse().ok()));
    }
    if node.units.is_empty() {
        programs.push((KUBELET, None));
    }
    let has_runtime = node.units.iter().any(|unit| unit.name == CONTAINERD);
    for project in [Project::Runc, Project::CniPlugins, Project::Helm] {
        let name = project.program();
        let printed = node.program_versions.get(name);
        let is_used = if project == Project::Helm { printed.is_some() } else { has_runtime };
        // Some builds print no version. Their release states it.
        let mut stated = printed.into_iter().chain(node.kept_programs.get(name));
        programs.extend(is_used.then(|| (name, stated.find_map(|version| version.parse().ok()))));
    }
    programs
}

impl Inventory {
    /// Returns the programs besides etcd.
    pub(super) fn of(nodes: &[KubernetesNode]) -> Self {
        let mut programs = Vec::new();
        for node in nodes {
            for (program, version) in programs_of(node) {
                programs.push(InstalledProgram { node: node.name.clone(), program, version });
            }
        }
        let units = nodes.iter().flat_map(|node| &node.units);
        let servers = units.filter(|unit| unit.name == API_SERVER);
        Self {
            programs,
            api_servers: servers.filter_map(|unit| unit.version.parse().ok()).collect(),
        }
    }

    /// Adds the members of etcd.
    pub(super) async fn with_etcd(mut self, api: &mut ApiClient) -> Result<Self, CallError> {
        let reply = api.etcd_status("ask for the versions", EtcdStatusRequest {}).await?;
        for member in reply.members {
            let version = member.version.parse().ok();
            self.programs.push(InstalledProgram {
                node: member.node,
                program: Project::Etcd.program(),
                version,
            });
        }
        Ok(self)
    }

    /// Returns the known versions of a program.
    pub(super) fn versions(&self, program: &str) -> impl Iterator<Item = ProgramVersion> {
        self.programs.iter().filter(move |one| one.program == program).filter_map(|one| one.version)
    }

    /// Returns the cluster's minor version of Kubernetes. During an upgrade, that is the new one.
    pub(super) fn minor(&self) -> Result<u32, UnknownVersions> {
        self.api_servers.iter().map(|version| version.minor).max().ok_or(UnknownVersions)
    }

    /// Returns a version of Kubernetes, or the one that runs if that is a later patch version. A mirror may be behind.
    pub(super) fn at_least_running(&self, kubernetes: Version) -> Version {
        let found = ProgramVersion::from(&kubernetes);
        let later = self
            .versions(KUBELET)
            .filter(|own| own.series() == found.series() && *own > found)
            .max();
        later.map_or(kubernetes, |own| {
            Version::new(own.major.into(), own.minor.into(), own.patch.into())
        })
    }

    /// Returns the versions from which an upgrade starts.
    pub(super) fn running(&self) -> Result<Running, UnknownVersions> {
        let etcd = || self.versions(Project::Etcd.program());
        Ok(Running {
            kubernetes: *self.api_servers.iter().min().ok_or(UnknownVersions)?,
            etcd: [etcd().min().ok_or(UnknownVersions)?, etcd().max().ok_or(UnknownVersions)?],
        })
    }
}
