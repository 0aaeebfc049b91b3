//! The components that an upgrade changes, and those that cannot return. Pure.

use std::collections::{BTreeMap, BTreeSet};

use muster_release::Version;
use muster_types::kubernetes::{CONTAINERD, KUBELET};
use serde::Serialize;

pub(crate) const ETCD: &str = "etcd";

/// Each component's name for people, by the program that stands for it in a release.
const NAMES: [(&str, &str); 8] = [
    ("musterd", "Muster"),
    ("os", "Muster OS"),
    (ETCD, ETCD),
    (KUBELET, "Kubernetes"),
    (CONTAINERD, CONTAINERD),
    ("runc", "runc"),
    ("bridge", "CNI plugins"),
    ("helm", "Helm"),
];

/// The programs of a release, each with its version if that is known.
pub(crate) type ReleasedVersions = BTreeMap<String, Option<Version>>;

/// The programs that the nodes of a plan run, each with the versions that are known.
pub(crate) type RunningVersions = BTreeMap<&'static str, BTreeSet<String>>;

/// A component that an upgrade replaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct ComponentChange {
    component: &'static str,
    /// Empty if unknown.
    from: BTreeSet<String>,
    to: Option<String>,
    /// `rollback` is refused afterwards, or the versions that would rule that out are unknown.
    pub(crate) irreversible: bool,
}

impl ComponentChange {
    /// Compares a release with the nodes.
    pub(crate) fn all(released: &ReleasedVersions, running: &RunningVersions) -> Vec<Self> {
        let change = |(program, component): (&str, &'static str)| {
            let (version, from) = (released.get(program)?.as_ref(), running.get(program)?.clone());
            let to = version.map(Version::to_string);
            let is_same = !from.is_empty() && from.iter().all(|old| Some(old) == to.as_ref());
            let irreversible = program == ETCD && !keeps_minor(&from, version);
            (!is_same).then_some(Self { component, from, to, irreversible })
        };
        NAMES.into_iter().filter_map(change).collect()
    }

    /// Such as "etcd from 3.4.23 to 3.5.30".
    pub(crate) fn describe(&self) -> String {
        let unknown = || "an unknown version".to_owned();
        let from = Vec::from_iter(self.from.clone()).join(" and ");
        let from = if from.is_empty() { unknown() } else { from };
        format!("{} from {from} to {}", self.component, self.to.clone().unwrap_or_else(unknown))
    }

    /// Returns the list for people; empty without changes.
    pub(crate) fn list(changes: &[Self]) -> String {
        let line = |change: &Self| {
            let note = match (change.irreversible, change.to.is_some() && !change.from.is_empty()) {
                (true, true) => ": no way back once all members have it",
                (true, false) => ": no way back if that is a newer minor version",
                (false, _) => "",
            };
            format!("\n- {}{note}", change.describe())
        };
        let lines: String = changes.iter().map(line).collect();
        if lines.is_empty() { lines } else { format!("The upgrade changes:{lines}") }
    }
}

/// Returns true if no member of etcd gets a newer minor version. Once all have one, etcd refuses the older.
fn keeps_minor(from: &BTreeSet<String>, to: Option<&Version>) -> bool {
    let keeps = |old: &String| {
        let versions = old.parse::<Version>().ok().zip(to);
        versions.is_some_and(|(old, to)| (old.major, old.minor) >= (to.major, to.minor))
    };
    !from.is_empty() && from.iter().all(keeps)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_or_unknown_minor_version_of_etcd_is_irreversible() {
        let irreversible = |from: &[&str], to: &str| {
            let released = [ETCD, KUBELET].map(|name| (name.to_owned(), to.parse().ok())).into();
            let running = [(ETCD, from.iter().map(ToString::to_string).collect())].into();
            let changes = ComponentChange::all(&released, &running);
            changes.iter().map(|change| change.irreversible).collect::<Vec<_>>()
        };
        assert!(irreversible(&["3.5.30"], "3.5.30").is_empty());
        assert_eq!(irreversible(&["3.5.30"], "3.5.32"), [false]);
        assert_eq!(irreversible(&["3.4.23", "3.5.30"], "3.5.30"), [true]);
        assert_eq!(irreversible(&["3.5.30"], "unknown"), [true]);
        assert_eq!(irreversible(&[], "3.5.30"), [true]);
    }
}
