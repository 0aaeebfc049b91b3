//! The cluster's feature level: the commands, fields and rules that every control-plane member
//! understands. docs/design/13-versions.md has the reasons, and the steps for a new command, field or
//! rule.
//!
//! The level is part of the state, so every replica applies an entry by the same rules. It never falls.

use muster_messages::OperatorMethod;
use muster_types::{FeatureLevel, VersionText};

use super::command::{
    AdmitMember, CreateToken, MemberReport, RaiseFeatureLevel, RecordAudit, RemoveMember,
    RevokeToken, RolloutStep, StartRollout, StepRollout,
};
use super::rollout::{Disruption, DrainPolicy, EXEC_CHECK};
use super::{
    AuditActor, ClusterState, Command, CommandOutcome, CommandRefusal, Member, OPERATOR_CHANGES,
    ObservedEvent, RefusalKind,
};
use crate::command::{ControlRollout, RolloutAction, SlotChange, TakeSlot};
use crate::rollout::SlotOperation;

/// The highest level that this version supports.
const RELEASED: FeatureLevel = FeatureLevel(7);

/// The level from which the founding token admits a control-plane node only with an admin's approval.
pub const APPROVALS: FeatureLevel = FeatureLevel(6);

/// The level of [`Command::Once`].
pub const REQUEST_IDS: FeatureLevel = FeatureLevel(5);

/// The level of [`Command::RecordEvent`].
pub const EVENTS: FeatureLevel = FeatureLevel(3);

/// The level of reboots, rollbacks, rotations, failure domains and programs as checks.
pub const NEWER_ROLLOUTS: FeatureLevel = FeatureLevel(3);

/// The level of [`Command::ChangeSlot`], and of rollouts that overtake another.
pub const SLOT_HOLDS: FeatureLevel = FeatureLevel(5);

/// The level from which the leader brings nodes to the cluster's release.
pub const CONVERGENCE: FeatureLevel = FeatureLevel(5);

/// The level of a pod network that starts with a tunnel.
pub const POD_TUNNEL: FeatureLevel = FeatureLevel(5);

/// The level of [`Command::Recover`].
pub const RECOVERY: FeatureLevel = FeatureLevel(3);

/// The level of [`Command::RestoreEtcd`].
pub const ETCD_RESTORE: FeatureLevel = FeatureLevel(5);

/// The level from which a new cluster enforces network policies.
pub const NETWORK_POLICIES: FeatureLevel = FeatureLevel(5);

/// The level from which pods are confined by default, and workers cannot list them.
pub const POD_CONFINEMENT: FeatureLevel = FeatureLevel(6);

/// The level of archives of images that every node keeps.
const IMAGE_ARCHIVES: FeatureLevel = FeatureLevel(3);

/// The level of upgrades that drain nodes.
pub const UPGRADE_DRAINS: FeatureLevel = FeatureLevel(4);

/// The level of upgrades that reboot machines into another image.
pub const IMAGE_UPGRADES: FeatureLevel = FeatureLevel(5);

/// The level from which workers delete the secrets of their `node.yaml`.
pub const WORKERS_WITHOUT_SECRETS: FeatureLevel = FeatureLevel(6);

/// The level from which the state records the keys that removed nodes know, and every certificate of kubelet and
/// kube-proxy is issued with the id of its node.
pub const REVOCATION: FeatureLevel = FeatureLevel(6);

/// The level of releases that have Kubernetes and no Muster.
pub const KUBERNETES_RELEASES: FeatureLevel = FeatureLevel(6);

/// Control-plane nodes tell each other their status without an operator.
pub const SURVEYS: FeatureLevel = FeatureLevel(6);

/// The level from which the pods of a dead machine leave their Services at once.
pub const FAST_FAILOVER: FeatureLevel = FeatureLevel(6);

/// The level of promotions, demotions and standbys.
pub const ROLE_CHANGES: FeatureLevel = FeatureLevel(6);

/// The level from which the state records what the `node.yaml` of a node gives it in each role.
pub const NODE_FILES: FeatureLevel = FeatureLevel(7);

/// The level of changes from the object in Kubernetes.
const GITOPS: FeatureLevel = FeatureLevel(6);

/// The level of the release keys that `musterctl init` has chosen.
pub const FIRST_RELEASE_KEYS: FeatureLevel = FeatureLevel(7);

