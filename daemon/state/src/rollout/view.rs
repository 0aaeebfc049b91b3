//! Rollouts as messages for operators.

use muster_messages::operator as wire;
use muster_messages::operator::disruption::rotate;
use muster_messages::operator::rollout::{Node, Phase, Progress, Stage};
use muster_pki::authority::AuthorityKind;
use muster_release::Digest;
use muster_types::kubernetes::{KUBELET, UpgradeStage};
use muster_types::time::whole_millis;
use muster_types::{NodeId, UnixMillis};

use super::{
    Disruption, DrainPolicy, NodeProgress, PauseReason, Rollout, RolloutNode, RolloutOptions,
    RolloutPhase,
};
use crate::rotation::{RotatedKey, RotationPhase};
use crate::{ClusterState, PowerAction};

/// The operator's part between the phases of a rotation.
const BEFORE_ISSUE: &str = "all members trust the new keys, which sign next; first renew the files of \
    `musterctl kubeconfig` and `musterctl etcd client-config`, and restart the pods that use the API";
const BEFORE_DROP: &str = "the new keys sign, and the old ones are dropped next; first renew the files of \
    `musterctl kubeconfig` and `musterctl etcd client-config`, and give pods an hour to renew their tokens";

const BEFORE_ENCRYPTION: &str = "all API servers can read the new key, which encrypts next; until the end of the \
    rotation, a snapshot of etcd then cannot be restored";
const BEFORE_REENCRYPTION: &str = "the new key encrypts, and all Secrets are written again next; until then a \
    snapshot of etcd cannot be restored";

/// Each key that can be replaced, with its value in messages.
pub const KEYS: [(RotatedKey, rotate::Key); 6] = [
    (RotatedKey::Authority(AuthorityKind::Machine), rotate::Key::Machine),
    (RotatedKey::Authority(AuthorityKind::Etcd), rotate::Key::Etcd),
    (RotatedKey::Authority(AuthorityKind::Kubernetes), rotate::Key::Kubernetes),
    (RotatedKey::Authority(AuthorityKind::FrontProxy), rotate::Key::FrontProxy),
    (RotatedKey::ServiceAccount, rotate::Key::ServiceAccount),
    (RotatedKey::Secrets, rotate::Key::Secrets),
];

/// Converts a rollout, with the names of its nodes.
pub fn rollout(state: &ClusterState, rollout: &Rollout) -> wire::Rollout {
    let (phase, reason) = match &rollout.phase {
        RolloutPhase::Running => (Phase::Running, String::new()),
        RolloutPhase::Paused(pause) => (Phase::Paused, describe(state, rollout, pause)),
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
        is_paused_after_canaries: rollout.phase == RolloutPhase::Paused(PauseReason::Canaries),
        is_paused_for_pods: matches!(rollout.phase, RolloutPhase::Paused(PauseReason::Pods { .. })),
        stage: match rollout.stage {
            None => Stage::Unspecified,
            Some(UpgradeStage::ApiServers) => Stage::ApiServers,
            Some(UpgradeStage::Controllers) => Stage::Controllers,
            Some(UpgradeStage::Kubelets) => Stage::Kubelets,
        }
        .into(),
        nodes: rollout.nodes.iter().map(|found| node(state, rollout, found)).collect(),
    }
}

/// Names a member, or a node that was removed since.
pub fn name(state: &ClusterState, node: &NodeId) -> String {
    state.tombstone(node).map_or_else(|| state.name_or_id(node), |gone| gone.name.to_string())
}

/// Describes the next maintenance window, if none is open.
pub fn closed_window(rollout: &Rollout, now: UnixMillis) -> Option<String> {
    super::window::closed(&rollout.options.windows, now)
}

/// Names the nodes that an upgrade waits for, because they lack its release.
pub fn missing_release(state: &ClusterState, rollout: &Rollout) -> Option<String> {
    state.missing_release(rollout)
}

