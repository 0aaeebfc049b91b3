//! The paths and properties of this machine that Kubernetes depends on.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use muster_files::{PRIVATE_MODE, replace_if_changed};
use muster_types::kubernetes::{CONTAINERD, UpgradeStage};
use muster_units::units::ProgramVersion;
use rustix::fs::Access;
use rustix::thread::{CapabilitySet, capabilities};

use crate::program::SYSTEM_PATH;

/// Has a directory for each unit, with its configuration and keys. It is in memory.
pub(crate) const RUN_DIR: &str = "/run/muster";

/// Has the programs of Kubernetes while the running release has any.
pub(crate) const RELEASE_DIR: &str = "/run/muster/release";

/// Has those of the units that an upgrade has not reached, unless they are the installed ones.
pub(crate) const FORMER_DIR: &str = "/run/muster/former-release";

/// Has links to the container runtime and the CNI plugins of the running release.
pub(crate) const RUNTIME_DIR: &str = "/run/muster/release-runtime";

/// Names the last stage whose units run the programs of the release. Missing for all units.
pub(crate) const STAGE_FILE: &str = "/run/muster/stage";

/// Socket of this node's containerd.
pub(crate) const CONTAINERD_SOCKET: &str = "/run/muster/containerd/containerd.sock";

/// Mirrors and certificates of registries.
pub const REGISTRY_CONFIG_DIR: &str = "/etc/containerd/certs.d";

/// Name of Helm's program.
pub(crate) const HELM: &str = "helm";

/// Configuration of the built-in pod network, for a machine whose usual directory belongs to another one.
pub(crate) const CNI_CONFIG_DIR: &str = "/run/muster/cni";

/// Name of its file.
pub(crate) const CNI_CONFIG: &str = "10-muster.conflist";

/// Has a file of the plugin host-local for each address, with the id of the sandbox and its interface.
pub(crate) const LEASE_DIR: &str = "/run/muster/ipam/muster";

/// Has the socket of the runtime that has run pods in this boot.
const RUNTIME_FILE: &str = "/run/muster/runtime";

/// Has the last zone of DNS for pods.
pub(crate) const DNS_ZONE_FILE: &str = "/run/muster/dns-zone.json";

/// The directory in which other runtimes look for it, and other pod networks install theirs.
pub(crate) const USUAL_CNI_CONFIG_DIR: &str = "/etc/cni/net.d";

/// Directories of CNI plugins: the usual one, Debian's, Fedora's.
pub(crate) const CNI_PLUGIN_DIRS: [&str; 3] = ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"];

/// Plugins of the built-in pod network.
pub(crate) const CNI_PLUGINS: [&str; 4] = ["bridge", "host-local", "loopback", "portmap"];

/// Directories in which RPMs have catatonit.
const CATATONIT_DIRS: [&str; 2] = ["/usr/libexec/catatonit", "/usr/libexec/podman"];

/// This machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubernetesHost {
    /// Directory of the installed programs of Kubernetes.
    pub(crate) binaries: PathBuf,
    /// Directory of those that take their place. It may not exist.
    pub(crate) release: PathBuf,
    /// Directory of the programs that take the place of the installed runtime. It may not exist.
    pub(crate) release_runtime: PathBuf,
    /// Directory of what survives a boot: images and logs.
    pub(crate) state_dir: PathBuf,
    /// Socket of a container runtime that takes the place of Muster's containerd.
    pub(crate) cri_socket: Option<PathBuf>,
    /// Directory with the plugins of the built-in pod network.
    pub(crate) cni_plugins: Option<PathBuf>,
    /// Version of this node's etcd; `None` on a worker.
    pub(crate) etcd_version: Option<ProgramVersion>,
    /// systemd manages the cgroups.
    pub(crate) has_systemd: bool,
    /// Processes may lower their OOM score. Those in a container often may not.
    pub(crate) may_lower_oom_score: bool,
    /// kube-proxy could use nftables. That takes runs of `nft`, so only the start of kube-proxy finds it out.
    pub(crate) has_nftables: bool,
    /// The version of containerd, and the directory of the built-in pod network. Only the start of containerd reads them.
    pub(crate) containerd: Option<(ProgramVersion, &'static Path)>,
    /// The drop-ins on its disk that containerd accepts. Only the start of containerd reads them.
    pub(crate) drop_ins: Vec<String>,
    /// The operator's file for authentication, or the CA of its OIDC issuer. Only the start of the API server reads it.
    pub(crate) authentication_input: Option<String>,
    /// The resolver's configuration for pods, which cannot reach the stub of systemd-resolved.
    pub(crate) resolv_conf: &'static str,
    /// Region, zone and instance type, as the machine's platform reports them.
    pub(crate) labels: BTreeMap<String, String>,
    /// The id of the machine in its cloud.
    pub(crate) provider_id: Option<String>,
}

