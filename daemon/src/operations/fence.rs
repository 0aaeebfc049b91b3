//! An admin's word that a machine is off.

use std::time::Duration;

use muster_gossip::LivenessState;
use muster_kubernetes::api::dead_pods::FencePlan;
use muster_kubernetes::api::dead_taints::{LEASE_INTERVAL, has_renewed_lease};
use muster_kubernetes::api::{ApiError, KubernetesApiClient, nodes};
use muster_kubernetes_objects::Node;
use muster_messages::operator as wire;
use muster_state::command::FencingChange;
use muster_state::feature_level::FENCING;
use muster_state::{Command, Member};
use muster_types::NodeName;
use tokio::time::{sleep, timeout};

use super::context::{Caller, Operations};
use crate::kubernetes::failover::probe::is_gone;
use crate::operation_error::OperationError;
use crate::pki::kubernetes_keys::NOT_ENABLED;
use crate::process::clock;

/// Longest wait for the leader to delete the pods, and the interval of the checks.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const RELEASE_INTERVAL: Duration = Duration::from_millis(200);

impl Operations {
    pub(crate) async fn fence_node(
        &self,
        caller: &Caller,
        request: &wire::FenceNodeRequest,
    ) -> Result<wire::FenceNodeReply, OperationError> {
        let state = self.before_change().await?;
        let member = state.find(&request.node)?;
        state.kubernetes().ok_or_else(|| OperationError::refused(NOT_ENABLED))?;
        state.check_feature_level(FENCING)?;
        let mut client = self.kubernetes_client().ok_or_else(|| {
            OperationError::unavailable("this node runs no Kubernetes; see `musterctl status`")
                .not_begun()
        })?;
        Box::pin(self.check_silence(member)).await?;
        let name = &member.name;
        let node = client.find::<Node>(&format!("{}/{name}", nodes::PATH)).await;
        let node = node.map_err(|error| api_failure(&error))?.ok_or_else(|| {
            OperationError::refused(format!(
                "Kubernetes has no Node {name}, so no pod waits for it"
            ))
        })?;
        // A firewall may drop the probes of a machine whose `musterd` hangs.
        let has_renewed = has_renewed_lease(&mut client, name, clock::now_millis()).await;
        if has_renewed.map_err(|error| api_failure(&error))? {
            let reason =
                format!("the kubelet of {name} has reported within the last {LEASE_INTERVAL:?}");
            return Err(OperationError::refused(reason)
                .with_advice("again after that time, if the machine is off"));
        }
        let plan = FencePlan::read(&mut client, name).await.map_err(|error| api_failure(&error))?;
        let mut is_pending = false;
        if !request.dry_run {
            let boot = node.status.node_info.boot_id;
            let fence =
                FencingChange::Fence { node: member.id, boot, record: None, by: caller.actor };
            self.propose(Command::Fencing(fence)).await?;
            let released = Box::pin(until_released(&mut client, name));
            is_pending = timeout(caller.shorten(RELEASE_TIMEOUT), released).await.is_err();
        }
        let staying = plan.staying.into_iter();
        let staying =
            staying.map(|(name, why)| wire::StayingPod { name, reason: why.as_str().to_owned() });
        Ok(wire::FenceNodeReply {
            name: name.to_string(),
            released: plan.released,
            staying: staying.collect(),
            is_pending,
        })
    }

    async fn check_silence(&self, member: &Member) -> Result<(), OperationError> {
        // A firewall may drop the probes of a machine whose `musterd` answers.
        let is_alive = || {
            self.liveness().get(&member.id).is_some_and(|seen| seen.state == LivenessState::Alive)
        };
        let verdict = if member.id == self.group.me() {
            Some(false)
        } else {
            is_gone(&self.node, &self.group, member.id).await
        };
        let name = &member.name;
        match verdict {
            Some(true) if !is_alive() => Ok(()),
            Some(_) => Err(OperationError::refused(format!(
                "the machine of {name} answers, so its pods may still write to their volumes"
            ))
            .with_advice(format!("switch the machine off first, or `musterctl drain {name}`"))),
            None => Err(OperationError::refused(format!(
                "too few control-plane nodes have probed {name}"
            ))
            .with_advice("musterctl status")),
        }
    }
}

async fn until_released(client: &mut KubernetesApiClient, node: &NodeName) {
    while !FencePlan::read(client, node).await.is_ok_and(|plan| plan.released.is_empty()) {
        sleep(RELEASE_INTERVAL).await;
    }
}

fn api_failure(error: &ApiError) -> OperationError {
    OperationError::refused(format!("cannot ask the API of Kubernetes: {error}"))
        .with_advice("musterctl kubernetes status")
}