/// Describes the reason for a pause.
pub fn describe(state: &ClusterState, rollout: &Rollout, pause: &PauseReason) -> String {
    // A release that hangs pauses the rollout at the deadline, and fails later.
    let latest = rollout.nodes.iter().max_by_key(|node| (node.since, node.is_disrupted()));
    let failed = latest.filter(|node| matches!(node.progress, NodeProgress::Failed { .. }));
    let is_skipped = |node: &_| {
        let found = rollout.nodes.iter().find(|found| found.node == *node);
        found.is_some_and(|found| found.progress == NodeProgress::Skipped)
    };
    match pause {
        PauseReason::ByLeader { reason } if let Some(failed) = failed => {
            format!("{} has failed; {reason}", name(state, &failed.node))
        }
        PauseReason::ByOperator => "an operator has paused it".to_owned(),
        PauseReason::Canaries => "the canaries are done".to_owned(),
        PauseReason::Failed { node } if is_skipped(node) => {
            format!("{} has failed, and is skipped now", name(state, node))
        }
        PauseReason::Failed { node } => format!("{} has failed", name(state, node)),
        PauseReason::Pods { node, .. } if !rollout.pods.by_node.contains_key(node) => {
            format!("the pods of {} were late, and are ready or skipped now", name(state, node))
        }
        PauseReason::ByLeader { reason } | PauseReason::Pods { reason, .. } => reason.clone(),
        PauseReason::OldApiServer { node }
            if matches!(rollout.disruption, Disruption::Rollback { .. }) =>
        {
            format!(
                "{} is not rolled back; if it is resumed, the API servers become older than the units of that node",
                name(state, node)
            )
        }
        PauseReason::OldApiServer { node } => format!(
            "the API server of {} is not upgraded; if it is resumed, controllers and kubelets become newer than that",
            name(state, node)
        ),
        PauseReason::ForClients => {
            let Disruption::Rotate { keys, phase, .. } = &rollout.disruption else {
                return String::new();
            };
            let (of_others, of_secrets) = match phase {
                RotationPhase::Trust => (BEFORE_ISSUE, BEFORE_ENCRYPTION),
                RotationPhase::Issue | RotationPhase::Drop => (BEFORE_DROP, BEFORE_REENCRYPTION),
            };
            let of_others = keys.iter().any(|key| *key != RotatedKey::Secrets).then_some(of_others);
            let of_secrets = keys.contains(&RotatedKey::Secrets).then_some(of_secrets);
            of_others.into_iter().chain(of_secrets).collect::<Vec<_>>().join("; ")
        }
    }
}

fn disruption(state: &ClusterState, disruption: &Disruption) -> wire::Disruption {
    use wire::disruption::{
        Kind, Reboot, Reset, RestartMachine, RestartNode, RestartUnit, Rollback, Rotate, Shutdown,
        Upgrade,
    };
    let version = |release: &Digest| state.version_of(release).unwrap_or_else(|| release.short());
    let kind = match disruption {
        Disruption::RestartNode => Kind::RestartNode(RestartNode {}),
        Disruption::RestartUnit { unit } => Kind::RestartUnit(RestartUnit { unit: unit.clone() }),
        Disruption::RestartKubelet => Kind::RestartUnit(RestartUnit { unit: KUBELET.to_owned() }),
        Disruption::Upgrade { release } => {
            Kind::Upgrade(Upgrade { version: version(release), ..Upgrade::default() })
        }
        Disruption::RestartMachine => Kind::RestartMachine(RestartMachine {}),
        Disruption::Reboot { os } => Kind::Reboot(Reboot { os: os.clone().unwrap_or_default() }),
        Disruption::Shutdown => Kind::Shutdown(Shutdown {}),
        Disruption::Reset { then } => {
            Kind::Reset(Reset { powers_off: *then == PowerAction::PowerOff })
        }
        Disruption::Rollback { release } => {
            Kind::Rollback(Rollback { version: version(release), skips_drain: false })
        }
        Disruption::Rotate { keys, phase, pauses } => {
            let phase = match phase {
                RotationPhase::Trust => rotate::Phase::Trust,
                RotationPhase::Issue => rotate::Phase::Issue,
                RotationPhase::Drop => rotate::Phase::Drop,
            };
            let keys = KEYS.into_iter().filter(|(key, _)| keys.contains(key));
            Kind::Rotate(Rotate {
                keys: keys.map(|(_, key)| key.into()).collect(),
                pauses: *pauses,
                phase: phase.into(),
                ..Rotate::default()
            })
        }
    };
    wire::Disruption { kind: Some(kind) }
}

pub const fn drain_policy(policy: DrainPolicy) -> wire::rollout_options::DrainPolicy {
    use wire::rollout_options::DrainPolicy as Wire;
    match policy {
        DrainPolicy::Pause => Wire::Unspecified,
        DrainPolicy::Skip => Wire::Skip,
        DrainPolicy::Force => Wire::Force,
    }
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
        drain_policy: drain_policy(options.drain_policy).into(),
    }
}

fn node(state: &ClusterState, rollout: &Rollout, node: &RolloutNode) -> Node {
    let (progress, failure) = match &node.progress {
        NodeProgress::Waiting => (Progress::Waiting, ""),
        NodeProgress::Disrupted { .. } => (Progress::Disrupted, ""),
        NodeProgress::Done if rollout.is_returning(node) => (Progress::Returning, ""),
        NodeProgress::Done => (Progress::Done, ""),
        NodeProgress::Failed { reason } => (Progress::Failed, reason.as_str()),
        NodeProgress::Skipped => (Progress::Skipped, ""),
        NodeProgress::Abandoned => (Progress::Abandoned, ""),
    };
    Node {
        name: name(state, &node.node),
        progress: progress.into(),
        since_ms: node.since.as_millis(),
        failure: failure.to_owned(),
        undrained: failure.starts_with(super::NOT_DRAINED),
    }
}
