//! Takes the release keys that `musterctl init` has chosen.

use muster_messages::operator as wire;
use muster_release::{MinisignKey, TrustedKeys};
use muster_state::Command;
use muster_state::command::SetFirstReleaseKeys;
use muster_state::feature_level::FIRST_RELEASE_KEYS;
use muster_types::FeatureLevel;
use tonic::Status;

use super::context::{CallContext, OperatorContext};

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
        let state = self.operations.before_change().await?;
        if state.feature_level() >= FIRST_RELEASE_KEYS && state.first_release_keys().is_none() {
            let set = SetFirstReleaseKeys { keys, by: caller.actor };
            self.operations.propose(Command::SetFirstReleaseKeys(set)).await?;
        }
        Ok(wire::TrustFirstReleaseKeysReply::default())
    }
}
