//! What Muster OS adds to the operator API: its `node.yaml`, and upgrades that reboot.

use muster_config::ConfigDocument;
use muster_messages::{OperatorMethod, operator as wire};
use muster_os::paths::is_muster_os;
use muster_state::command::StartRollout;
use muster_state::feature_level::{IMAGE_UPGRADES, WORKERS_WITHOUT_SECRETS};
use muster_state::rollout::Disruption;
use muster_state::{AuditAction, ClusterState};
use tonic::Status;

use super::OperatorContext;
use super::audit::subject_on;
use super::context::CallContext;
use crate::config::worker_file::without_secrets;

impl OperatorContext {
    pub(super) async fn replace_node_file(
        &self,
        caller: &CallContext,
        mut request: wire::ReplaceNodeFileRequest,
    ) -> Result<wire::ReplaceNodeFileReply, Status> {
        let (node, call) = (self.target(caller)?, OperatorMethod::ReplaceNodeFile);
        let state = self.group.state();
        if state.feature_level() >= WORKERS_WITHOUT_SECRETS && !state.is_control_plane(&node) {
            // A file with a mistake may have its secrets anywhere.
            ConfigDocument::parse_without_token(&request.text)
                .map_err(|error| Status::failed_precondition(error.in_file("node.yaml")))?;
            if let Some(scrubbed) = without_secrets(&request.text) {
                request.text = scrubbed.to_string();
            }
        }
        if request.dry_run {
            return self.call_node(&caller.key, node, call, &request).await;
        }
        let subject = subject_on("node.yaml", &self.name(&node));
        let action = self.record_audit(caller, AuditAction::ReplaceNodeFile, &subject).await?;
        action.finish(self.call_node(&caller.key, node, call, &request).await).await
    }

    /// Adds the drains to a plan that changes the image of its nodes.
    pub(super) fn add_image_drains(
        &self,
        (state, plan): (&ClusterState, &mut StartRollout),
        upgrade: &wire::disruption::Upgrade,
    ) {
        let (Disruption::Upgrade { release } | Disruption::Rollback { release }) = &plan.disruption
        else {
            return;
        };
        if !self.node_calls.releases.has_image(release).unwrap_or_else(is_muster_os) {
            return;
        }
        // The pods of an only node could run nowhere else.
        let has_others = state.kubernetes().is_some() && state.members().nth(1).is_some();
        if has_others && !upgrade.skips_drain && state.feature_level() >= IMAGE_UPGRADES {
            (plan.drains, plan.options.reboots) = (vec![true; plan.nodes.len()], true);
        }
    }
}
