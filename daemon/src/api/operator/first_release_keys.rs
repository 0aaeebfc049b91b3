//! Takes the release keys that `musterctl init` has chosen, and ends them once the configuration names keys.

use std::sync::Arc;
use std::time::Duration;

use muster_messages::operator as wire;
use muster_release::{MinisignKey, TrustedKeys};
use muster_state::command::SetFirstReleaseKeys;
use muster_state::feature_level::FIRST_RELEASE_KEYS;
use muster_state::{AuditActor, ClusterState, Command};
use muster_types::FeatureLevel;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::warn;

use super::context::{CallContext, OperatorContext};
use crate::config::agreed;

/// Interval at which the leader looks at the configuration.
const INTERVAL: Duration = Duration::from_secs(1);

impl OperatorContext {
    pub(super) async fn trust_first_release_keys(
        &self,
        caller: &CallContext,
        request: wire::TrustFirstReleaseKeysRequest,
    ) -> Result<wire::TrustFirstReleaseKeysReply, Status> {
        let invalid = |why: String| Status::invalid_argument(format!("keys: {why}"));
        let keys: Result<Vec<MinisignKey>, _> =
            request.keys.iter().map(|key| key.parse()).collect();
        let keys = keys.map_err(|error| invalid(error.to_string()))?;
        TrustedKeys::new(keys.clone(), 1).map_err(|error| invalid(error.to_string()))?;
        // This needs no leader, so a cluster that is still forming delays no command.
        if self.group.state().feature_level() == FeatureLevel::FIRST {
            return Ok(wire::TrustFirstReleaseKeysReply { is_early: true });
        }
        let state = self.before_change().await?;
        if state.feature_level() >= FIRST_RELEASE_KEYS && state.first_release_keys().is_none() {
            let set = SetFirstReleaseKeys { keys, by: caller.actor };
            self.propose(Command::SetFirstReleaseKeys(set)).await?;
        }
        Ok(wire::TrustFirstReleaseKeysReply::default())
    }
}

/// Runs until `stop`. Without it, a key that the configuration has revoked would return with the removal of that list.
pub async fn run(context: Arc<OperatorContext>, stop: CancellationToken) {
    stop.run_until_cancelled(Box::pin(async {
        loop {
            context.group.sleep_as_leader(INTERVAL).await;
            if context.group.is_leader() && are_replaced(&context.group.state()) {
                let end = SetFirstReleaseKeys { keys: Vec::new(), by: AuditActor::Cluster };
                if let Err(error) = context.propose(Command::SetFirstReleaseKeys(end)).await {
                    warn!(reason = error.message(), "cannot end the first release keys");
                }
            }
        }
    }))
    .await;
}

fn are_replaced(state: &ClusterState) -> bool {
    state.feature_level() >= FIRST_RELEASE_KEYS
        && state.first_release_keys().is_none_or(|keys| !keys.is_empty())
        && state.config_trial().is_none()
        && agreed::of_state(state).is_ok_and(|config| config.names_release_keys())
}
