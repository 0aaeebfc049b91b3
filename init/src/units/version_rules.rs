//! The table of upstream's rules for the versions of etcd and containerd. Pure.

use std::ops::RangeInclusive;

use super::ProgramVersion;

const fn v(major: u32, minor: u32, patch: u32) -> ProgramVersion {
    ProgramVersion { major, minor, patch }
}

/// The patch version that all members need before the next minor version. 3.4 has none.
/// Source: the upgrade guides for 3.6 and 3.7 in <https://github.com/etcd-io/website>.
const ETCD_BEFORE_NEXT_MINOR: [ProgramVersion; 2] = [v(3, 5, 32), v(3, 6, 11)];

/// A member that is killed may lose committed writes (etcd issue 13766).
const CORRUPTING_ETCD: RangeInclusive<ProgramVersion> = v(3, 5, 0)..=v(3, 5, 2);

/// The first versions whose progress notifications the API server relies on.
/// Source: `feature_support_checker.go` of k8s.io/apiserver.
const ETCD_WITH_PROGRESS: [ProgramVersion; 2] = [v(3, 4, 31), v(3, 5, 13)];

/// Source: kubeadm's `MinExternalEtcdVersion`, in the last patch versions of 1.31 and later.
const ETCD_FOR_KUBERNETES: ProgramVersion = v(3, 5, 24);

/// For each minor version of Kubernetes, the first patch version of each recommended containerd. A containerd that is
/// newer than all of a row is accepted. The last row also applies to later versions of Kubernetes.
/// Source: "Kubernetes Support" in <https://github.com/containerd/containerd/blob/main/RELEASES.md>.
const CONTAINERD_FOR_KUBERNETES: [(u32, &[ProgramVersion]); 8] = [
    (26, &[v(1, 6, 15), v(1, 7, 0)]),
    (30, &[v(1, 6, 28), v(1, 7, 13), v(2, 0, 0)]),
    (31, &[v(1, 6, 34), v(1, 7, 20), v(2, 0, 0)]),
    (32, &[v(1, 6, 36), v(1, 7, 24), v(2, 0, 1)]),
    (33, &[v(1, 6, 36), v(1, 7, 24), v(2, 0, 4)]),
    (34, &[v(1, 6, 39), v(1, 7, 28), v(2, 0, 6), v(2, 1, 3)]),
    (35, &[v(1, 7, 28), v(2, 1, 5), v(2, 2, 0)]),
    (36, &[v(2, 2, 0)]),
];

/// Returns the first entry that `version` must be upgraded to. `firsts` is sorted, with one entry per minor version.
fn next_accepted(version: ProgramVersion, firsts: &[ProgramVersion]) -> Option<ProgramVersion> {
    let series = |one: &ProgramVersion| (one.major, one.minor);
    let first = firsts.iter().find(|first| series(first) >= series(&version))?;
    (version < *first).then_some(*first)
}

/// Returns the version that members on `from` need before the next minor version, unless they have it.
pub fn etcd_before_next_minor(from: ProgramVersion) -> Option<ProgramVersion> {
    next_accepted(from, &ETCD_BEFORE_NEXT_MINOR).filter(|needed| needed.minor == from.minor)
}

/// Returns true for a version of etcd that can make its members' data differ.
pub fn etcd_corrupts_data(etcd: ProgramVersion) -> bool {
    CORRUPTING_ETCD.contains(&etcd)
}

/// Returns true if the API server can stream lists from this etcd.
pub fn etcd_reports_progress(etcd: ProgramVersion) -> bool {
    next_accepted(etcd, &ETCD_WITH_PROGRESS).is_none()
}

/// Returns the reason why this etcd should be upgraded.
pub fn etcd_warning(etcd: ProgramVersion, has_kubernetes: bool) -> Option<String> {
    let remedy = format!("upgrade to {ETCD_FOR_KUBERNETES} or newer, such as the bundled etcd");
    if etcd_corrupts_data(etcd) {
        return Some(format!("etcd {etcd} can corrupt its data: {remedy}"));
    }
    (has_kubernetes && etcd < ETCD_FOR_KUBERNETES)
        .then(|| format!("etcd {etcd} is too old for Kubernetes: {remedy}"))
}

/// Returns the reason why this containerd should be upgraded for this version of Kubernetes.
pub fn containerd_warning(
    containerd: ProgramVersion,
    kubernetes: ProgramVersion,
) -> Option<String> {
    let minor = kubernetes.minor;
    let (_, firsts) = CONTAINERD_FOR_KUBERNETES.iter().rfind(|(first, _)| *first <= minor)?;
    let needed = next_accepted(containerd, firsts)?;
    Some(format!(
        "containerd {containerd} is too old for Kubernetes 1.{minor}: upgrade to {needed} or newer"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containerd_is_compared_within_its_own_series() {
        for (containerd, minor, needed) in [
            (v(1, 6, 20), 20, None),
            (v(1, 6, 20), 29, None),
            (v(1, 6, 20), 34, Some("1.6.39")),
            (v(1, 6, 39), 34, None),
            (v(1, 7, 27), 34, Some("1.7.28")),
            (v(2, 3, 0), 34, None),
            (v(2, 0, 7), 35, Some("2.1.5")),
            (v(2, 1, 9), 35, None),
            (v(2, 1, 9), 37, Some("2.2.0")),
        ] {
            let warning = containerd_warning(containerd, v(1, minor, 0));
            let advised = warning.as_ref().and_then(|text| text.split(' ').nth_back(2));
            assert_eq!(advised, needed, "{containerd} 1.{minor}");
        }
    }

    #[test]
    fn an_old_etcd_is_reported_only_with_kubernetes_and_a_corrupting_one_always() {
        let warns = |etcd| [false, true].map(|with| etcd_warning(etcd, with).is_some());
        assert_eq!(warns(v(3, 4, 23)), [false, true]);
        assert_eq!(warns(v(3, 5, 2)), [true, true]);
        assert_eq!(warns(v(3, 5, 3)), [false, true]);
        assert_eq!(warns(v(3, 5, 24)), [false, false]);
    }

    #[test]
    fn progress_is_reported_from_a_patch_version_of_each_series() {
        let all = [v(3, 4, 30), v(3, 4, 31), v(3, 5, 12), v(3, 5, 13), v(3, 6, 0)];
        assert_eq!(all.map(etcd_reports_progress), [false, true, false, true, true]);
    }
}
