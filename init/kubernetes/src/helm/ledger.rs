//! What is known about a release without reading a record: its revisions, and Muster's notes.

use std::collections::BTreeSet;
use std::time::Duration;

use aws_lc_rs::digest::SHA256;
use data_encoding::HEXLOWER;
use muster_types::kubernetes::{HelmChart, ObjectName};
use serde::{Deserialize, Serialize};

/// Has the digest of the chart and the values that Muster has asked for.
pub(super) const DIGEST_LABEL: &str = "muster.internal/digest";

/// Has a new number for each run of Muster. Helm copies labels, so the revision of a person repeats an earlier number.
pub(super) const RUN_LABEL: &str = "muster.internal/run";

pub(super) const DEPLOYED: &str = "deployed";
pub(super) const SUPERSEDED: &str = "superseded";
pub(super) const FAILED: &str = "failed";

#[derive(Debug, Clone, Default)]
pub(super) struct Ledger {
    /// The revisions that Muster's Helm has written, the oldest first.
    pub(super) own: Vec<Revision>,
    /// Those in the release's namespace. Whoever may write Secrets there may have written them.
    pub(super) public: Vec<Revision>,
    pub(super) notes: Notes,
    /// The uids of all that an operator has agreed to lose for the present entry.
    pub(super) consent: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Revision {
    pub(super) number: u32,
    pub(super) uid: String,
    pub(super) age: Duration,
    pub(super) status: String,
    /// Empty in a record that only stands in for one that Muster has not written.
    pub(super) digest: String,
    pub(super) run: String,
    /// Empty in a public revision.
    pub(super) summary: Summary,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Summary {
    pub(super) version: String,
    pub(super) workloads: Vec<ObjectName>,
    /// It has a claim or an upgrade hook.
    pub(super) has_state: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Notes {
    /// The last revision whose workloads have become ready.
    pub(super) good: Option<u32>,
    pub(super) failure: Option<Failure>,
    /// An interrupted run may have changed the objects of the last revision.
    pub(super) is_dirty: bool,
    /// Objects of revisions that Helm does not compare with. They are deleted after the next run, unless the chart has them.
    pub(super) leftovers: BTreeSet<ObjectName>,
    /// The digest of the entry whose `crds/` were applied last; empty while that is under way.
    pub(super) defined_for: Option<String>,
    /// What the last run has not deleted, because nobody had agreed.
    pub(super) kept: BTreeSet<String>,
}

/// A change that is not tried again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Failure {
    /// The digest and the `attempt` of the entry.
    pub(super) digest: String,
    pub(super) attempt: u32,
    pub(super) reason: String,
    pub(super) returned_to: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Consent {
    /// The entry that it was given for; `None` for an uninstall.
    pub(super) digest: Option<String>,
    pub(super) uids: BTreeSet<String>,
}

impl Notes {
    /// A failed upgrade leaves its CRDs, also when Helm need not run for the entry after it.
    pub(super) fn has_other_definitions(&self, digest: &str) -> bool {
        self.defined_for.as_ref().is_some_and(|other| other != digest)
    }
}

impl Revision {
    pub(super) fn is_pending(&self) -> bool {
        self.status.starts_with("pending-")
    }

    pub(super) fn was_deployed(&self) -> bool {
        [DEPLOYED, SUPERSEDED].contains(&self.status.as_str())
    }

    pub(super) fn deploys(&self, digest: &str) -> bool {
        self.status == DEPLOYED && self.digest == digest
    }
}

impl Ledger {
    /// Returns the last own revision that was deployed.
    pub(super) fn deployed(&self) -> Option<&Revision> {
        self.own.iter().rfind(|revision| revision.was_deployed())
    }

    pub(super) fn good(&self) -> Option<&Revision> {
        self.own.iter().find(|revision| Some(revision.number) == self.notes.good)
    }

    /// Returns true if this own revision, or a later one, may have changed stored data.
    pub(super) fn has_state_since(&self, first: &Revision) -> bool {
        self.own.iter().any(|own| own.number >= first.number && own.summary.has_state)
    }

    /// Returns the last public revision, unless the release is uninstalled.
    pub(super) fn installed(&self) -> Option<&Revision> {
        self.public.last().filter(|last| last.status != "uninstalled")
    }

    /// Returns true if no revision of the installed release is from Muster.
    pub(super) fn is_foreign(&self) -> bool {
        self.installed().is_some() && self.public.iter().all(|revision| revision.run.is_empty())
    }

    /// Returns the last public revision, if somebody else has written it.
    pub(super) fn ahead(&self) -> Option<&Revision> {
        let own = self.own.last().filter(|_| !self.is_foreign());
        self.installed().filter(|last| own.is_none_or(|own| own.number < last.number))
    }
}

/// Returns `None` for a release that is to be uninstalled.
pub(super) fn digest(chart: &HelmChart) -> Option<String> {
    let asked = zeroize::Zeroizing::new(format!("{}\n{}", chart.source.as_ref()?, *chart.values));
    Some(short_digest(&asked))
}

pub(super) fn short_digest(text: &str) -> String {
    HEXLOWER.encode(&aws_lc_rs::digest::digest(&SHA256, text.as_bytes()).as_ref()[..16])
}

#[cfg(test)]
mod tests {
    use muster_compat::{check, with_new_fields_json};

    use super::*;

    #[test]
    fn the_notes_are_read_as_they_were_written() {
        let name = ObjectName {
            api_version: "v1".into(),
            kind: "A".into(),
            namespace: "b".into(),
            name: "c".into(),
        };
        let failure =
            Failure { digest: "a".into(), attempt: 1, reason: "why".into(), returned_to: Some(1) };
        let written = (
            Notes {
                good: Some(1),
                failure: Some(failure),
                is_dirty: true,
                defined_for: Some("a".into()),
                leftovers: [name.clone()].into(),
                kept: ["a".into()].into(),
            },
            Summary { version: "1.0.0".into(), workloads: vec![name], has_state: true },
            Consent { digest: Some("a".into()), uids: ["b".into()].into() },
        );
        let sample = check("node/chart-notes.json", &serde_json::to_vec(&written).unwrap());
        for bytes in [with_new_fields_json(&sample, &[]), sample] {
            assert_eq!(
                serde_json::from_slice::<(Notes, Summary, Consent)>(&bytes).unwrap(),
                written
            );
        }
    }
}
