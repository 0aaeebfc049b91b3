//! The orders of a rollout to its nodes. Pure.

use std::time::Duration;

use muster_messages::node::DisruptRequest;
use muster_messages::node::disrupt_request::{Action, Drain, Reboot, Rotate, Stage};
use muster_release::Digest;
use muster_state::ClusterState;
use muster_state::rollout::{
    Disruption, DrainPolicy, DrainState, NOT_DISRUPTED, NOT_DRAINED, NodeProgress, Rollout,
    RolloutNode, RolloutOptions, RolloutPhase,
};
use muster_state::rotation::RotationPhase;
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

/// Returns the plan to which an upgraded node answers with the failures of its release.
pub(crate) fn for_watched(rollout: &Rollout, node: NodeId) -> Option<DisruptRequest> {
    let Disruption::Upgrade { release } = &rollout.disruption else { return None };
    let plan = DisruptRequest { release: release.as_bytes().to_vec(), ..DisruptRequest::default() };
    rollout.watched().any(|watched| watched == node).then_some(plan)
}

/// Returns the other releases that the rollback of this one leaves, as messages have them.
pub(crate) fn also_leaves(state: &ClusterState, release: &Digest) -> Vec<Vec<u8>> {
    state.also_rolled_back(release).iter().map(|other| other.as_bytes().to_vec()).collect()
}

/// The order for a node that holds the disruption slot.
pub(crate) struct HolderOrder {
    pub request: DisruptRequest,
    /// The reason why the node is not drained yet.
    pub undrained: Option<String>,
    /// The failure to record if the node gives the order up.
    pub cancellation: String,
}

/// Returns the order for a node that holds the slot. `obstacles`: those of its gate now; `None` if they are unknown.
pub(crate) fn for_holder(
    state: &ClusterState,
    node: NodeId,
    drains: &DrainBlockers,
    obstacles: Option<&[String]>,
    now: UnixMillis,
) -> Option<HolderOrder> {
    let rollout = state.rollout()?;
    let found = rollout.nodes.iter().find(|found| found.node == node)?;
    let NodeProgress::Disrupted { instance } = found.progress else { return None };
    let is_draining = rollout.draining().any(|holder| holder.node == node);
    let has_pods = is_draining && state.kubernetes().is_some();
    let undrained = drains.get(&(node, found.since)).cloned();
    let undrained =
        undrained.unwrap_or_else(|| has_pods.then(|| "the drain has not begun".to_owned()));
    let is_gated = state.holder_before_second_gate() == Some(node);
    let obstacles = if is_gated { obstacles } else { Some(&[][..]) };
    let turn = DrainState {
        is_drained: undrained.is_none(),
        is_gate_open: obstacles.map(<[String]>::is_empty),
        is_aborted: rollout.phase == RolloutPhase::Aborted,
        elapsed: now.saturating_duration_since(found.since),
    };
    let cancellation = match (&undrained, obstacles.and_then(<[String]>::first)) {
        (_, Some(why)) => format!("{NOT_DISRUPTED}: {why}"),
        _ if has_pods && rollout.options.drain_policy == DrainPolicy::Skip => {
            NOT_DRAINED.to_owned()
        }
        (Some(why), None) => format!("{NOT_DRAINED}: {why}"),
        (None, None) => format!("{NOT_DISRUPTED}: it could not go on in time"),
    };
    let drain = turn.decide(&rollout.options);
    let request = DisruptRequest {
        instance,
        drain: (is_draining || is_gated).then_some(drain.into()),
        ..order(state, rollout, found, drain)
    };
    Some(HolderOrder { request, undrained, cancellation })
}

