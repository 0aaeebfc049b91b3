//! Publishes the state of manifests and charts on a control-plane node that does not lead. That node checks the files of
//! the manifests, so that an operator learns of a missing one before it is needed.

use std::time::Duration;

use muster_kubernetes::manifests::ALL_MANIFESTS;
use muster_state::ClusterState;
use muster_units::releases::ReleaseStore;
use openraft::rt::WatchReceiver as _;

use super::manifests::{ManifestProgress, load};
use crate::config::agreed;
use crate::controller::Controller;
use crate::raft::RaftGroup;
use crate::status::{PartStatus, StatusWriter};

const NO_LEADER: &str = "the cluster has no leader";

pub(super) struct FollowerReport {
    group: RaftGroup,
    uploads: ReleaseStore,
    status: StatusWriter,
    progress: ManifestProgress,
}

impl FollowerReport {
    pub(super) fn new(group: RaftGroup, uploads: ReleaseStore, status: StatusWriter) -> Self {
        Self { group, uploads, status, progress: ManifestProgress::default() }
    }
}

impl Controller for FollowerReport {
    const NAME: &'static str = "manifest-files";

    async fn round(&mut self) -> anyhow::Result<Duration> {
        let state = self.group.state();
        let version = state.config_version();
        let leader = self.group.metrics().borrow_watched().current_leader;
        let has_leader = leader.is_some_and(|leader| leader != self.group.me());
        let mut charts = PartStatus { version, ..PartStatus::default() };
        if !has_leader {
            for chart in agreed::of_state(&state).map_or_default(|config| config.charts()) {
                charts.pending.insert(chart.setting, NO_LEADER.to_owned());
            }
        }
        self.status.set_charts(charts);
        self.status.set_chart_releases(Vec::new());
        let manifests = load(state, self.uploads.clone()).await;
        let mut problems = manifests.problems;
        self.progress.begin(version);
        if has_leader || manifests.objects.is_empty() {
            return Ok(self.progress.publish(&self.status, problems));
        }
        problems.add(ALL_MANIFESTS, format!("are not applied: {NO_LEADER}"), true);
        Ok(self.progress.publish_untried(&self.status, problems))
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        state.config_version()
    }
}
