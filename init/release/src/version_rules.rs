//! The table of rules for the versions of Muster, and upstream's rules for Kubernetes, etcd and containerd. Pure.

use std::ops::RangeInclusive;

use muster_types::UnixMillis;

use crate::ProgramVersion;

const fn v(major: u32, minor: u32, patch: u32) -> ProgramVersion {
    ProgramVersion { major, minor, patch }
}

/// The oldest version of Muster whose nodes may run beside those of this one.
pub const OLDEST_PEER: ProgramVersion = v(0, 2, 0);

/// The minor versions of Kubernetes whose flags this build knows.
pub const KUBERNETES_MINORS: RangeInclusive<u32> = 20..=38;

/// The patch version that all members need before the next minor version. 3.4 has none.
/// Source: the upgrade guides for 3.6 and 3.7 in <https://github.com/etcd-io/website>.
const ETCD_BEFORE_NEXT_MINOR: [ProgramVersion; 2] = [v(3, 5, 32), v(3, 6, 11)];

/// A member that is killed may lose committed writes (etcd issue 13766).
const CORRUPTING_ETCD: RangeInclusive<ProgramVersion> = v(3, 5, 0)..=v(3, 5, 2);

/// They panic at the requests of version 2 that etcd 3.5 has logged (etcd pull request 22804). The log of a member on 3.6
/// may still have those, however long ago its upgrade was.
const ETCD_FAILING_ON_OLD_LOGS: RangeInclusive<ProgramVersion> = v(3, 7, 0)..=v(3, 7, 3);

/// The first versions whose progress notifications the API server relies on.
/// Source: `feature_support_checker.go` of k8s.io/apiserver.
const ETCD_WITH_PROGRESS: [ProgramVersion; 2] = [v(3, 4, 31), v(3, 5, 13)];

/// Source: kubeadm's `MinExternalEtcdVersion`, in the last patch versions of 1.31 and later.
const ETCD_FOR_KUBERNETES: ProgramVersion = v(3, 5, 24);

/// For each minor version of Kubernetes, the first patch version of each recommended containerd. A containerd that is
/// newer than all of a row is accepted. The last row also applies to later versions of Kubernetes.
/// Source: "Kubernetes Support" in <https://github.com/containerd/containerd/blob/main/RELEASES.md>. That table drops
/// a containerd at its end of life, which has a warning of its own here.
const CONTAINERD_FOR_KUBERNETES: [(u32, &[ProgramVersion]); 9] = [
    (26, &[v(1, 6, 15), v(1, 7, 0)]),
    (30, &[v(1, 6, 28), v(1, 7, 13), v(2, 0, 0)]),
    (31, &[v(1, 6, 34), v(1, 7, 20), v(2, 0, 0)]),
    (32, &[v(1, 6, 36), v(1, 7, 24), v(2, 0, 1)]),
    (33, &[v(1, 6, 36), v(1, 7, 24), v(2, 0, 4)]),
    (34, &[v(1, 6, 39), v(1, 7, 28), v(2, 0, 6), v(2, 1, 3)]),
    (35, &[v(1, 7, 28), v(2, 1, 5), v(2, 2, 0)]),
    (36, &[v(2, 2, 0)]),
    (37, &[v(2, 3, 0)]),
];

/// The newest known version of each minor version of etcd that Muster runs. A download takes a newer patch version of
/// each component if upstream has one, so this and the next tables are minimums.
const ETCD_SERIES: [ProgramVersion; 4] = [v(3, 4, 45), v(3, 5, 37), v(3, 6, 18), v(3, 7, 5)];

/// From a minor version of Kubernetes on, the etcd that upstream tests it with.
/// Source: `build/dependencies.yaml` of <https://github.com/kubernetes/kubernetes>.
const FITTING_ETCD: [(u32, ProgramVersion); 3] =
    [(0, ETCD_SERIES[1]), (34, ETCD_SERIES[2]), (37, ETCD_SERIES[3])];

/// The same for containerd: the newest one with long-term support that kubelet works with.
const FITTING_CONTAINERD: [(u32, ProgramVersion); 3] =
    [(0, v(1, 6, 39)), (26, v(1, 7, 36)), (30, v(2, 3, 9))];

/// The minor versions that containerd 2.3.9 is tested with. Source: its `script/setup/runc-version` and `go.mod`.
pub const FITTING_RUNC: ProgramVersion = v(1, 5, 4);
pub const FITTING_CNI_PLUGINS: ProgramVersion = v(1, 9, 1);

/// Before 4.3.1, Helm does not wait for the CRDs of a chart (its pull request 32672).
pub const FITTING_HELM: ProgramVersion = v(4, 3, 3);
pub const FITTING_CATATONIT: ProgramVersion = v(0, 2, 1);

/// The last day of fixes for each minor version. An older one than the first has ended before it.
/// Sources: <https://containerd.io/releases/> and <https://endoflife.date/etcd>.
const END_OF_LIFE: [(&str, (u32, u32), &str); 9] = [
    ("containerd", (1, 6), "2025-08-23"),
    ("containerd", (1, 7), "2026-09-30"),
    ("containerd", (2, 0), "2027-03-31"),
    ("containerd", (2, 1), "2026-07-03"),
    ("containerd", (2, 2), "2026-11-06"),
    ("containerd", (2, 3), "2028-04-30"),
    ("containerd", (2, 4), "2027-05-16"),
    ("etcd", (3, 4), "2026-06-01"),
    ("etcd", (3, 5), "2027-07-31"),
];