impl KubernetesHost {
    /// Inspects this machine. Changes nothing.
    pub fn inspect(binaries: &Path, state_dir: &Path) -> Self {
        let resolved = "/run/systemd/resolve/resolv.conf";
        Self {
            binaries: binaries.to_owned(),
            release: RELEASE_DIR.into(),
            release_runtime: RUNTIME_DIR.into(),
            state_dir: state_dir.to_owned(),
            cri_socket: None,
            cni_plugins: find_cni_plugins(Some(binaries)),
            etcd_version: None,
            // As in sd_booted(3).
            has_systemd: Path::new("/run/systemd/system").is_dir(),
            may_lower_oom_score: capabilities(None)
                .is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE)),
            has_nftables: false,
            containerd: None,
            drop_ins: Vec::new(),
            authentication_input: None,
            resolv_conf: if Path::new(resolved).exists() { resolved } else { "/etc/resolv.conf" },
            labels: BTreeMap::new(),
            provider_id: None,
        }
    }

    /// Makes kubelet use the runtime at this socket, if there is one.
    #[must_use]
    pub fn with_cri_socket(self, cri_socket: Option<PathBuf>) -> Self {
        // Another runtime does not look in the directory of Kubernetes.
        let cni_plugins =
            if cri_socket.is_some() { find_cni_plugins(None) } else { self.cni_plugins };
        Self { cri_socket, cni_plugins, ..self }
    }

    /// Adapts the API server to this version of etcd.
    #[must_use]
    pub fn with_etcd_version(self, etcd_version: Option<ProgramVersion>) -> Self {
        Self { etcd_version, ..self }
    }

    /// Makes kubelet give these labels to its Node.
    #[must_use]
    pub fn with_labels(self, labels: BTreeMap<String, String>) -> Self {
        Self { labels, ..self }
    }

    /// Makes kubelet register its Node with this `providerID`.
    #[must_use]
    pub fn with_provider_id(self, provider_id: Option<String>) -> Self {
        Self { provider_id, ..self }
    }

    /// Returns this machine with the programs that a unit runs at the present stage of an upgrade.
    pub(crate) fn for_unit(&self, unit: &str) -> Self {
        let stage = fs::read_to_string(STAGE_FILE).ok();
        match stage.as_deref().and_then(UpgradeStage::from_name) {
            Some(stage) if stage < UpgradeStage::of_unit(unit) => {
                Self { release: FORMER_DIR.into(), ..self.clone() }
            }
            _ => self.clone(),
        }
    }

    /// Returns false for a unit whose work another program of this machine does.
    pub fn runs(&self, unit: &str) -> bool {
        unit != CONTAINERD || self.cri_socket.is_none()
    }

    /// Socket of the runtime of pods.
    pub(crate) fn runtime_socket(&self) -> String {
        self.cri_socket.as_deref().unwrap_or(Path::new(CONTAINERD_SOCKET)).display().to_string()
    }

    /// Records the runtime until the next boot.
    pub(crate) fn record_runtime(&self) -> io::Result<()> {
        Ok(replace_if_changed(
            Path::new(RUNTIME_FILE),
            self.runtime_socket().as_bytes(),
            PRIVATE_MODE,
        )
        .map(drop)?)
    }

    /// Returns the socket of another runtime that has run pods in this boot.
    pub(crate) fn other_runtime(&self) -> Option<String> {
        fs::read_to_string(RUNTIME_FILE).ok().filter(|socket| *socket != self.runtime_socket())
    }

    /// Directory from which the runtime reads the configuration of the built-in pod network. Blocks.
    pub(crate) fn cni_config_dir(&self) -> &'static Path {
        let is_usable =
            other_networks().is_empty() && rustix::fs::access("/etc", Access::WRITE_OK).is_ok();
        Path::new(if is_usable || !self.runs(CONTAINERD) {
            USUAL_CNI_CONFIG_DIR
        } else {
            CNI_CONFIG_DIR
        })
    }

    /// Returns the directory with the plugins of the built-in pod network.
    pub(crate) fn cni_plugin_dir(&self) -> Option<&Path> {
        let has_all = |dir: &&Path| CNI_PLUGINS.iter().all(|plugin| dir.join(plugin).is_file());
        Some(self.release_runtime.as_path()).filter(has_all).or(self.cni_plugins.as_deref())
    }

    /// `PATH` of the units.
    pub(crate) fn search_path(&self) -> String {
        format!("{}:{}:{SYSTEM_PATH}", self.release_runtime.display(), self.binaries.display())
    }

    /// Returns the path of a program on a node that runs no release.
    pub fn installed_program(&self, name: &str) -> PathBuf {
        self.with_release(None).program(name)
    }

    /// Returns this machine with the programs in the directory of a release, or with the installed ones alone.
    pub(crate) fn with_release(&self, release: Option<PathBuf>) -> Self {
        let release = release.unwrap_or_else(|| self.binaries.clone());
        Self { release_runtime: release.clone(), release, ..self.clone() }
    }

    /// Returns the path of a program. That of a missing one is in the directory of Kubernetes.
    pub(crate) fn program(&self, name: &str) -> PathBuf {
        let own = [self.release.as_path(), &self.release_runtime, &self.binaries];
        let system = SYSTEM_PATH.split(':').chain(CATATONIT_DIRS);
        let directories = own.into_iter().chain(system.map(Path::new));
        let found = directories.map(|dir| dir.join(name)).find(|path| path.is_file());
        found.unwrap_or_else(|| self.binaries.join(name))
    }
}

