//! Names, ports and networks of Kubernetes that several parts of Muster use.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::pod_network::PodRouting;
use crate::subnet::Subnet;

/// Port of the API server on every control-plane node.
pub const API_SERVER_PORT: u16 = 6443;

/// Port at which kubelet serves the API server, and metrics.
pub const KUBELET_PORT: u16 = 10250;

/// The first user of the units. Debian and systemd assign none from here to 61183.
const FIRST_USER: u32 = 60_800;

/// The user that runs Helm.
pub const HELM_USER: u32 = FIRST_USER + 100;

/// Defines the units. Each has a module in `muster-kubernetes`, a constant for its name, and a row.
macro_rules! units {
    ($($module:ident $constant:ident = $row:expr;)+) => {
        $(
            /// Name of a unit, which is that of its program.
            pub const $constant: &str = $row.name;
        )+

        /// All units of Kubernetes.
        pub const UNITS: &[UnitDescriptor] = &[$($row,)+];

        /// Passes the names of the units' modules to the macro `$callback`, in the order of `UNITS`.
        #[macro_export]
        macro_rules! for_each_unit {
            ($callback:ident) => {
                $callback!($($module)+)
            };
        }
    };
}

// CONTRIBUTING.md has the steps for a new one.
units! {
    api_server API_SERVER =
        UnitDescriptor::control_plane("kube-apiserver", UpgradeStage::ApiServers, FIRST_USER);
    controller_manager CONTROLLER_MANAGER =
        UnitDescriptor::control_plane("kube-controller-manager", UpgradeStage::Controllers, FIRST_USER + 1)
            .controller(
                "system:kube-controller-manager",
                "controller-manager-server",
                "controller-manager-client",
            );
    scheduler SCHEDULER =
        UnitDescriptor::control_plane("kube-scheduler", UpgradeStage::Controllers, FIRST_USER + 2)
            .controller("system:kube-scheduler", "scheduler-server", "scheduler-client");
    containerd CONTAINERD = UnitDescriptor::every_node("containerd", None);
    kubelet KUBELET = UnitDescriptor::every_node("kubelet", Some(UpgradeStage::Kubelets));
    proxy PROXY = UnitDescriptor {
        user: Some(FIRST_USER + 3),
        ..UnitDescriptor::every_node("kube-proxy", Some(UpgradeStage::Kubelets))
    };
}

/// Returns true if etcd and both APIs answer during the restart of this unit, also with one control-plane node.
pub fn restarts_without_outage(unit: &str) -> bool {
    unit != API_SERVER && UNITS.iter().any(|known| known.name == unit)
}

/// Programs of Kubernetes itself: those of the units with a stage. A release has all of them, or none.
pub const PROGRAMS: [&str; program_count()] = {
    let (mut names, mut count, mut rest) = ([""; program_count()], 0, UNITS);
    while let [row, others @ ..] = rest {
        if row.stage.is_some() {
            names[count] = row.name;
            count += 1;
        }
        rest = others;
    }
    names
};

const fn program_count() -> usize {
    let (mut count, mut rest) = (0, UNITS);
    while let [row, others @ ..] = rest {
        if row.stage.is_some() {
            count += 1;
        }
        rest = others;
    }
    count
}

/// The properties of a unit that several crates need. Its flags and probes are in `muster-kubernetes`.
#[derive(Debug, Clone, Copy)]
pub struct UnitDescriptor {
    pub name: &'static str,
    /// Workers run it too.
    pub is_on_workers: bool,
    /// The stage that changes its program; `None` for a program that is in no release.
    pub stage: Option<UpgradeStage>,
    /// Its own user of the machine; `None` for root.
    pub user: Option<u32>,
    pub identity: Option<ControllerIdentity>,
}

/// The two certificates that each control-plane node issues for a controller.
#[derive(Debug, Clone, Copy)]
pub struct ControllerIdentity {
    /// Its user in Kubernetes.
    pub api_user: &'static str,
    /// Names of the files, without `.pem`.
    pub server_file: &'static str,
    pub client_file: &'static str,
}

impl UnitDescriptor {
    const fn every_node(name: &'static str, stage: Option<UpgradeStage>) -> Self {
        Self { name, is_on_workers: true, stage, user: None, identity: None }
    }

    const fn control_plane(name: &'static str, stage: UpgradeStage, user: u32) -> Self {
        Self { name, is_on_workers: false, stage: Some(stage), user: Some(user), identity: None }
    }

    const fn controller(
        self,
        api_user: &'static str,
        server_file: &'static str,
        client_file: &'static str,
    ) -> Self {
        Self { identity: Some(ControllerIdentity { api_user, server_file, client_file }), ..self }
    }

