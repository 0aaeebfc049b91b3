//! The orders of a rollout to its nodes. Pure.

use std::time::Duration;

use muster_messages::node::DisruptRequest;
use muster_messages::node::disrupt_request::{Action, Drain, Reboot, Rotate, Stage};
use muster_state::ClusterState;
use muster_state::rollout::{
    Disruption, DrainPolicy, NodeProgress, Rollout, RolloutNode, RolloutOptions, RolloutPhase,
};
use muster_types::kubernetes::{KUBELET, UpgradeStage};
use muster_types::time::whole_millis;
use muster_types::{NodeId, Role, UnixMillis};

use crate::status::DrainBlockers;

/// Time that a node with a new release has beyond the deadline and the settle time of the rollout, until it
/// returns to the release before by itself.
const TRIAL_MARGIN: Duration = Duration::from_mins(1);

/// The unit of an order with an action. A worker that does not know the action fails with these words.
const NO_UNIT: &str = "(its musterd is too old for this rollout)";

/// Returns the order that a waiting node will get.
pub(crate) fn for_waiting(
    state: &ClusterState,
    rollout: &Rollout,
    node: NodeId,
) -> Option<DisruptRequest> {
    let found = rollout.nodes.iter().find(|found| found.node == node)?;
    (found.progress == NodeProgress::Waiting)
        .then(|| order(state, rollout, found, Drain::Unspecified))
}

/// Returns the order for a node that holds the disruption slot, and the reason why it is not drained yet.
pub(crate) fn for_holder(
    state: &ClusterState,
    node: NodeId,
    drains: &DrainBlockers,
    now: UnixMillis,
) -> Option<(DisruptRequest, Option<String>)> {
    let rollout = state.rollout()?;
    let found = rollout.nodes.iter().find(|found| found.node == node)?;
    let NodeProgress::Disrupted { instance } = found.progress else { return None };
    let has_pods =
        rollout.draining().any(|holder| holder.node == node) && state.kubernetes().is_some();
    let undrained = drains.get(&(node, found.since)).cloned();
    let undrained =
        undrained.unwrap_or_else(|| has_pods.then(|| "the drain has not begun".to_owned()));
    let is_late =
        now.saturating_duration_since(found.since) > rollout.options.deadline.as_duration() / 2;
    let drain = match rollout.options.drain_policy {
        _ if undrained.is_none() => Drain::Done,
        _ if rollout.phase == RolloutPhase::Aborted => Drain::Cancelled,
        DrainPolicy::Force if is_late => Drain::Done,
        DrainPolicy::Skip if is_late => Drain::Cancelled,
        DrainPolicy::Pause | DrainPolicy::Force | DrainPolicy::Skip => Drain::Unspecified,
    };
    Some((DisruptRequest { instance, ..order(state, rollout, found, drain) }, undrained))
}

fn order(
    state: &ClusterState,
    rollout: &Rollout,
    node: &RolloutNode,
    drain: Drain,
) -> DisruptRequest {
    let RolloutOptions { settle, deadline, .. } = &rollout.options;
    let mut order = DisruptRequest {
        rollout: rollout.id.0,
        granted_ms: node.since.as_millis(),
        trial_ms: whole_millis(settle.as_duration() + deadline.as_duration() + TRIAL_MARGIN),
        ..DisruptRequest::default()
    };
    let action = match &rollout.disruption {
        Disruption::RestartNode => return order,
        Disruption::RestartMachine => return DisruptRequest { by_updater: true, ..order },
        Disruption::RestartUnit { unit } => return DisruptRequest { unit: unit.clone(), ..order },
        Disruption::RestartKubelet => return DisruptRequest { unit: KUBELET.to_owned(), ..order },
        Disruption::Upgrade { release } => {
            let role = |node: &RolloutNode| state.member(&node.node).map(|member| member.role);
            let is_proven = |other: &RolloutNode| {
                other.progress == NodeProgress::Done && role(other) == role(node)
            };
            let starts_twice = !rollout.nodes.iter().any(is_proven);
            let last = match rollout.stage.filter(|_| role(node) == Some(Role::ControlPlane)) {
                Some(UpgradeStage::ApiServers) => Stage::ApiServers,
                Some(UpgradeStage::Controllers) => Stage::Controllers,
                Some(UpgradeStage::Kubelets) | None => Stage::Unspecified,
            };
            let release = release.as_bytes().to_vec();
            let drain = node.needs_drain.then_some(drain.into());
            return DisruptRequest { release, starts_twice, stage: last.into(), drain, ..order };
        }
        Disruption::Reboot { os } => {
            Action::Reboot(Reboot { os: os.clone().unwrap_or_default(), drain: drain.into() })
        }
        Disruption::Shutdown => Action::Shutdown(Reboot { os: String::new(), drain: drain.into() }),
        Disruption::Reset { .. } => {
            Action::Reset(Reboot { os: String::new(), drain: drain.into() })
        }
        Disruption::Rollback { release } => {
            // The order names the units that keep the release. Workers get the slot only in the last stage.
            let is_staged = state.control_plane_ids().contains(&node.node);
            order.set_stage(match rollout.stage.filter(|_| is_staged) {
                Some(UpgradeStage::Kubelets) => Stage::Controllers,
                Some(UpgradeStage::Controllers) => Stage::ApiServers,
                Some(UpgradeStage::ApiServers) | None => Stage::Unspecified,
            });
            Action::Rollback(release.as_bytes().to_vec())
        }
        Disruption::Rotate { .. } => {
            Action::Rotate(Rotate { machine_authorities: state.machine_authorities() })
        }
    };
    DisruptRequest { action: Some(action), unit: NO_UNIT.to_owned(), ..order }
}
