//! What Muster OS adds to the operator API: its `node.yaml`, and upgrades that reboot.

use muster_config::ConfigDocument;
use muster_init::units::ProgramVersion;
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

    /// Adds the drains to a plan that changes the image of its nodes, and refuses an etcd that nobody has confirmed.
    pub(super) async fn check_image_upgrade(
        &self,
        (state, plan): (&ClusterState, &mut StartRollout),
        upgrade: &wire::disruption::Upgrade,
    ) -> Result<(), Status> {
        let releases = &self.node_calls.releases;
        match &plan.disruption {
            Disruption::Upgrade { release }
                if releases.has_image(release).unwrap_or_else(is_muster_os) =>
            {
                if !upgrade.upgrades_etcd {
                    let image =
                        releases.image(release).await.map_err(Status::failed_precondition)?;
                    let members =
                        state.members().filter_map(|member| member.etcd.as_ref()?.version.parse());
                    let refusal =
                        image.and_then(|image| etcd_refusal(image.etcd.parse().ok()?, members));
                    refusal.map_or(Ok(()), |why| Err(Status::failed_precondition(why)))?;
                }
            }
            Disruption::Rollback { release }
                if releases.has_image(release).unwrap_or_else(is_muster_os) => {}
            _ => return Ok(()),
        }
        // The pods of an only node could run nowhere else.
        let has_others = state.kubernetes().is_some() && state.members().nth(1).is_some();
        if has_others && !upgrade.skips_drain && state.feature_level() >= IMAGE_UPGRADES {
            (plan.drains, plan.options.reboots) = (vec![true; plan.nodes.len()], true);
        }
        Ok(())
    }
}

/// Once all members have a newer minor version, etcd refuses the older one, which the other slot has.
fn etcd_refusal(
    new: ProgramVersion,
    members: impl Iterator<Item = ProgramVersion>,
) -> Option<String> {
    let oldest =
        members.min().filter(|oldest| (oldest.major, oldest.minor) < (new.major, new.minor))?;
    Some(format!(
        "the image upgrades etcd from {oldest} to {new}, so after the last control-plane node none can fall back to its \
         other slot, or roll back; save a snapshot, and add --upgrade-etcd"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_minor_version_of_etcd_needs_a_confirmation() {
        let refusal = |new: &str, members: [&str; 2]| {
            etcd_refusal(new.parse().unwrap(), members.iter().map(|one| one.parse().unwrap()))
        };
        assert_eq!(refusal("3.5.32", ["3.5.30", "3.5.30"]), None);
        assert!(refusal("3.6.5", ["3.6.5", "3.5.32"]).unwrap().contains("from 3.5.32 to 3.6.5"));
    }
}
