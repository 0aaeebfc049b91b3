//! The projects besides Kubernetes whose programs a node runs, and the places of upstream's official builds. Pure.
//!
//! The layouts are those of <https://kubernetes.io/releases/download/>, of the `Makefile`s of containerd and Helm, and of
//! the release scripts of etcd, runc, catatonit and the CNI plugins.

use clap::Args;
use muster_release::version_rules::{
    FITTING_CATATONIT, FITTING_CNI_PLUGINS, FITTING_HELM, FITTING_RUNC, fitting_containerd,
    fitting_etcd,
};
use muster_release::{Architecture, ProgramVersion, RUNTIME_GROUPS, Version};
use muster_types::kubernetes::PROGRAMS;

const APACHE: &str = "Apache-2.0";

/// A component besides Kubernetes that gets patch versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Project {
    Etcd,
    Containerd,
    Runc,
    CniPlugins,
    Helm,
}

impl Project {
    pub(crate) const ALL: [Self; 5] =
        [Self::Etcd, Self::Containerd, Self::Runc, Self::CniPlugins, Self::Helm];

    /// Returns the program that stands for it in a release and in a node's status.
    pub(crate) const fn program(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Containerd => "containerd",
            Self::Runc => "runc",
            Self::CniPlugins => "bridge",
            Self::Helm => "helm",
        }
    }

    /// Returns its name for people.
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::CniPlugins => "CNI plugins",
            Self::Helm => "Helm",
            Self::Etcd | Self::Containerd | Self::Runc => self.program(),
        }
    }

    /// Returns the oldest version that a download takes for this Kubernetes.
    pub(crate) fn minimum(self, kubernetes: ProgramVersion) -> ProgramVersion {
        match self {
            Self::Etcd => fitting_etcd(kubernetes),
            Self::Containerd => fitting_containerd(kubernetes),
            Self::Runc => FITTING_RUNC,
            Self::CniPlugins => FITTING_CNI_PLUGINS,
            Self::Helm => FITTING_HELM,
        }
    }
}

/// One download, before its checksum is known.
#[derive(Debug)]
pub(super) struct Artifact {
    pub(super) name: &'static str,
    pub(super) version: String,
    pub(super) license: &'static str,
    pub(super) url: String,
    /// The URL of the file with its checksum.
    pub(super) checksums: String,
    pub(super) files: Vec<String>,
    pub(super) license_files: Vec<String>,
}

/// The servers with upstream's builds.
#[derive(Debug, Args)]
#[command(next_help_heading = "Downloads")]
pub(super) struct Mirrors {
    /// Server with the layout of dl.k8s.io
    #[arg(
        long = "kubernetes-mirror",
        id = "kubernetes_mirror",
        value_name = "URL",
        env = "MUSTER_KUBERNETES_MIRROR",
        default_value = "https://dl.k8s.io",
        hide_env_values = true
    )]
    kubernetes: String,
    /// Server with the layout of Helm's downloads
    #[arg(
        long = "helm-mirror",
        id = "helm_mirror",
        value_name = "URL",
        env = "MUSTER_HELM_MIRROR",
        default_value = "https://get.helm.sh",
        hide_env_values = true
    )]
    helm: String,
    /// Server with the layout of GitHub's release downloads, for the other components
    #[arg(
        long = "github-mirror",
        id = "github_mirror",
        value_name = "URL",
        env = "MUSTER_GITHUB_MIRROR",
        default_value = "https://github.com",
        hide_env_values = true
    )]
    github: String,
}

impl Mirrors {
    /// Returns the URL of a file that names a version of Kubernetes.
    pub(super) fn marker(&self, name: &str) -> String {
        format!("{}/release/{name}", self.kubernetes.trim_end_matches('/'))
    }

