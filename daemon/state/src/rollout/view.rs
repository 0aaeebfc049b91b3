//! Rollouts as messages for operators.

use muster_messages::operator as wire;
use muster_messages::operator::rollout::{Node, Phase, Progress};
use muster_types::time::whole_millis;

use super::{Disruption, NodeProgress, Pause, Rollout, RolloutNode, RolloutOptions, RolloutPhase};
use crate::ClusterState;

/// Converts a rollout, with the names of its nodes.
pub fn rollout(state: &ClusterState, rollout: &Rollout) -> wire::Rollout {
    let (phase, reason) = match &rollout.phase {
        RolloutPhase::Running => (Phase::Running, String::new()),
        RolloutPhase::Paused(pause) => (Phase::Paused, describe(state, pause)),
        RolloutPhase::Aborted => (Phase::Aborted, String::new()),
        RolloutPhase::Finished => (Phase::Finished, String::new()),
    };
    wire::Rollout {
        id: rollout.id.0,
        disruption: Some(disruption(state, &rollout.disruption)),
        options: Some(options(&rollout.options)),
        created_ms: rollout.created_at.as_millis(),
        created_by: rollout.created_by.clone(),
        phase: phase.into(),
        reason,
        nodes: rollout.nodes.iter().map(|found| node(state, found)).collect(),
    }
}

fn describe(state: &ClusterState, pause: &Pause) -> String {
    match pause {
        Pause::ByOperator => "an operator has paused it".to_owned(),
        Pause::Canaries => "the canaries are done".to_owned(),
        Pause::Failed { node } => format!("{} has failed", state.name_or_id(node)),
        Pause::ByLeader { reason } => reason.clone(),
    }
}

fn disruption(state: &ClusterState, disruption: &Disruption) -> wire::Disruption {
    use wire::disruption::{Kind, RestartMachine, RestartNode, RestartUnit, Upgrade};
    let kind = match disruption {
        Disruption::RestartNode => Kind::RestartNode(RestartNode {}),
        Disruption::RestartUnit { unit } => Kind::RestartUnit(RestartUnit { unit: unit.clone() }),
        Disruption::Upgrade { release } => {
            let found = state.releases().iter().find(|known| known.digest == *release);
            let version = found.map_or_else(|| release.short(), |known| known.version.to_string());
            Kind::Upgrade(Upgrade { version })
        }
        Disruption::RestartMachine => Kind::RestartMachine(RestartMachine {}),
    };
    wire::Disruption { kind: Some(kind) }
}

fn options(options: &RolloutOptions) -> wire::RolloutOptions {
    wire::RolloutOptions {
        settle_ms: whole_millis(options.settle.as_duration()),
        deadline_ms: whole_millis(options.deadline.as_duration()),
        max_unavailable: options.max_unavailable,
        canaries: options.canaries.unwrap_or(0),
        allow_outage: options.allow_outage,
        windows: options.windows.clone(),
        checks: options.checks.clone(),
    }
}

fn node(state: &ClusterState, node: &RolloutNode) -> Node {
    let (progress, failure) = match &node.progress {
        NodeProgress::Waiting => (Progress::Waiting, ""),
        NodeProgress::Disrupted { .. } => (Progress::Disrupted, ""),
        NodeProgress::Done => (Progress::Done, ""),
        NodeProgress::Failed { reason } => (Progress::Failed, reason.as_str()),
        NodeProgress::Skipped => (Progress::Skipped, ""),
        NodeProgress::Abandoned => (Progress::Abandoned, ""),
    };
    Node {
        name: state.name_or_id(&node.node),
        progress: progress.into(),
        since_ms: node.since.as_millis(),
        failure: failure.to_owned(),
    }
}