/// Returns the files of other pod networks in the usual directory. A runtime takes the first file, also one that sorts later
/// while Muster has not written its own. Those of Multus and Istio name Muster's network, and build on it.
pub(crate) fn other_networks() -> Vec<PathBuf> {
    let files =
        fs::read_dir(USUAL_CNI_CONFIG_DIR).into_iter().flatten().flatten().map(|file| file.path());
    let is_other = |path: &PathBuf| {
        path.extension()
            .is_some_and(|end| ["conf", "conflist", "json"].iter().any(|one| end == *one))
            && !path.ends_with(CNI_CONFIG)
            && !fs::read_to_string(path).is_ok_and(|text| text.contains("muster"))
    };
    files.filter(is_other).collect()
}

/// Returns the first directory with all plugins of the built-in pod network: `own`, or one of the host.
fn find_cni_plugins(own: Option<&Path>) -> Option<PathBuf> {
    let mut directories = own.into_iter().chain(CNI_PLUGIN_DIRS.map(Path::new));
    let has_all = |dir: &&Path| CNI_PLUGINS.iter().all(|plugin| dir.join(plugin).is_file());
    directories.find(has_all).map(Path::to_owned)
}

/// Creates a directory if it is missing, and sets its user, its group and its mode.
pub(crate) fn make_directory(path: &Path, (user, group): (u32, u32), mode: u32) -> io::Result<()> {
    fs::create_dir_all(path)
        .and_then(|()| std::os::unix::fs::chown(path, Some(user), Some(group)))
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .map_err(failed(format!("create {}", path.display())))
}

/// Returns a function that adds the failed action to an error.
pub(crate) fn failed(action: impl std::fmt::Display) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot {action}: {error}"))
}