    pub(super) fn kubernetes(
        &self,
        version: &Version,
        architecture: Architecture,
    ) -> Vec<Artifact> {
        let directory = self.marker(&format!("v{version}/bin/linux/{}", go_name(architecture)));
        let program = |name: &'static str| Artifact {
            name,
            version: version.to_string(),
            license: APACHE,
            url: format!("{directory}/{name}"),
            checksums: format!("{directory}/{name}.sha256"),
            files: vec![name.to_owned()],
            license_files: Vec::new(),
        };
        PROGRAMS.into_iter().chain(["kubectl", "kubeadm"]).map(program).collect()
    }

    pub(super) fn project(
        &self,
        project: Project,
        version: ProgramVersion,
        architecture: Architecture,
    ) -> Artifact {
        let arch = go_name(architecture);
        let artifact =
            |directory: &str, file: &str, checksums: &str, files: Vec<String>| Artifact {
                name: project.program(),
                version: version.to_string(),
                license: APACHE,
                url: format!("{directory}/{file}"),
                checksums: format!("{directory}/{checksums}"),
                files,
                license_files: Vec::new(),
            };
        match project {
            Project::Etcd => {
                let name = format!("etcd-v{version}-linux-{arch}");
                let files = within(&format!("{name}/"), &["etcd", "etcdutl", "etcdctl"]);
                artifact(
                    &self.release("etcd-io/etcd", version),
                    &format!("{name}.tar.gz"),
                    "SHA256SUMS",
                    files,
                )
            }
            Project::Containerd => {
                // The other build needs a newer glibc than some hosts have. 1.6 has no static one.
                let build = if version.series() > (1, 6) { "-static" } else { "" };
                let file = format!("containerd{build}-{version}-linux-{arch}.tar.gz");
                let directory = self.release("containerd/containerd", version);
                artifact(
                    &directory,
                    &file,
                    &format!("{file}.sha256sum"),
                    within("bin/", RUNTIME_GROUPS[0]),
                )
            }
            Project::Runc => {
                let directory = self.release("opencontainers/runc", version);
                artifact(
                    &directory,
                    &format!("runc.{arch}"),
                    "runc.sha256sum",
                    within("", &["runc"]),
                )
            }
            Project::CniPlugins => {
                let file = format!("cni-plugins-linux-{arch}-v{version}.tgz");
                let directory = self.release("containernetworking/plugins", version);
                let plugins = artifact(
                    &directory,
                    &file,
                    &format!("{file}.sha256"),
                    within("", RUNTIME_GROUPS[3]),
                );
                Artifact { name: "cni-plugins", ..plugins }
            }
            Project::Helm => {
                let file = format!("helm-v{version}-linux-{arch}.tar.gz");
                let files = vec![format!("linux-{arch}/helm")];
                let helm = artifact(
                    self.helm.trim_end_matches('/'),
                    &file,
                    &format!("{file}.sha256sum"),
                    files,
                );
                Artifact { license_files: vec![format!("linux-{arch}/LICENSE")], ..helm }
            }
        }
    }

    /// Upstream builds it only for `x86_64`. Other machines get the bundled one.
    pub(super) fn catatonit(&self, architecture: Architecture) -> Option<Artifact> {
        let directory = self.release("openSUSE/catatonit", FITTING_CATATONIT);
        (architecture == Architecture::X86_64).then(|| Artifact {
            name: "catatonit",
            version: FITTING_CATATONIT.to_string(),
            license: "GPL-2.0-or-later",
            url: format!("{directory}/catatonit.x86_64"),
            checksums: format!("{directory}/catatonit.sha256sum"),
            files: within("", &["catatonit"]),
            license_files: Vec::new(),
        })
    }

    /// Returns the directory of a release on GitHub.
    fn release(&self, repository: &str, version: ProgramVersion) -> String {
        format!("{}/{repository}/releases/download/v{version}", self.github.trim_end_matches('/'))
    }
}

/// Returns the name that Go has for an architecture.
fn go_name(architecture: Architecture) -> &'static str {
    if architecture == Architecture::X86_64 { "amd64" } else { "arm64" }
}

fn within(directory: &str, files: &[&str]) -> Vec<String> {
    files.iter().map(|file| format!("{directory}{file}")).collect()
}
