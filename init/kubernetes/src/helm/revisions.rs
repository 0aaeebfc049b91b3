//! The revisions of a release, from the labels of Helm's Secrets, and the step that follows from them.

use aws_lc_rs::digest::SHA256;
use data_encoding::HEXLOWER;
use muster_kubernetes_objects::AnyObject;
use muster_types::kubernetes::HelmChart;
use serde_json::json;

use crate::api::{ApiError, KubernetesApiClient, WriteVerb};

/// Has the digest of the chart and the values that Muster has asked for.
pub(super) const DIGEST_LABEL: &str = "muster.internal/digest";

/// Has a new number for each run of Muster. Helm copies labels, so the revision of a person repeats an earlier number.
pub(super) const RUN_LABEL: &str = "muster.internal/run";

/// One revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Revision {
    secret: String,
    resource_version: String,
    status: String,
    digest: String,
    run: String,
}

/// What makes a release match its entry.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Rest,
    Run,
    /// A run of Muster has not finished this revision. While it exists, Helm refuses every other.
    Discard(Revision),
    /// An installation has failed. With this revision, Helm would upgrade, and skip the hooks of an installation.
    Forget(Revision),
    /// Somebody else runs Helm.
    Yield,
    /// The release to uninstall is that of a person.
    Refuse,
}

/// Returns `None` for a release that is to be uninstalled.
pub(super) fn digest(chart: &HelmChart) -> Option<String> {
    let asked = zeroize::Zeroizing::new(format!("{}\n{}", chart.source.as_ref()?, *chart.values));
    Some(HEXLOWER.encode(&aws_lc_rs::digest::digest(&SHA256, asked.as_bytes()).as_ref()[..16]))
}

fn secrets(chart: &HelmChart) -> String {
    format!("/api/v1/namespaces/{}/secrets", chart.namespace)
}

/// Returns the revisions, the oldest first.
pub(super) async fn read(
    client: &mut KubernetesApiClient,
    chart: &HelmChart,
) -> Result<Vec<Revision>, ApiError> {
    let path = format!("{}?labelSelector=owner%3Dhelm,name%3D{}", secrets(chart), chart.name);
    let mut all = client.list_metadata(&path).await?.items;
    all.sort_by_key(|secret| secret.metadata.label("version").parse::<u64>().ok());
    let revision = |AnyObject { metadata }| Revision {
        status: metadata.label("status").to_owned(),
        digest: metadata.label(DIGEST_LABEL).to_owned(),
        run: metadata.label(RUN_LABEL).to_owned(),
        secret: metadata.name,
        resource_version: metadata.resource_version,
    };
    Ok(all.into_iter().map(revision).collect())
}

/// Leaves a revision that has changed since it was read.
pub(super) async fn delete(
    client: &mut KubernetesApiClient,
    chart: &HelmChart,
    revision: &Revision,
) -> Result<(), ApiError> {
    let options = json!({"preconditions": {"resourceVersion": revision.resource_version}});
    match client
        .change(WriteVerb::Delete, &format!("{}/{}", secrets(chart), revision.secret), &options)
        .await
    {
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
        deleted => deleted,
    }
}

/// Makes the next step a run, whatever is wanted then: an interrupted run may have changed the objects of this revision.
pub(super) async fn invalidate(
    client: &mut KubernetesApiClient,
    chart: &HelmChart,
    revision: &Revision,
) -> Result<(), ApiError> {
    let change = json!({"metadata": {"labels": {DIGEST_LABEL: null}}});
    client
        .change(WriteVerb::Merge, &format!("{}/{}", secrets(chart), revision.secret), &change)
        .await
}

/// `wanted`: the result of [`digest`].
pub(super) fn next_step(revisions: &[Revision], wanted: Option<&str>) -> Step {
    let Some((last, earlier)) = revisions.split_last() else {
        return if wanted.is_some() { Step::Run } else { Step::Rest };
    };
    let is_own = !last.run.is_empty() && earlier.iter().all(|one| one.run != last.run);
    match wanted {
        None if last.status == "uninstalled" => Step::Rest,
        None if last.run.is_empty() => Step::Refuse,
        Some(_) if revisions.iter().all(|one| one.status == "failed" && !one.run.is_empty()) => {
            Step::Forget(last.clone())
        }
        Some(_) if last.status.starts_with("pending-") && is_own => Step::Discard(last.clone()),
        _ if last.status.starts_with("pending-") && !is_own => Step::Yield,
        Some(digest) if last.status == "deployed" && last.digest == digest => Step::Rest,
        _ => Step::Run,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn helm_runs_only_for_a_difference_and_only_musters_own_revisions_are_discarded() {
        // Each revision is its status, its digest and its run.
        for (history, wanted, expected) in [
            ("", Some("a"), "Run"),
            ("deployed a 1", Some("a"), "Rest"),
            ("deployed a 1", Some("b"), "Run"),
            ("deployed", Some("a"), "Run"),
            ("deployed a 1, failed b 2", Some("a"), "Run"),
            ("deployed a 1, failed b 2", Some("b"), "Run"),
            ("pending-install a 1", Some("a"), "Discard"),
            ("deployed a 1, pending-upgrade b 2", Some("a"), "Discard"),
            ("deployed a 1, pending-upgrade a 1", Some("b"), "Yield"),
            ("superseded a 1, deployed b 2, pending-rollback a 1", None, "Yield"),
            ("pending-install", Some("a"), "Yield"),
            ("", None, "Rest"),
            ("deployed", None, "Refuse"),
            ("failed a 1", Some("a"), "Forget"),
            ("failed", Some("a"), "Run"),
            ("pending-install a 1", None, "Run"),
            ("uninstalling a 1", None, "Run"),
        ] {
            let revision = |words: &str| {
                let mut words = words.split(' ').map(str::to_owned);
                let [status, digest, run] = [(); 3].map(|()| words.next().unwrap_or_default());
                Revision { status, digest, run, ..Revision::default() }
            };
            let all: Vec<_> =
                history.split(", ").filter(|one| !one.is_empty()).map(revision).collect();
            let step = format!("{:?}", next_step(&all, wanted));
            assert!(step.starts_with(expected), "{history} for {wanted:?}: {step}");
        }
    }
}