/// The level from which a new cluster is unclaimed, and may give way to another one.
pub const MERGING: FeatureLevel = FeatureLevel(7);

/// Gates of rollouts on objects of Kubernetes.
const GATES: FeatureLevel = FeatureLevel(6);

/// The level from which a rollout waits for the pods of its nodes.
pub const AWAITED_PODS: FeatureLevel = FeatureLevel(7);

/// The level from which the object in Kubernetes may choose a drain policy.
pub const OBJECT_DRAIN_POLICY: FeatureLevel = FeatureLevel(7);

/// The level from which a node that stops itself leaves its reason with the cluster.
pub const STOP_REASONS: FeatureLevel = FeatureLevel(7);

/// A removed control-plane node erases its keys, and confirms that.
pub const KEY_ERASURE: FeatureLevel = FeatureLevel(7);

/// The level from which the last aborted restart of a kubelet stays listed.
pub const KEPT_ABORTS: FeatureLevel = FeatureLevel(7);

/// The level from which the cluster notices and repairs restored disks.
pub const ONE_HISTORY: FeatureLevel = FeatureLevel(7);

/// The level of backups of the whole cluster, and of rebuilds. From it on, every API server has the cluster's id in its
/// certificate.
pub const BACKUPS: FeatureLevel = FeatureLevel(7);

/// The level of fences, and from which the pods of a dead machine move.
pub const FENCING: FeatureLevel = FeatureLevel(7);

/// The level of operators that may only shut the cluster down.
const SHUTDOWN_ROLE: FeatureLevel = FeatureLevel(7);

/// The highest level that this build supports. The tests have a build of a synthetic next version.
pub const SUPPORTED: FeatureLevel =
    if cfg!(feature = "next") { FeatureLevel(RELEASED.0 + 1) } else { RELEASED };

impl ObservedEvent {
    /// The level that a reader needs.
    pub const fn feature_level(&self) -> FeatureLevel {
        match self {
            Self::Maintenance { .. } | Self::Healing { .. } => FeatureLevel(6),
            Self::PodsWithdrawn { .. } | Self::PodsRestored { .. } => FAST_FAILOVER,
            Self::NodeStopped { .. } => STOP_REASONS,
            Self::PodsMoved { .. } => FENCING,
            Self::NewerData | Self::EtcdDiffered => ONE_HISTORY,
            _ => EVENTS,
        }
    }
}

