//! Samples of the commands about rollouts, for the tests of encodings.

use muster_release::Digest;
use muster_types::kubernetes::UpgradeStage;
use muster_types::{DurationMillis, LogIndex};

use super::{
    Disruption, DrainPolicy, HoldPhase, RolloutOptions, Rollouts, SlotHold, SlotOperation,
};
use crate::command::{
    ControlRollout, RolloutAction, RolloutStep, SlotChange, StartRollout, StepRollout, TakeSlot,
};
use crate::fixtures::{self, ADMIN, START, id};
use crate::rotation::{RotatedKey, RotationPhase};
use crate::{ClusterState, Command, PowerAction};

/// A rollout of a unit's restart.
fn start() -> StartRollout {
    StartRollout {
        nonce: 7,
        disruption: Disruption::RestartUnit { unit: "etcd".to_owned() },
        options: RolloutOptions {
            settle: DurationMillis::from_millis(10_000),
            deadline: DurationMillis::from_millis(300_000),
            max_unavailable: 2,
            canaries: Some(1),
            allow_outage: true,
            windows: Vec::new(),
            checks: Vec::new(),
            drain_policy: DrainPolicy::Pause,
            reboots: false,
        },
        nodes: vec![id(1)],
        by: fixtures::by(ADMIN),
        domains: Vec::new(),
        drains: Vec::new(),
        replacement: None,
        stage: None,
    }
}

/// Each command, and each of its alternatives.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    let (rollout, node) = (LogIndex(9), id(1));
    let node_restart = StartRollout { disruption: Disruption::RestartNode, ..start() };
    let release = Digest::from_bytes([7; 32]);
    let upgrade = StartRollout { disruption: Disruption::Upgrade { release }, ..start() };
    let by = crate::AuditActor::Node(id(1));
    let machine = StartRollout { disruption: Disruption::RestartMachine, by, ..start() };
    let (windows, checks) =
        (vec!["sat 22:00-04:00".to_owned()], vec!["http://monitor.example/ready".to_owned()]);
    let options = RolloutOptions { windows, checks, ..start().options };
    let conditional = StartRollout { options, ..start() };
    let control = |action| {
        Command::ControlRollout(ControlRollout { rollout, action, by: fixtures::by(ADMIN) })
    };
    let step = |step| Command::StepRollout(StepRollout { rollout, step });
    let free = |failure| step(RolloutStep::FreeSlot { node, granted_at: START, failure });
    let mut commands = vec![
        ("start-rollout", Command::StartRollout(Box::new(start()))),
        ("start-rollout-of-nodes", Command::StartRollout(Box::new(node_restart))),
        ("start-upgrade", Command::StartRollout(Box::new(upgrade))),
        ("start-conditional-rollout", Command::StartRollout(Box::new(conditional))),
        ("start-machine-restart", Command::StartRollout(Box::new(machine))),
        ("pause-rollout", control(RolloutAction::Pause)),
        ("resume-rollout", control(RolloutAction::Resume)),
        ("retry-rollout", control(RolloutAction::Retry)),
        ("skip-node", control(RolloutAction::Skip { node })),
        ("abort-rollout", control(RolloutAction::Abort { force: true })),
        ("grant-slot", step(RolloutStep::Grant { node, instance: 5 })),
        ("free-slot", free(None)),
        ("fail-node", free(Some("it runs no unit \"etcd\"".to_owned()))),
        ("halt-rollout", step(RolloutStep::Halt { reason: "node-1 does not answer".to_owned() })),
    ];
    commands.extend(slot_changes());
    commands
}

/// The starts of feature level 3.
pub(crate) fn newer_starts() -> [(&'static str, Command); 6] {
    let keys = super::view::KEYS[..5].iter().map(|(key, _)| *key).collect();
    [
        ("start-reboot", Disruption::Reboot { os: Some("42".to_owned()) }, DrainPolicy::Force),
        ("start-kubelet-restart", Disruption::RestartKubelet, DrainPolicy::Pause),
        ("start-shutdown", Disruption::Shutdown, DrainPolicy::Pause),
        ("start-reset", Disruption::Reset { then: PowerAction::PowerOff }, DrainPolicy::Pause),
        (
            "start-rollback",
            Disruption::Rollback { release: Digest::from_bytes([7; 32]) },
            DrainPolicy::Skip,
        ),
        (
            "start-rotation",
            Disruption::Rotate { keys, phase: RotationPhase::Issue, pauses: true },
            DrainPolicy::Pause,
        ),
    ]
    .map(|(name, disruption, drain_policy)| {
        let options = RolloutOptions { drain_policy, ..start().options };
        (
            name,
            Command::StartRollout(Box::new(StartRollout {
                disruption,
                options,
                domains: vec![2],
                ..start()
            })),
        )
    })
}

/// The starts of upgrades of Kubernetes.
pub(crate) fn starts_in_stages() -> [(&'static str, Command); 2] {
    let disruption = Disruption::Upgrade { release: Digest::from_bytes([7; 32]) };
    let stage = Some(UpgradeStage::ApiServers);
    let start = StartRollout { disruption, stage, ..start() };
    let with_drain = StartRollout { drains: vec![true], ..start.clone() };
    [("start-upgrade-in-stages", start), ("start-upgrade-with-drain", with_drain)]
        .map(|(name, start)| (name, Command::StartRollout(Box::new(start))))
}

/// The commands of a rotation of the key for Secrets. The new keys have a sample of their own.
pub(crate) fn reencryption() -> [(&'static str, Command); 2] {
    let (keys, phase) = ([RotatedKey::Secrets].into(), RotationPhase::Trust);
    let start =
        StartRollout { disruption: Disruption::Rotate { keys, phase, pauses: false }, ..start() };
    let step = StepRollout { rollout: LogIndex(9), step: RolloutStep::Reencrypt };
    [
        ("start-rotation-of-secrets", Command::StartRollout(Box::new(start))),
        ("reencrypt", Command::StepRollout(step)),
    ]
}

/// The changes of the slot.
fn slot_changes() -> [(&'static str, Command); 4] {
    let (nonce, node, by) = (7, id(1), fixtures::by(ADMIN));
    let operation = SlotOperation::Stop { unit: "etcd".to_owned() };
    [
        (
            "take-slot",
            SlotChange::Take(TakeSlot { nonce, node, operation, accepts_outage: true, by }),
        ),
        ("advance-hold", SlotChange::Advance { nonce, phase: HoldPhase::Away }),
        ("free-hold", SlotChange::Free { nonce }),
        ("permit-reboot", SlotChange::PermitReboot { rollout: LogIndex(9), node }),
    ]
    .map(|(name, change)| (name, Command::ChangeSlot(change)))
}

/// The fields of feature level 5, with the rollout of `state` as a deferred one.
pub(crate) fn with_holds(state: &ClusterState) -> Rollouts {
    let holds = [
        (SlotOperation::Defragment, HoldPhase::Acting),
        (SlotOperation::Restart { unit: "kubelet".to_owned() }, HoldPhase::Returning),
        (SlotOperation::Defragment, HoldPhase::Expired),
        (SlotOperation::Remove, HoldPhase::Away),
    ]
    .map(|(operation, phase)| SlotHold {
        nonce: 7,
        node: id(1),
        operation,
        phase,
        since: START,
        by: "admin".to_owned(),
    });
    let deferred = state.rollout().into_iter().cloned().collect();
    Rollouts {
        deferred,
        holds: holds.into(),
        unpermitted: Some(LogIndex(9)),
        ..Rollouts::default()
    }
}
