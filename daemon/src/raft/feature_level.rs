//! Detects that the group has moved to a feature level that this build does not support.

use muster_state::feature_level::SUPPORTED;
use muster_types::FeatureLevel;
use tonic::Status;

use super::group::RaftGroup;
use crate::process::version::VERSION;

impl RaftGroup {
    /// Refuses a message of a newer member that this build cannot read, and records the level that
    /// it needs.
    pub(crate) fn check_feature_level(&self, needed: FeatureLevel) -> Result<(), Status> {
        if needed <= SUPPORTED {
            return Ok(());
        }
        self.received_level.send_if_modified(|highest| {
            let is_higher = needed > *highest;
            *highest = needed.max(*highest);
            is_higher
        });
        Err(Status::failed_precondition(format!(
            "this message needs feature level {needed}, and musterd {VERSION} supports up to \
             {SUPPORTED}"
        )))
    }

    /// Waits until the group uses a higher feature level than `known`. Returns it. Pending if this
    /// node's Raft has ended.
    pub(crate) async fn wait_for_feature_level_above(&self, known: FeatureLevel) -> FeatureLevel {
        let (mut states, mut received) = (self.watch_state(), self.received_level.subscribe());
        let is_higher = |level: FeatureLevel| level > known;
        let received =
            async { received.wait_for(|level| is_higher(*level)).await.map(|level| *level) };
        let applied = async {
            let state = states.wait_for(|state| is_higher(state.feature_level())).await;
            state.map(|state| state.feature_level())
        };
        tokio::select! {
            biased;
            Ok(level) = received => level,
            Ok(level) = applied => level,
            else => std::future::pending().await,
        }
    }
}