impl Command {
    /// The level that a reader needs: the highest of the variant, its fields and their values. No
    /// other code decides this. A command above the cluster's level is never appended to the log.
    pub fn feature_level(&self) -> FeatureLevel {
        match self {
            Self::Once(once) => once.command.feature_level().max(REQUEST_IDS),
            Self::SetFirstReleaseKeys(_) => FIRST_RELEASE_KEYS,
            Self::SetBackupKey(_) | Self::BeginRebuild(_) | Self::FinishRebuild(_) => BACKUPS,
            Self::PutOperator(put) if put.role == muster_types::OperatorRole::Shutdown => SHUTDOWN_ROLE,
            Self::Remove(remove) if remove.erases_keys => KEY_ERASURE,
            Self::DeclareDestroyed(declare) if matches!(declare.by, AuditActor::Node(_)) => KEY_ERASURE,
            Self::Remove(RemoveMember { by: AuditActor::RemoteOperator(_), .. })
            | Self::CreateToken(CreateToken { by: AuditActor::RemoteOperator(_), .. })
            | Self::RevokeToken(RevokeToken { by: AuditActor::RemoteOperator(_), .. })
            | Self::RaiseFeatureLevel(RaiseFeatureLevel { by: AuditActor::RemoteOperator(_), .. })
            | Self::RecordAudit(
                RecordAudit { address: Some(_), .. } | RecordAudit { is_denial: true, .. },
            ) => OPERATOR_CHANGES,
            Self::Report(MemberReport { releases, .. }) if !releases.is_empty() => FeatureLevel(2),
            Self::EnableKubernetes(enable) if !enable.parameters.network.routing.is_direct() => POD_TUNNEL,
            Self::AddRelease(add) if add.release.is_kubernetes_only() => KUBERNETES_RELEASES,
            Self::AddRelease(add) if add.release.kubernetes.is_some() => FeatureLevel(3),
            Self::EnableKubernetes(enable) if enable.parameters.network.has_policies_by_default => NETWORK_POLICIES,
            Self::EnableKubernetes(enable) if enable.parameters.network.has_ipv6() => FeatureLevel(3),
            Self::StartRollout(start) if start.options.reboots => IMAGE_UPGRADES,
            Self::StartRollout(start) if !start.drains.is_empty() => UPGRADE_DRAINS,
            Self::StartRollout(start) => rollout_level(start),
            Self::StepRollout(StepRollout { step: RolloutStep::Reencrypt, .. }) => NEWER_ROLLOUTS,
            Self::ListApplicant(_) | Self::ApproveApplicant(_) => APPROVALS,
            Self::ChangeRoles(_)
            | Self::SetStandby(_)
            | Self::ChangeSlot(SlotChange::Take(TakeSlot { operation: SlotOperation::Demote, .. })) => ROLE_CHANGES,
            Self::StepRollout(StepRollout { step: RolloutStep::Pods(_), .. })
            | Self::ControlRollout(ControlRollout { action: RolloutAction::SkipPod { .. }, .. }) => AWAITED_PODS,
            Self::RecordObjectChange(it) if it.change.request.rollout.drain_policy != DrainPolicy::Pause => OBJECT_DRAIN_POLICY,
            Self::RecordObjectChange(_) => GITOPS,
            Self::RecordNodeFile(_) => NODE_FILES,
            Self::Fencing(_) => FENCING,
            Self::GiveWay(_) | Self::AbsorbCluster(_) => MERGING,
            Self::ChangeSlot(_) => SLOT_HOLDS,
            Self::RecordEvent(record) => record.event.feature_level(),
            Self::Recover(_) => RECOVERY,
            Self::RecordProgress(_) => ONE_HISTORY,
            Self::DeclareDestroyed(_) => REVOCATION,
            Self::RestoreEtcd(_) => ETCD_RESTORE,
            Self::AddImageArchive(_) | Self::RemoveImageArchive(_) => IMAGE_ARCHIVES,
            Self::FoundCluster(_)
            | Self::InstallAuthorities(_)
            | Self::Admit(_)
            | Self::Remove(_)
            | Self::Report(_)
            | Self::CreateToken(_)
            | Self::RevokeToken(_)
            | Self::Etcd(_)
            | Self::RecordAudit(_)
            | Self::Barrier
            | Self::Checkpoint
            // Every version must be able to read that it is too old.
            | Self::RaiseFeatureLevel(_) => FeatureLevel::FIRST,
            Self::PutOperator(_) | Self::RemoveOperator(_) | Self::ConsentToReset(_) => OPERATOR_CHANGES,
            Self::ApplyConfig(_)
            | Self::ConfirmConfig(_)
            | Self::EndTrial(_)
            | Self::ControlRollout(_)
            | Self::StepRollout(_)
            | Self::AddRelease(_)
            | Self::EnableKubernetes(_)
            | Self::RemoveRelease(_) => FeatureLevel(2),
            #[cfg(feature = "next")]
            Self::DeleteToken(_) => SUPPORTED,
        }
    }
}

fn rollout_level(start: &StartRollout) -> FeatureLevel {
    if start.options.checks.iter().any(|check| check.starts_with(muster_types::gate::GATE_CHECK)) {
        return GATES;
    }
    let is_newer = match start.disruption {
        Disruption::Reboot { .. }
        | Disruption::Rollback { .. }
        | Disruption::Rotate { .. }
        | Disruption::Shutdown
        | Disruption::Reset { .. }
        | Disruption::RestartKubelet => true,
        Disruption::RestartNode
        | Disruption::RestartUnit { .. }
        | Disruption::Upgrade { .. }
        | Disruption::RestartMachine => {
            !start.domains.is_empty()
                || start.stage.is_some()
                || start.options.drain_policy != DrainPolicy::Pause
                || start.options.checks.iter().any(|check| check.starts_with(EXEC_CHECK))
        }
    };
    if is_newer { NEWER_ROLLOUTS } else { FeatureLevel(2) }
}

