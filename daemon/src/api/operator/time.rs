//! Sets the time of a cluster that has no time server.

use muster_messages::operator::{self as wire, TimeSource};
use muster_pki::leaf::{self, SubjectKey};
use muster_state::{AuditAction, ClusterState};
use muster_types::UnixMillis;
use muster_types::error::chain;
use tokio::time::Instant;
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use crate::pki::certificate;
use crate::process::clock_control;

impl OperatorContext {
    pub(super) async fn set_time(
        &self,
        caller: &CallContext,
        request: wire::SetTimeRequest,
    ) -> Result<wire::SetTimeReply, Status> {
        let (time, received) = (UnixMillis::from_millis(request.time_ms), Instant::now());
        let state = self.operations.current().await?;
        let asked = (state.control_plane_ids().into_iter())
            .map(|node| self.operations.status_of(caller, node, caller.node_timeout()));
        let nodes = futures::future::join_all(asked).await;
        let unable = (!muster_os::paths::is_muster_os())
            .then(|| not_muster_os(&self.operations.name(&self.group.me())));
        let refusal = unable.or_else(|| nodes.iter().flatten().find_map(obstacle));
        if let Some(why) = refusal.or_else(|| unusable(&state, time)) {
            return Err(Status::failed_precondition(why));
        }
        let action =
            self.operations.record_audit(caller, AuditAction::SetTime, &time.to_rfc3339()).await?;
        let set = clock_control::set_for_cluster(time.saturating_add(received.elapsed()));
        let set = set.map_err(|error| Status::internal(chain(&error)));
        action.finish(set.map(|step_ms| wire::SetTimeReply { step_ms })).await
    }
}

fn not_muster_os(node: &impl std::fmt::Display) -> String {
    format!(
        "{node} does not run Muster OS, so Muster does not set its clock; use chrony or `date` on that machine"
    )
}

/// Returns the reason why a control-plane node would not follow.
fn obstacle(node: &wire::NodeStatusReply) -> Option<String> {
    let name = &node.name;
    match node.time_source() {
        TimeSource::Unspecified => {
            Some(format!("{name} runs an older release; it needs `musterctl upgrade` first"))
        }
        _ if node.os.is_none() => Some(not_muster_os(name)),
        TimeSource::Ntp => Some(format!(
            "{name} has a time server, which the cluster follows; correct that server, or change \
             machine.time.servers"
        )),
        TimeSource::None | TimeSource::Cluster => None,
    }
}

/// Returns the reason why the nodes would have no certificates at this time, and so could not be reached again.
fn unusable(state: &ClusterState, time: UnixMillis) -> Option<String> {
    let issue = || {
        let (member, machine) = (state.members().next()?, &state.authorities()?.machine);
        let key = SubjectKey::from(member.public_key);
        let since_1970 = time.saturating_duration_since(UnixMillis::default());
        let now = std::time::UNIX_EPOCH.checked_add(since_1970)?;
        leaf::issue(machine, &certificate::profile(member), &key, now).ok()
    };
    (!time.is_plausible() || issue().is_none()).then(|| {
        format!(
            "{} is before this release was built, or outside the validity of the cluster's authorities; check \
             `date` on this workstation, and `musterctl pki show`",
            time.to_rfc3339()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_of_muster_os_without_a_time_server_follow_an_admin() {
        for (source, is_muster_os, follows) in [
            (TimeSource::Cluster, true, true),
            (TimeSource::None, true, true),
            (TimeSource::Ntp, true, false),
            (TimeSource::Unspecified, true, false),
            (TimeSource::None, false, false),
        ] {
            let (time_source, os) = (source.into(), is_muster_os.then(wire::OsStatus::default));
            let node = wire::NodeStatusReply { time_source, os, ..Default::default() };
            assert_eq!(obstacle(&node).is_none(), follows, "{source:?} {is_muster_os}");
        }
    }
}
