//! Rollouts in the audit log.

use muster_types::{LogIndex, NodeId};

use super::Disruption;
use crate::command::{PodsStep, RolloutAction, RolloutStep, StepRollout};
use crate::{AuditAction, AuditActor, ClusterState, Command, rotation};

impl ClusterState {
    /// Returns actor, action and subject of a command about a rollout. `None` for a step that is no event.
    pub(crate) fn describe_rollout_change(
        &self,
        command: &Command,
    ) -> Option<(AuditActor, AuditAction, String)> {
        let in_rollout =
            |node: &NodeId, id| format!("node {} in rollout {id}", self.name_or_id(node));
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
                    RolloutAction::SkipPod { pod } => {
                        let subject = format!("pod {pod} in rollout {id}");
                        return Some((control.by, AuditAction::SkipNode, subject));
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
                let (action, subject) = describe_step(step, in_rollout)?;
                (AuditActor::Cluster, action, subject)
            }
            _ => return None,
        })
    }
}

fn describe_step(
    StepRollout { rollout: id, step }: &StepRollout,
    in_rollout: impl Fn(&NodeId, LogIndex) -> String,
) -> Option<(AuditAction, String)> {
    match step {
        RolloutStep::Grant { node, .. } => Some((AuditAction::DisruptNode, in_rollout(node, *id))),
        RolloutStep::FreeSlot { failure: None, .. }
        | RolloutStep::Reencrypt
        | RolloutStep::Pods(PodsStep::Note { .. } | PodsStep::End { .. }) => None,
        RolloutStep::FreeSlot { node, .. } => Some((AuditAction::FailNode, in_rollout(node, *id))),
        RolloutStep::Halt { reason } | RolloutStep::Pods(PodsStep::Halt { reason, .. }) => {
            Some((AuditAction::PauseRollout, format!("rollout {id}: {reason}")))
        }
    }
}
