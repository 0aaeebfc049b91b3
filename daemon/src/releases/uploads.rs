//! Uploaded manifests for Kubernetes. They spread like releases, but only among control-plane nodes, and the configuration
//! is their catalogue.

use muster_config::{ClusterConfig, ManifestSource};
use muster_init::releases::ReleaseStore;
use muster_release::Digest;
use muster_state::ClusterState;

/// Number of the latest versions of the configuration whose uploads are kept, for rollbacks.
const KEPT_VERSIONS: usize = 16;

/// Returns the uploads of a configuration, each with the path of its setting.
pub fn of_config(config: &ClusterConfig) -> impl Iterator<Item = (String, Digest)> + use<> {
    config.manifests().into_iter().filter_map(|manifest| match manifest.source {
        ManifestSource::Upload(digest) => Some((manifest.setting, digest.parse().ok()?)),
        ManifestSource::Inline(_) | ManifestSource::File { .. } => None,
    })
}

/// Returns the uploads that a control-plane node keeps, those of the current version first.
pub fn kept(state: &ClusterState) -> Vec<Digest> {
    let versions = state.revisions().rev().take(KEPT_VERSIONS);
    let configs = versions.filter_map(|version| ClusterConfig::parse(&version.files).ok());
    let mut digests = Vec::new();
    for (_, digest) in configs.flat_map(|config| of_config(&config)) {
        if !digests.contains(&digest) {
            digests.push(digest);
        }
    }
    digests
}

/// Returns true if this node has all of an upload.
pub fn is_held(store: &ReleaseStore, digest: &Digest) -> bool {
    store
        .get(digest)
        .is_some_and(|stored| stored.is_complete() && stored.manifest().is_of_objects())
}