/// Returns the etcd for a new cluster with this version of Kubernetes.
pub fn fitting_etcd(kubernetes: ProgramVersion) -> ProgramVersion {
    fitting(&FITTING_ETCD, kubernetes)
}

/// Returns the containerd for this version of Kubernetes.
pub fn fitting_containerd(kubernetes: ProgramVersion) -> ProgramVersion {
    fitting(&FITTING_CONTAINERD, kubernetes)
}

fn fitting(table: &[(u32, ProgramVersion)], kubernetes: ProgramVersion) -> ProgramVersion {
    table.iter().rfind(|(first, _)| *first <= kubernetes.minor).expect("the first row has 0").1
}

/// Returns true if Muster knows the flags and the files of this minor version of etcd.
pub fn is_known_etcd(etcd: ProgramVersion) -> bool {
    ETCD_SERIES.iter().any(|known| known.series() == etcd.series())
}

/// Returns the versions that the members of etcd must run one after the other, to get from one version to another.
pub fn etcd_steps(from: ProgramVersion, to: ProgramVersion) -> Vec<ProgramVersion> {
    let is_passed = |step: &ProgramVersion| {
        let needs_patch = step.series() == from.series() && etcd_before_next_minor(from).is_some();
        step.series() < to.series() && (step.series() > from.series() || needs_patch)
    };
    ETCD_SERIES.into_iter().filter(is_passed).chain([to]).collect()
}

/// Returns the etcd that a cluster gets without a step that cannot be undone: the newest of its minor version.
pub fn latest_etcd_patch(running: ProgramVersion) -> ProgramVersion {
    let known = ETCD_SERIES.into_iter().filter(|known| known.series() == running.series());
    known.fold(running, ProgramVersion::max)
}

/// Returns a warning if upstream no longer fixes this version. `program`: `kubelet`, `etcd` or `containerd`.
pub fn end_of_life(program: &str, version: ProgramVersion, now: UnixMillis) -> Option<String> {
    let (name, end) = if program == muster_types::kubernetes::KUBELET {
        // Since 1.22 a minor version ends every four months; 1.35 in February 2027 (https://kubernetes.io/releases).
        let month = (2027 * 12 + 1 - 35 * 4) + u64::from(version.minor.max(22)) * 4;
        ("Kubernetes", format!("{}-{:02}-28", month / 12, month % 12 + 1))
    } else {
        let mut rows = END_OF_LIFE.iter().filter(|(name, ..)| *name == program);
        (program, rows.find(|(_, series, _)| *series >= version.series())?.2.to_owned())
    };
    let ProgramVersion { major, minor, .. } = version;
    (now.to_rfc3339().get(..end.len())? > end.as_str()).then(|| {
        format!("{name} {major}.{minor} is past its end of life and gets no security fixes")
    })
}

/// Returns the first entry that `version` must be upgraded to. `firsts` is sorted, with one entry per minor version.
fn next_accepted(version: ProgramVersion, firsts: &[ProgramVersion]) -> Option<ProgramVersion> {
    let first = firsts.iter().find(|first| first.series() >= version.series())?;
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

/// Returns the patch version to take instead, if this etcd may not start on the data of an earlier minor version.
pub fn etcd_for_old_logs(etcd: ProgramVersion) -> Option<ProgramVersion> {
    let last = *ETCD_FAILING_ON_OLD_LOGS.end();
    ETCD_FAILING_ON_OLD_LOGS
        .contains(&etcd)
        .then_some(ProgramVersion { patch: last.patch + 1, ..last })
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
    fn etcd_passes_each_minor_version_and_the_patch_that_the_next_needs() {
        assert_eq!(etcd_steps(v(3, 5, 30), v(3, 6, 14)), [v(3, 5, 37), v(3, 6, 14)]);
        assert_eq!(etcd_steps(v(3, 5, 32), v(3, 7, 5)), [v(3, 6, 18), v(3, 7, 5)]);
        assert_eq!(etcd_steps(v(3, 4, 23), v(3, 5, 33)), [v(3, 5, 33)]);
        assert_eq!(latest_etcd_patch(v(3, 6, 20)), v(3, 6, 20));
    }

    #[test]
    fn a_version_ends_after_its_last_day() {
        // 2027-01-05 and 2027-03-01.
        let [january, march] = [1_799_107_200_000, 1_803_859_200_000].map(UnixMillis::from_millis);
        for (program, version, ended) in [
            ("kubelet", v(1, 20, 0), [true, true]),
            ("kubelet", v(1, 34, 3), [true, true]),
            ("kubelet", v(1, 35, 0), [false, true]),
            ("containerd", v(2, 0, 9), [false, false]),
            ("containerd", v(2, 1, 9), [true, true]),
            ("etcd", v(3, 6, 0), [false, false]),
        ] {
            let found = [january, march].map(|now| end_of_life(program, version, now).is_some());
            assert_eq!(found, ended, "{program} {version}");
        }
    }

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
            (v(2, 1, 9), 38, Some("2.3.0")),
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
