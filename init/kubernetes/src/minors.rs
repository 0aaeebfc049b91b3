//! The table of features that minor versions of Kubernetes added and removed. It has only those that Muster
//! depends on. A source is a KEP, or a pull request of <https://github.com/kubernetes/kubernetes>.

use KubernetesFeature::{AddedIn, RemovedIn};
pub(crate) use muster_units::units::version_rules::KUBERNETES_MINORS as MINORS;

/// Dual stack without a feature gate (KEP-563).
pub(crate) const DUAL_STACK: KubernetesFeature = AddedIn(21);
/// kubelet's field `enableProfilingHandler` (#98458).
pub(crate) const PROFILING_HANDLER_FIELD: KubernetesFeature = AddedIn(21);

/// Plain HTTP of the scheduler (#96345). The controller manager lost it in 1.22 (#96216), and accepts `--port=0` there.
pub(crate) const INSECURE_PORT: KubernetesFeature = RemovedIn(23);
/// The API server's `--shutdown-send-retry-after` (#101257).
pub(crate) const SHUTDOWN_RETRY_AFTER: KubernetesFeature = AddedIn(23);
/// kubelet's client for CRI v1, the only version that containerd 2 serves (KEP-2040).
pub(crate) const CRI_V1: KubernetesFeature = AddedIn(23);

/// The admission plugin `PodSecurity` without a feature gate (KEP-2579).
pub(crate) const POD_SECURITY: KubernetesFeature = AddedIn(23);
/// Version `v1` of its configuration (KEP-2579).
pub(crate) const POD_SECURITY_CONFIG_V1: KubernetesFeature = AddedIn(25);

/// kubelet and kube-proxy may be three minor versions behind the API server, instead of two (KEP-3935).
pub(crate) const SKEW_OF_THREE: KubernetesFeature = AddedIn(25);

/// kubelet's `--container-runtime` (#114017).
pub(crate) const CONTAINER_RUNTIME_FLAG: KubernetesFeature = RemovedIn(27);
/// kubelet's field `containerRuntimeEndpoint` (#112136).
pub(crate) const RUNTIME_ENDPOINT_FIELD: KubernetesFeature = AddedIn(27);
/// kubelet's field `seccompDefault` as a stable feature (KEP-2413).
pub(crate) const SECCOMP_DEFAULT_FIELD: KubernetesFeature = AddedIn(27);
/// The API server's `--shutdown-watch-termination-grace-period` (#114925).
pub(crate) const WATCH_TERMINATION: KubernetesFeature = AddedIn(27);

/// The API server's `--authorization-config`, which it reloads, with its feature gate on by default (KEP-3221).
pub(crate) const AUTHORIZATION_CONFIG: KubernetesFeature = AddedIn(30);

/// kubelet's field `failCgroupV1` (KEP-4569). Its default is true since 1.35.
pub(crate) const FAIL_CGROUP_V1_FIELD: KubernetesFeature = AddedIn(31);

/// Version `v1` of the API server's `AuthorizationConfiguration` (KEP-3221).
pub(crate) const AUTHORIZATION_CONFIG_V1: KubernetesFeature = AddedIn(32);
/// A list of the API server's anonymous paths, without a feature gate (KEP-4633).
pub(crate) const ANONYMOUS_PATHS: KubernetesFeature = AddedIn(32);
/// The API server's feature gate `WatchList` may be on by default (KEP-3157). In 1.33 it is off.
pub(crate) const WATCH_LIST: KubernetesFeature = AddedIn(32);

/// kube-proxy's mode nftables as a stable feature (KEP-3866).
pub(crate) const NFTABLES_MODE: KubernetesFeature = AddedIn(33);

/// Version `v1` of the API server's `AuthenticationConfiguration` (KEP-3331).
pub(crate) const AUTHENTICATION_CONFIG_V1: KubernetesFeature = AddedIn(34);

/// kubelet serves a renewed certificate to clients that connect by address, as the API server does (#133654).
pub(crate) const SERVER_CERTIFICATE_RELOAD: KubernetesFeature = AddedIn(36);
/// With nftables, a starting kube-proxy leaves the chains of endpoints as they are (#130119, in 1.33; #136499).
pub(crate) const REUSED_ENDPOINT_CHAINS: KubernetesFeature = RemovedIn(36);

/// The feature gate `WatchList` can be turned off. A component that is asked to turn a locked gate off exits (#144195).
pub(crate) const WATCH_LIST_IS_OPTIONAL: KubernetesFeature = RemovedIn(38);

/// A flag, a field or a behaviour that only some minor versions have.
#[derive(Debug, Clone, Copy)]
pub(crate) enum KubernetesFeature {
    /// The first minor version with it.
    AddedIn(u32),
    /// The first minor version without it.
    RemovedIn(u32),
}

impl KubernetesFeature {
    /// Returns true if this minor version has the feature.
    pub(crate) fn is_in(self, minor: u32) -> bool {
        match self {
            Self::AddedIn(first) => minor >= first,
            Self::RemovedIn(first) => minor < first,
        }
    }

    /// Returns the minor version that added or removed it.
    pub(crate) fn minor(self) -> u32 {
        let (Self::AddedIn(minor) | Self::RemovedIn(minor)) = self;
        minor
    }
}
