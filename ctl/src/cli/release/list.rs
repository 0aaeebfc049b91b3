//! `release list` and `release remove`: the releases that every node keeps.

use muster_messages::operator::{
    IncompleteRelease, ListReleasesReply, ListReleasesRequest, Release, RemoveReleaseReply,
    RemoveReleaseRequest,
};
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::client::{ApiClient, CallError};
use crate::output::{Printer, Render, format_size, non_empty, or_dash, table};

pub(crate) async fn list_releases(api: &mut ApiClient) -> Result<ListReleasesReply, CallError> {
    api.list_releases("list the releases", ListReleasesRequest {}).await
}

pub(super) async fn list(api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
    let ListReleasesReply { releases, members, trusted_keys, .. } = list_releases(api).await?;
    let releases = releases.into_iter().map(|release| ReleaseView::new(release, members)).collect();
    Ok(out.show(&Releases { releases, trusted_keys })?)
}

pub(super) async fn remove(
    version: String,
    api: &mut ApiClient,
    out: &mut Printer<'_>,
) -> Result<(), CommandFailure> {
    let RemoveReleaseReply { removed } = remove_release(version.clone(), api).await?;
    Ok(out.show(&Removed { version, removed })?)
}

pub(crate) async fn remove_release(
    version: String,
    api: &mut ApiClient,
) -> Result<RemoveReleaseReply, CallError> {
    let request = RemoveReleaseRequest { version };
    api.remove_release("remove the release", request).await
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Releases {
    releases: Vec<ReleaseView>,
    trusted_keys: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ReleaseView {
    version: String,
    architecture: String,
    feature_level: u32,
    upgrade_from: String,
    blocked: Vec<String>,
    kubernetes: Option<String>,
    size: u64,
    digest: String,
    /// Number of nodes that have all of it.
    nodes: usize,
    members: u32,
    incomplete: Vec<Incomplete>,
}

#[derive(Debug, Serialize)]
struct Incomplete {
    node: String,
    held: u64,
    problem: Option<String>,
}

impl ReleaseView {
    fn new(release: Release, members: u32) -> Self {
        let incomplete = release.incomplete.into_iter();
        let incomplete = incomplete.map(|IncompleteRelease { node, held, problem }| Incomplete {
            node,
            held,
            problem: Some(problem).filter(|problem| !problem.is_empty()),
        });
        let incomplete: Vec<_> = incomplete.collect();
        let all = usize::try_from(members).unwrap_or(usize::MAX);
        Self {
            version: release.version,
            architecture: release.architecture,
            feature_level: release.feature_level,
            upgrade_from: release.upgrade_from,
            blocked: release.blocked,
            kubernetes: non_empty(release.kubernetes),
            size: release.size,
            digest: release.digest,
            nodes: all.saturating_sub(incomplete.len()),
            members,
            incomplete,
        }
    }
}

impl Render for Releases {
    fn text(&self) -> String {
        let rows = self.releases.iter().map(|release| {
            [
                release.version.clone(),
                release.architecture.clone(),
                format_size(release.size),
                format!("{}/{}", release.nodes, release.members),
                release.digest.chars().take(12).collect(),
                or_dash(release.kubernetes.clone().unwrap_or_default()),
            ]
        });
        table(["VERSION", "ARCHITECTURE", "SIZE", "NODES", "DIGEST", "KUBERNETES"], rows)
    }

    fn prose(&self) -> String {
        let mut lines = Vec::new();
        for release in &self.releases {
            for Incomplete { node, held, problem } in &release.incomplete {
                let (has, all) = (format_size(*held), format_size(release.size));
                let why = problem.as_deref().map_or_default(|why| format!(": {why}"));
                lines.push(format!("{node} has {has} of {all} of {}{why}", release.version));
            }
        }
        if !self.trusted_keys.is_empty() {
            lines.push(format!("Trusted keys: {}", self.trusted_keys.join(", ")));
        }
        lines.join("\n")
    }
}

#[derive(Debug, Serialize)]
struct Removed {
    version: String,
    removed: u32,
}

impl Render for Removed {
    fn prose(&self) -> String {
        format!("Removed release {}. The nodes delete it within a minute.", self.version)
    }
}
