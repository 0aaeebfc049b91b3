//! The programs that an upgrade brings, and the consent to a minor version of etcd from which there is no way back.

use crate::operation_error::OperationError;
use crate::operations::context::Operations;
use muster_messages::operator as wire;
use muster_state::ClusterState;
use muster_state::command::StartRollout;
use muster_state::rollout::Disruption;
use muster_units::units::ProgramVersion;

impl Operations {
    /// Returns the programs of the release that a plan upgrades to. Refuses an etcd that nobody has confirmed.
    pub(crate) async fn check_programs(
        &self,
        state: &ClusterState,
        plan: &StartRollout,
        upgrade: &wire::disruption::Upgrade,
    ) -> Result<Vec<wire::ReleasedProgram>, OperationError> {
        let Disruption::Upgrade { release } = &plan.disruption else { return Ok(Vec::new()) };
        let releases = &self.participant.releases;
        let stored = releases.store().get(release).ok_or_else(|| {
            OperationError::unavailable(
                "this node does not have the release yet; see `musterctl release list`",
            )
        })?;
        let mut programs = stored.manifest().program_versions();
        if let Some(unstated @ None) = programs.get_mut("etcd") {
            let image = releases.image(release).await.map_err(OperationError::refused)?;
            *unstated = image.and_then(|image| image.etcd.parse().ok());
        }
        if let Some(Some(new)) = programs.get("etcd")
            && !upgrade.upgrades_etcd
            && plan.nodes.iter().any(|node| state.is_control_plane(node))
        {
            let members =
                state.members().filter_map(|member| member.etcd.as_ref()?.version.parse());
            if let Some(why) = etcd_refusal(new.into(), members) {
                return Err(OperationError::refused(why));
            }
        }
        let programs = programs.into_iter().map(|(name, version)| wire::ReleasedProgram {
            name,
            version: version.map_or_default(|version| version.to_string()),
        });
        Ok(programs.collect())
    }
}

/// Once all members have a newer minor version, etcd refuses the older one.
fn etcd_refusal(
    new: ProgramVersion,
    members: impl Iterator<Item = ProgramVersion>,
) -> Option<String> {
    let oldest =
        members.min().filter(|oldest| (oldest.major, oldest.minor) < (new.major, new.minor))?;
    Some(format!(
        "the release upgrades etcd from {oldest} to {new}, so after the last control-plane node none can roll back; \
         save a snapshot, and add --upgrade-etcd"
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