    /// Returns `None` for a unit that is not of Kubernetes, such as etcd.
    pub const fn find(name: &str) -> Option<&'static Self> {
        let mut rest = UNITS;
        while let [row, others @ ..] = rest {
            if is_same(row.name.as_bytes(), name.as_bytes()) {
                return Some(row);
            }
            rest = others;
        }
        None
    }

    /// Returns the row of a unit, for constants. A missing one does not compile.
    pub const fn of(name: &str) -> &'static Self {
        Self::find(name).expect("a unit needs a row in `UNITS`")
    }
}

/// Compares like `==`, which constants cannot use.
const fn is_same(one: &[u8], other: &[u8]) -> bool {
    let mut at = 0;
    while at < one.len() && at < other.len() && one[at] == other[at] {
        at += 1;
    }
    at == one.len() && at == other.len()
}

/// Returns true for a unit that workers run too.
pub fn is_worker_unit(name: &str) -> bool {
    UnitDescriptor::find(name).is_some_and(|row| row.is_on_workers)
}

/// Time limit for a node to pull an image: some gigabytes on a slow link.
pub const PULL_TIMEOUT: Duration = Duration::from_mins(30);

/// Time limit for a node to import an archive of images. It unpacks them twice.
pub const IMPORT_TIMEOUT: Duration = Duration::from_hours(1);

/// Returns the bytes that must stay free on a disk of this size: 15 %. Below it kubelet evicts pods, by default.
pub const fn kubelet_reserve(disk: u64) -> u64 {
    disk / 100 * 15
}

/// Longest time limit of a debug container: a forgotten one ends within a day.
pub const MAX_DEBUG_TTL: Duration = Duration::from_hours(24);

/// A part of an upgrade to the next minor version. Each is done on all control-plane nodes before the next begins, as
/// <https://kubernetes.io/releases/version-skew-policy/#supported-component-upgrade-order> asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum UpgradeStage {
    /// The API server, with `musterd` and etcd.
    ApiServers,
    /// The controller manager and the scheduler.
    Controllers,
    /// kubelet and kube-proxy. The workers follow in this stage.
    Kubelets,
}

impl UpgradeStage {
    /// All stages, in their order.
    pub const ALL: [Self; 3] = [Self::ApiServers, Self::Controllers, Self::Kubelets];

    /// Returns the stage that changes the program of this unit.
    pub fn of_unit(unit: &str) -> Self {
        UnitDescriptor::find(unit).and_then(|row| row.stage).unwrap_or(Self::ApiServers)
    }

    /// Its name in files.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ApiServers => "api-servers",
            Self::Controllers => "controllers",
            Self::Kubelets => "kubelets",
        }
    }

    /// Returns the stage of this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|stage| stage.as_str() == name)
    }
}

/// Values of command-line flags, by their names without `--`.
pub type CommandLineFlags = BTreeMap<String, String>;

/// Networks of a cluster, and the parts of them that Muster runs. Fixed when Kubernetes is enabled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings, in a stored format")]
pub struct ClusterNetwork {
    /// It is of the family of the nodes' addresses, and so is `services`.
    pub pods: Subnet,
    pub services: Subnet,
    /// Zone of the names of services, without a final dot.
    pub dns_domain: String,
    /// Muster runs the pod network. Otherwise the operator installs one.
    pub has_bridge: bool,
    /// Muster answers the DNS queries of pods.
    pub has_dns: bool,
    /// Muster runs kube-proxy.
    pub has_proxy: bool,
    /// Network policies are enforced unless the configuration says otherwise. Only a new cluster has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_policies_by_default: bool,
    /// The defaults of feature level 6 hold: Pod Security, network policies, the narrow rules in the host's firewall,
    /// and no metadata service for pods. It follows from the level, so the replicated state never has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confines_pods: bool,
    /// The subnets of the other address family, with dual stack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secondary: Option<SecondarySubnets>,
    /// It holds unless the cluster's configuration has another.
    #[serde(default, skip_serializing_if = "PodRouting::is_direct")]
    pub routing: PodRouting,
}

/// The subnets of a cluster's second address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecondarySubnets {
    pub pods: Subnet,
    pub services: Subnet,
}

impl ClusterNetwork {
    /// One subnet for each address family, the primary one first.
    pub fn pod_subnets(&self) -> impl Iterator<Item = Subnet> + use<> {
        [self.pods].into_iter().chain(self.secondary.map(|other| other.pods))
    }

    /// One subnet for each address family, the primary one first.
    pub fn service_subnets(&self) -> impl Iterator<Item = Subnet> + use<> {
        [self.services].into_iter().chain(self.secondary.map(|other| other.services))
    }

    /// Returns true if Muster enforces network policies with this value of `cluster.networkPolicy.enabled`.
    pub fn enforces_policies(&self, setting: Option<bool>) -> bool {
        self.has_bridge && setting.unwrap_or(self.has_policies_by_default || self.confines_pods)
    }

