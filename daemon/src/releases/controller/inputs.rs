//! Inputs of the controller, and its part of the node's status.

use std::sync::Arc;

use muster_release::Digest;
use muster_transport::endpoint::{ClusterTrust, Endpoint};
use muster_types::NodeId;
use tokio::sync::watch;
use tracing::warn;

use crate::config::agreed::ConfigReceiver;
use crate::releases::NodeReleases;
use crate::status::{ReleaseStatus, StatusWriter};

/// Inputs of the controller.
#[derive(Debug)]
pub struct ReleaseController {
    pub me: NodeId,
    pub endpoint: Endpoint,
    pub trust: watch::Receiver<Arc<ClusterTrust>>,
    pub releases: NodeReleases,
    /// The configuration in force, which has the trusted keys.
    pub config: ConfigReceiver,
    pub status: StatusWriter,
}

impl ReleaseController {
    /// Publishes the state of a release, and logs a new problem.
    pub(super) fn publish(&self, release: Digest, problem: Option<String>, is_disk_full: bool) {
        let stored = self.releases.store().get(&release);
        let status = ReleaseStatus {
            held: stored.as_ref().map_or(0, |stored| stored.held_bytes()),
            is_complete: stored.is_some_and(|stored| stored.is_complete()),
            problem: problem.unwrap_or_default(),
            is_disk_full,
        };
        let why = status.problem.clone();
        if self.status.set_release(release, status) && !why.is_empty() {
            warn!(release = release.short(), why, "cannot get a release");
        }
    }
}
