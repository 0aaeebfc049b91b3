//! Rollouts in the audit log.

use super::Disruption;
use crate::command::{RolloutAction, RolloutStep};
use crate::{AuditAction, AuditActor, ClusterState, Command, rotation};

impl ClusterState {
    /// Returns actor, action and subject of a command about a rollout. `None` for a step that is no event.
    pub(crate) fn describe_rollout_change(
        &self,
        command: &Command,
    ) -> Option<(AuditActor, AuditAction, String)> {
        let in_rollout = |node, id| format!("node {} in rollout {id}", self.name_or_id(node));
        Some(match command {
            Command::StartRollout(start) => {
                let what = match &start.disruption {
                    Disruption::RestartNode => "restart of musterd".to_owned(),
                    Disruption::RestartUnit { unit } => format!("restart of {unit}"),
                    Disruption::Upgrade { release } => {
                        format!("upgrade to {}", self.release_name(release))
                    }
                    Disruption::RestartMachine => "restart of the machine".to_owned(),
                    Disruption::RestartKubelet => {
                        "restart of kubelet for its certificate".to_owned()
                    }
                    Disruption::Reboot { os: None } => "reboot".to_owned(),
                    Disruption::Reboot { os: Some(os) } => format!("reboot into {os}"),
                    Disruption::Shutdown => "shutdown".to_owned(),
                    Disruption::Reset { .. } => "reset".to_owned(),
                    Disruption::Rollback { release } => {
                        format!("rollback of {}", self.release_name(release))
                    }
                    Disruption::Rotate { keys, .. } => {
                        format!("rotation of {}", rotation::names(keys))
                    }
                };
                let subject = format!("{what} on {} nodes", start.nodes.len());
                (start.by, AuditAction::StartRollout, subject)
            }
            Command::ControlRollout(control) => {
                let id = control.rollout;
                let action = match &control.action {
                    RolloutAction::Pause => AuditAction::PauseRollout,
                    RolloutAction::Resume | RolloutAction::Retry => AuditAction::ResumeRollout,
                    RolloutAction::Skip { node } => {
                        return Some((control.by, AuditAction::SkipNode, in_rollout(node, id)));
                    }
                    RolloutAction::Abort { force: true } => {
                        return Some((
                            control.by,
                            AuditAction::AbortRollout,
                            format!("rollout {id}, by force"),
                        ));
                    }
                    RolloutAction::Abort { force: false } => AuditAction::AbortRollout,
                };
                (control.by, action, format!("rollout {id}"))
            }
            Command::StepRollout(step) => {
                let id = step.rollout;
                let (action, subject) = match &step.step {
                    RolloutStep::Grant { node, .. } => {
                        (AuditAction::DisruptNode, in_rollout(node, id))
                    }
                    RolloutStep::FreeSlot { failure: None, .. } | RolloutStep::Reencrypt => {
                        return None;
                    }
                    RolloutStep::FreeSlot { node, .. } => {
                        (AuditAction::FailNode, in_rollout(node, id))
                    }
                    RolloutStep::Halt { reason } => {
                        (AuditAction::PauseRollout, format!("rollout {id}: {reason}"))
                    }
                };
                (AuditActor::Cluster, action, subject)
            }
            _ => return None,
        })
    }
}