    /// Returns true if it has IPv6, alone or next to IPv4.
    pub fn has_ipv6(&self) -> bool {
        self.pod_subnets().any(|subnet| subnet.is_ipv6())
    }
}

/// The name of an object of the API, as a manifest writes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectName {
    pub api_version: String,
    pub kind: String,
    /// Empty if the manifest names none.
    pub namespace: String,
    pub name: String,
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{slash}{}", self.kind, self.namespace, self.name)
    }
}

/// One document of a manifest, or one item of a list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ManifestObject {
    pub name: ObjectName,
    /// Its bytes in the manifest's text. Only the API server interprets them.
    pub range: std::ops::Range<usize>,
    /// It is a hook of Helm, which belongs to an event such as the removal of its chart.
    pub is_hook: bool,
    pub is_item: bool,
    /// The namespace that its manifest creates.
    pub default_namespace: Option<String>,
}

impl ManifestObject {
    /// Feature level from which every leader reads a list and a default namespace, and leaves out hooks.
    pub const LEVEL: crate::FeatureLevel = crate::FeatureLevel(6);

    /// Returns true if a node below that level would refuse it, or apply it elsewhere.
    pub const fn has_newer_form(&self) -> bool {
        self.is_item || self.default_namespace.is_some()
    }
}

/// Returns the text of an object as a document. The first line of a list's item gets the indentation of its others.
pub fn object_text<'a>(
    manifest: &'a str,
    range: &std::ops::Range<usize>,
) -> std::borrow::Cow<'a, str> {
    let text = &manifest[range.clone()];
    if text.starts_with('{') {
        return text.into();
    }
    match manifest[..range.start].chars().rev().take_while(|c| *c != '\n').count() {
        0 => text.into(),
        column => (" ".repeat(column) + text).into(),
    }
}

/// A release of Helm that the cluster's configuration asks for.
#[derive(Clone, PartialEq, Eq)]
pub struct HelmChart {
    pub name: String,
    /// Its path in the document, such as `cluster.helmCharts.web`.
    pub setting: String,
    pub namespace: String,
    /// The level that the namespace enforces; `None` leaves it as it is.
    pub pod_security: Option<String>,
    /// `None` for a release that is to be uninstalled.
    pub source: Option<ChartSource>,
    /// YAML, with secrets.
    pub values: zeroize::Zeroizing<String>,
    /// Muster may take over a release that it has not installed.
    pub adopts: bool,
    /// Whether a failed upgrade is taken back; `None` leaves that to the chart's objects.
    pub rolls_back: Option<bool>,
    /// Time for which a workload may make no progress.
    pub timeout: Duration,
    /// Another number repeats a change that has failed.
    pub attempt: u32,
}

impl HelmChart {
    /// Returns `NAMESPACE/NAME`.
    pub fn release(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

/// Omits the values.
impl fmt::Debug for HelmChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HelmChart").field("setting", &self.setting).finish_non_exhaustive()
    }
}

/// The place of a chart's archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChartSource {
    Repository {
        url: String,
        chart: String,
        version: String,
    },
    /// `is_plain`: the registry has no TLS.
    Registry {
        reference: String,
        version: String,
        is_plain: bool,
    },
    /// An upload that each control-plane node keeps, by its digest in lower-case hexadecimal.
    Upload(String),
}

impl ChartSource {
    /// Returns the `HOST[:PORT]` that it is fetched from.
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::Repository { url, .. } | Self::Registry { reference: url, .. } => {
                url.split('/').nth(2)
            }
            Self::Upload(_) => None,
        }
    }
}

/// The digest of a release has this text, so another wording would upgrade every chart.
impl fmt::Display for ChartSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Repository { url, chart, version } => write!(f, "{chart} {version} of {url}"),
            Self::Registry { reference, version, .. } => write!(f, "{reference} {version}"),
            Self::Upload(digest) => write!(f, "the upload {digest}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// A unit could read the keys of another one with the same user or file.
    #[test]
    fn no_two_units_share_a_name_a_user_or_a_certificate() {
        let mut taken = BTreeSet::new();
        for row in UNITS {
            let of_identity = row
                .identity
                .iter()
                .flat_map(|own| [own.api_user, own.server_file, own.client_file]);
            let names = of_identity.chain([row.name]).map(str::to_owned);
            for name in names.chain(row.user.map(|user| user.to_string())) {
                assert!(taken.insert(name.clone()), "{name}");
            }
        }
    }

    #[test]
    fn a_unit_is_found_by_its_whole_name_only() {
        assert!(is_worker_unit(KUBELET));
        assert!(![SCHEDULER, "etcd", "kube", "kubelets", ""].into_iter().any(is_worker_unit));
    }
}