fn order(
    state: &ClusterState,
    rollout: &Rollout,
    node: &RolloutNode,
    drain: Drain,
) -> DisruptRequest {
    let RolloutOptions { settle, deadline, .. } = &rollout.options;
    let is_automatic = match rollout.disruption {
        // A later phase has a newer id than the operator's command. The first one has ended all stops from before that.
        Disruption::Rotate { phase, .. } => phase != RotationPhase::Trust,
        Disruption::RestartKubelet => true,
        _ => rollout.converges,
    };
    let mut order = DisruptRequest {
        rollout: rollout.id.0,
        granted_ms: node.since.as_millis(),
        trial_ms: whole_millis(settle.as_duration() + deadline.as_duration() + TRIAL_MARGIN),
        is_automatic,
        ..DisruptRequest::default()
    };
    let action = match &rollout.disruption {
        Disruption::RestartNode => return order,
        Disruption::RestartMachine => return DisruptRequest { by_updater: true, ..order },
        Disruption::RestartUnit { unit } => return DisruptRequest { unit: unit.clone(), ..order },
        Disruption::RestartKubelet => return DisruptRequest { unit: KUBELET.to_owned(), ..order },
        Disruption::Upgrade { release } => {
            let role = |node: &RolloutNode| state.member(&node.node).map(|member| member.role);
            let has_read_own_files = |other: &RolloutNode| {
                other.progress == NodeProgress::Done && role(other) == role(node)
            };
            let starts_twice = !rollout.converges && !rollout.nodes.iter().any(has_read_own_files);
            let last = match rollout.stage.filter(|_| role(node) == Some(Role::ControlPlane)) {
                Some(UpgradeStage::ApiServers) => Stage::ApiServers,
                Some(UpgradeStage::Controllers) => Stage::Controllers,
                Some(UpgradeStage::Kubelets) | None => Stage::Unspecified,
            };
            let release = release.as_bytes().to_vec();
            // The control plane goes first, and has every kind of unit.
            let is_proven = rollout.converges
                || rollout.nodes.iter().any(|other| other.progress == NodeProgress::Done);
            return DisruptRequest {
                release,
                starts_twice,
                is_proven,
                stage: last.into(),
                ..order
            };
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
            let is_staged = state.is_control_plane(&node.node);
            order.set_stage(match rollout.stage.filter(|_| is_staged) {
                Some(UpgradeStage::Kubelets) => Stage::Controllers,
                Some(UpgradeStage::Controllers) => Stage::ApiServers,
                Some(UpgradeStage::ApiServers) | None => Stage::Unspecified,
            });
            order.also_leaves = also_leaves(state, release);
            order.is_proven = true;
            Action::Rollback(release.as_bytes().to_vec())
        }
        Disruption::Rotate { .. } => {
            Action::Rotate(Rotate { machine_authorities: state.machine_authorities() })
        }
    };
    DisruptRequest { action: Some(action), unit: NO_UNIT.to_owned(), ..order }
}

#[cfg(test)]
mod tests {
    use muster_types::DurationMillis;

    use super::Drain::{Cancelled, Done, Unspecified as Waits};
    use super::DrainPolicy::{Force, Pause, Skip};
    use super::*;

    /// Returns the decisions at the grant, after half of the deadline, after the deadline, and after an abort.
    fn decisions(
        drain_policy: DrainPolicy,
        is_drained: bool,
        is_gate_open: Option<bool>,
    ) -> [Drain; 4] {
        let [settle, deadline] = [1000, 10_000].map(DurationMillis::from_millis);
        let options = RolloutOptions { drain_policy, ..RolloutOptions::new(settle, deadline) };
        [(0, false), (6, false), (11, false), (6, true)].map(|(seconds, is_aborted)| {
            let elapsed = Duration::from_secs(seconds);
            DrainState { is_drained, is_gate_open, is_aborted, elapsed }.decide(&options)
        })
    }

    /// The bug: the node stayed cordoned in a paused rollout, and rebooted whenever the budget allowed it.
    #[test]
    fn a_drain_ends_by_its_policy_and_at_the_deadline_at_the_latest() {
        assert_eq!(decisions(Pause, false, Some(true)), [Waits, Waits, Cancelled, Cancelled]);
        assert_eq!(decisions(Skip, false, Some(true)), [Waits, Cancelled, Cancelled, Cancelled]);
        assert_eq!(decisions(Force, false, Some(true)), [Waits, Done, Done, Cancelled]);
    }

    /// The bug: a node rebooted after its drain although another voter had failed meanwhile.
    #[test]
    fn a_drained_node_goes_on_only_while_the_gate_is_known_to_be_open() {
        for policy in [Pause, Skip, Force] {
            assert_eq!(decisions(policy, true, Some(true)), [Done; 4]);
            assert_eq!(decisions(policy, true, None), [Waits; 4]);
            assert_eq!(decisions(policy, true, Some(false)), [Waits, Waits, Cancelled, Cancelled]);
        }
        assert!(!decisions(Force, false, Some(false)).contains(&Done));
    }
}
