//! Uploaded manifests and charts for Kubernetes. They spread like releases, but only among control-plane nodes, and the configuration
//! is their catalogue.

use std::collections::BTreeMap;

use muster_config::{ClusterConfig, ManifestSource};
use muster_release::Digest;
use muster_state::ClusterState;
use muster_types::ConfigVersion;
use muster_units::releases::ReleaseStore;

use crate::config::agreed;

/// Number of the latest versions of the configuration whose uploads are kept, for rollbacks.
const KEPT_VERSIONS: usize = 16;

/// Returns the uploads of a configuration, each with the path of its setting.
pub fn of_config(config: &ClusterConfig) -> impl Iterator<Item = (String, Digest)> + use<> {
    let manifests = config.manifests().into_iter().filter_map(|manifest| match manifest.source {
        ManifestSource::Upload(digest) => Some((manifest.setting, digest)),
        ManifestSource::Inline(_) | ManifestSource::File { .. } => None,
    });
    let charts = config
        .uploaded_charts()
        .into_iter()
        .map(|(name, digest)| (format!("cluster.uploadedCharts.{name}"), digest));
    manifests.chain(charts).filter_map(|(setting, digest)| Some((setting, digest.parse().ok()?)))
}

/// The uploads of each version that a control-plane node keeps them for.
#[derive(Debug, Default)]
pub struct KeptUploads(BTreeMap<ConfigVersion, Vec<Digest>>);

impl KeptUploads {
    /// Reads the versions that are new. Returns all uploads to keep, those of the current version first.
    pub fn update(&mut self, state: &ClusterState) -> Vec<Digest> {
        let (mut known, mut digests) = (std::mem::take(&mut self.0), Vec::new());
        for revision in state.revisions().rev().take(KEPT_VERSIONS) {
            let own = known.remove(&revision.version).unwrap_or_else(|| {
                let config = if revision.version == state.config_version() {
                    agreed::of_state(state)
                } else {
                    agreed::parse(&revision.files, agreed::list_rule(state))
                };
                config
                    .iter()
                    .flat_map(|config| of_config(config))
                    .map(|(_, digest)| digest)
                    .collect()
            });
            for digest in &own {
                if !digests.contains(digest) {
                    digests.push(*digest);
                }
            }
            self.0.insert(revision.version, own);
        }
        digests
    }
}

/// Returns true if this node has all of an upload.
pub fn is_held(store: &ReleaseStore, digest: &Digest) -> bool {
    store
        .get(digest)
        .is_some_and(|stored| stored.is_complete() && stored.manifest().is_of_objects())
}