impl ClusterState {
    /// The level that the cluster uses. The first one until every founder has reported.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level.unwrap_or(FeatureLevel::FIRST)
    }

    /// The highest level that a control-plane member supports, or the cluster's if that is higher.
    pub fn newest_feature_level(&self) -> FeatureLevel {
        let reported = self.members().filter_map(|m| m.feature_level);
        reported.max().unwrap_or(FeatureLevel::FIRST).max(self.feature_level())
    }

    /// The control-plane members that do not support this level, or have not reported yet: the name of
    /// each with its version.
    pub(crate) fn members_below(&self, level: FeatureLevel) -> Vec<String> {
        let below = |m: &&Member| m.is_control_plane() && m.feature_level < Some(level);
        let mut members: Vec<_> = self.members().filter(below).collect();
        members.sort_unstable_by_key(|member| &member.name);
        let describe = |member: &Member| match member.version.as_str() {
            "" => format!("{} (has not reported its version yet)", member.name),
            version => format!("{} ({version})", member.name),
        };
        members.into_iter().map(describe).collect()
    }

    /// A version of Muster that supports this level, as a control-plane member has reported it.
    pub fn version_with(&self, level: FeatureLevel) -> Option<&VersionText> {
        let supports = |m: &&Member| m.is_control_plane() && m.feature_level >= Some(level);
        self.members().find(supports).map(|m| &m.version)
    }

    /// Refuses a command that needs a higher level than the cluster uses. Proposers check this too.
    pub fn check_feature_level(&self, needed: FeatureLevel) -> Result<(), CommandRefusal> {
        let level = self.feature_level();
        if needed <= level {
            return Ok(());
        }
        let silent = self.members_below(FeatureLevel::FIRST);
        if self.feature_level.is_none() && !silent.is_empty() {
            let message = format!(
                "this needs feature level {needed} and the cluster uses {level} until every founder has run; start {}, \
                 and see `musterctl status` if it stays down",
                silent.join(", ")
            );
            return Err(CommandRefusal::new(RefusalKind::NotEnabled, message));
        }
        Err(CommandRefusal::new(
            RefusalKind::NotEnabled,
            format!(
                "this needs feature level {needed} and the cluster uses {level}; once every \
                 control-plane node runs a version that supports it, run `musterctl upgrade finish`"
            ),
        ))
    }

    /// Refuses a control-plane node that could not read the log.
    pub(super) fn check_supported_level(&self, admit: &AdmitMember) -> Result<(), CommandRefusal> {
        let level = self.feature_level();
        if admit.role != muster_types::Role::ControlPlane || admit.feature_level >= level {
            return Ok(());
        }
        Err(CommandRefusal::new(
            RefusalKind::Outdated,
            too_old(
                level,
                admit.feature_level,
                admit.version.as_str(),
                self.version_with(level).map(VersionText::as_str),
            ),
        ))
    }

    /// Sets the first level once every founder has reported.
    pub(super) fn set_first_feature_level(&mut self) {
        if self.feature_level.is_none() {
            let before = self.standing();
            let control_planes = self.members().filter(|m| m.is_control_plane());
            self.feature_level = control_planes.map(|m| m.feature_level).min().flatten();
            self.set_first_standing(before);
        }
    }

    pub(super) fn raise_feature_level(
        &mut self,
        raise: &RaiseFeatureLevel,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&raise.by, OperatorMethod::FinishUpgrade)?;
        if raise.level <= self.feature_level() {
            return Ok(CommandOutcome::Unchanged);
        }
        self.check_support(raise.level)?;
        self.feature_level = Some(raise.level);
        Ok(CommandOutcome::Done)
    }

    /// Checks that every control-plane member supports a level. The refusal names the others.
    pub fn check_support(&self, level: FeatureLevel) -> Result<(), CommandRefusal> {
        let below = self.members_below(level);
        if below.is_empty() {
            return Ok(());
        }
        let below = below.join(", ");
        Err(CommandRefusal::new(
            RefusalKind::NotEnabled,
            format!(
                "feature level {level} needs a newer musterd on {below}; upgrade these nodes first"
            ),
        ))
    }
}

/// The reason why a `musterd` cannot take part: the cluster uses `level`, and its `version` supports
/// less. `newer`: a version that supports the level.
pub fn too_old(
    level: FeatureLevel,
    supported: FeatureLevel,
    version: &str,
    newer: Option<&str>,
) -> String {
    let remedy = match newer {
        Some(newer) => format!("install musterd {newer}"),
        None => "install the version of the other control-plane nodes".to_owned(),
    };
    format!(
        "the cluster uses feature level {level}, and musterd {version} supports up to {supported}; \
         {remedy}"
    )
}
