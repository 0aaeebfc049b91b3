//! The replicated state of the Raft group: registry of members, tokens, operators, authorities,
//! etcd plan and audit log.
//!
//! Plain data and one pure, total function, [`ClusterState::apply`]. It reads no clock, draws no
//! random number, never waits or logs, and does no I/O. The leader stamps the time on each command.

#[cfg(all(feature = "next", not(debug_assertions)))]
compile_error!("the feature `next` is for tests, and a release build must not have it");

mod admit;
mod applicants;
mod audit;
mod authorities;
mod backup_key;
mod checkpoint;
pub mod codec;
pub mod command;
#[cfg(test)]
mod compat;
mod config;
pub mod etcd;
mod event;
mod evidence;
mod failure_tolerance;
pub mod feature_level;
pub mod fencing;
mod first_release_keys;
#[cfg(any(test, feature = "testing"))]
pub mod fixtures;
mod founding;
pub mod gitops;
mod history;
mod image_archives;
mod key_holders;
mod kubernetes;
pub mod limits;
mod members;
pub mod merging;
mod operators;
mod outcome;
pub mod permissions;
mod progress;
#[cfg(test)]
mod properties;
mod quorum;
mod rebuild;
mod recovery;
mod releases;
mod removal;
mod report;
mod requests;
mod reset;
mod restore;
mod roles;
pub mod rollout;
pub mod rotation;
#[cfg(test)]
mod tests;
mod time;
mod tokens;
pub mod view;

use std::collections::BTreeMap;

use muster_pki::identity::node_id;
use muster_types::{FeatureLevel, LogIndex, NodeId, OperatorKey, Timeline, UnixMillis};
use serde::{Deserialize, Serialize};

pub use admit::AdmissionEffect;
pub use applicants::Applicant;
pub use audit::{AuditAction, AuditEntry, AuditExport};
pub use authorities::ClusterAuthorities;
pub use checkpoint::StateConfirmation;
pub use command::{
    AuditActor, Command, MemberReport, Operator, OperatorOrigin, Release, ResetConsent,
    StateCheckpoint, TimestampedCommand,
};
pub use config::{ConfigRevision, ConfigTrial};
pub use etcd::{EtcdChange, EtcdReport};
pub use event::ObservedEvent;
pub use evidence::QuorumEvidence;
pub use failure_tolerance::failure_tolerance;
pub use founding::FoundingRecord;
pub use members::{Member, PowerAction, Tombstone};
pub use operators::OPERATOR_CHANGES;
pub use outcome::{CommandOutcome, CommandRefusal, RefusalKind};
pub use progress::{Era, RecordProgress};
pub use rebuild::{AWAITS_RESTORE, Rebuild, RebuildStage};
pub use recovery::{LogEnd, RecoveryPlan, SurvivingNode, decide_recovery};
pub use removal::{RemovalLoss, RemovalPlan, RemovalStep, decide_removal};
pub use requests::{KEPT_RESULTS, MAX_KEPT_REPLY, RequestResult};
pub use reset::{PendingOperatorReset, RESET_WINDOW};
pub use restore::{EtcdRestore, EtcdRestorePhase};
pub use roles::{
    RolesVersion, decide_role_change, healing_obstacles, promotion_obstacles, silent_voters,
};
pub use rollout::Rollout;
pub use tokens::{TokenRecord, TokenStatus};

/// The whole replicated state of a cluster; empty before the cluster is founded.
///
/// Copy-on-write: a command applied while a reader holds the state clones it, so large collections
/// (members, tokens, audit entries) are behind `Arc`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterState {
    /// The log index of the last command; `None` before the first.
    applied_index: Option<LogIndex>,
    /// The cluster's time as of the last command; see [`time`].
    #[serde(rename = "now_ms")]
    now: UnixMillis,
    /// The agreed feature level; `None` until every founder has reported.
    feature_level: Option<FeatureLevel>,
    birth: Option<FoundingRecord>,
    authorities: Option<ClusterAuthorities>,
    operators: BTreeMap<OperatorKey, Operator>,
    /// Consents to a new admin.
    #[serde(skip_serializing_if = "reset::Consents::is_empty")]
    consents: reset::Consents,
    members: members::Registry,
    tokens: tokens::Tokens,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    applicants: applicants::Applicants,
    etcd: etcd::EtcdPlan,
    #[serde(skip_serializing_if = "Option::is_none")]
    etcd_restore: Option<EtcdRestore>,
    audit: audit::AuditLog,
    checkpoints: checkpoint::Checkpoints,
    #[serde(skip_serializing_if = "codec::is_default")]
    requests: requests::RecentRequests,
    #[serde(skip_serializing_if = "config::ConfigHistory::is_empty")]
    config: config::ConfigHistory,
    #[serde(skip_serializing_if = "rollout::Rollouts::is_empty")]
    rollouts: rollout::Rollouts,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    releases: Vec<Release>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    image_archives: Vec<command::ImageArchive>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kubernetes: Option<command::KubernetesParameters>,
    #[serde(skip_serializing_if = "codec::is_default")]
    rotations: rotation::Rotations,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    key_holders: Vec<key_holders::KeyHolder>,
    #[serde(skip_serializing_if = "Timeline::is_first")]
    timeline: Timeline,
    #[serde(skip_serializing_if = "codec::is_default")]
    roles: roles::Roles,
    #[serde(skip_serializing_if = "Option::is_none")]
    object_change: Option<std::sync::Arc<gitops::ObjectChange>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_release_keys: Option<Vec<muster_release::MinisignKey>>,
    #[serde(skip_serializing_if = "codec::is_default")]
    progress: progress::Progress,
    #[serde(skip_serializing_if = "codec::is_default")]
    merging: merging::Merging,
    #[serde(skip_serializing_if = "codec::is_default")]
    backup_key: backup_key::BackupKey,
    #[serde(skip_serializing_if = "Option::is_none")]
    rebuild: Option<Rebuild>,
    #[serde(skip_serializing_if = "codec::is_default")]
    fencing: fencing::Fencing,
    /// The token that was deleted last.
    #[cfg(feature = "next")]
    #[serde(skip_serializing_if = "Option::is_none")]
    last_deleted: Option<muster_pki::token::TokenId>,
}

/// Log index and cluster time at which a command takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ApplyContext {
    index: LogIndex,
    now: UnixMillis,
}

impl ClusterState {
    /// Applies one committed command. Total and deterministic: the same state, index and command
    /// give the same result on every node. Every error is a [`CommandOutcome::Refused`].
    ///
    /// Ignores an index that is not above the last one: that entry was applied before.
    pub fn apply(&mut self, index: LogIndex, stamped: &TimestampedCommand) -> CommandOutcome {
        if self.applied_index.is_some_and(|last| index <= last) {
            return CommandOutcome::Unchanged;
        }
        self.applied_index = Some(index);
        self.set_time(stamped.now);
        let at = ApplyContext { index, now: self.now };
        match &stamped.command {
            Command::Once(once) if self.feature_level() >= feature_level::REQUEST_IDS => {
                self.apply_once(at, once)
            }
            command => self.apply_command(at, command),
        }
    }

    fn apply_command(&mut self, at: ApplyContext, command: &Command) -> CommandOutcome {
        let draft = self.draft_audit_entry(command);
        let outcome = self.dispatch(at, command).unwrap_or_else(CommandOutcome::Refused);
        self.push_audit_entry(at, draft, &outcome);
        self.set_first_feature_level();
        self.narrow_founding_token();
        outcome
    }

    fn dispatch(
        &mut self,
        at: ApplyContext,
        command: &Command,
    ) -> Result<CommandOutcome, CommandRefusal> {
        if self.birth.is_none() && !matches!(command, Command::FoundCluster(_)) {
            return Err(not_founded());
        }
        self.check_feature_level(command.feature_level())?;
        match command {
            Command::FoundCluster(found) => self.found_cluster(at, found),
            Command::InstallAuthorities(install) => {
                self.install_authorities(&install.by, &install.authorities)
            }
            Command::Admit(admit) => self.admit(at, admit),
            Command::ListApplicant(admit) => Ok(self.list_applicant(at, admit)),
            Command::ApproveApplicant(approve) => self.approve_applicant(at, approve),
            Command::Remove(remove) => self.remove(at, remove),
            Command::DeclareDestroyed(declare) => self.declare_destroyed(declare),
            Command::Report(report) => self.report(at, report),
            Command::CreateToken(create) => self.create_token(at, create),
            Command::RevokeToken(revoke) => self.revoke_token(at, revoke),
            Command::Etcd(change) => self.change_etcd(at, change),
            Command::RecordAudit(record) if record.is_claim() => self.claim(at, record),
            Command::GiveWay(give) => self.give_way(give),
            Command::AbsorbCluster(absorb) => self.absorb_cluster(absorb),
            Command::RecordAudit(record) => self.record_audit(at, record),
            Command::Once(_) => {
                Err(CommandRefusal::new(RefusalKind::Invalid, "a command has one id"))
            }
            Command::Barrier => Ok(CommandOutcome::Unchanged),
            Command::RaiseFeatureLevel(raise) => self.raise_feature_level(raise),
            Command::Checkpoint => Ok(self.take_checkpoint(at)),
            Command::PutOperator(put) => self.put_operator(at, put),
            Command::RemoveOperator(remove) => self.remove_operator(remove),
            Command::ConsentToReset(consent) => self.consent_to_reset(at, consent),
            Command::ApplyConfig(apply) => self.apply_config(at, apply),
            Command::ConfirmConfig(confirm) => self.confirm_config(confirm),
            Command::EndTrial(end) => Ok(self.end_trial(at, end)),
            Command::StartRollout(start) => self.start_rollout(at, start),
            Command::ControlRollout(control) => self.control_rollout(at, control),
            Command::StepRollout(step) => self.step_rollout(at, step),
            Command::ChangeSlot(change) => self.change_slot(at, change),
            Command::AddRelease(add) => self.add_release(add),
            Command::RemoveRelease(remove) => self.remove_release(remove),
            Command::EnableKubernetes(enable) => self.enable_kubernetes(enable),
            Command::RecordEvent(record) => Ok(self.record_event(at, record)),
            Command::Recover(recover) => self.recover(at, recover),
            Command::RecordProgress(record) => Ok(self.record_progress(at, record)),
            Command::RestoreEtcd(step) => self.restore_etcd(at, step),
            Command::AddImageArchive(add) => self.add_image_archive(add),
            Command::RemoveImageArchive(remove) => self.remove_image_archive(remove),
            Command::ChangeRoles(change) => self.change_roles(at, change),
            Command::SetStandby(set) => self.set_standby(set),
            Command::RecordNodeFile(record) => self.record_node_file(record),
            Command::SetFirstReleaseKeys(set) => self.set_first_release_keys(set),
            Command::RecordObjectChange(record) => self.record_object_change(at, record),
            Command::SetBackupKey(set) => self.set_backup_key(set),
            Command::BeginRebuild(begin) => self.begin_rebuild(at, begin),
            Command::FinishRebuild(finish) => self.finish_rebuild(at, finish),
            Command::Fencing(change) => self.change_fencing(at, change),
            #[cfg(feature = "next")]
            Command::DeleteToken(delete) => self.delete_token(delete),
        }
    }

    /// The log index of the last command; 0 before the first.
    pub fn index(&self) -> LogIndex {
        self.applied_index.unwrap_or_default()
    }

    /// The cluster's time as of the last command.
    pub fn now(&self) -> UnixMillis {
        self.now
    }

    /// The founding record; `None` before the cluster is founded.
    pub fn birth(&self) -> Option<&FoundingRecord> {
        self.birth.as_ref()
    }

    /// The control-plane member with this id; refuses any other node.
    fn require_control_plane(&self, node: &NodeId) -> Result<&Member, CommandRefusal> {
        self.members.get(node).filter(|m| m.is_control_plane()).ok_or_else(|| {
            CommandRefusal::new(
                RefusalKind::NotNow,
                format!(
                    "node {} is not (or no longer) a control-plane member; ask another one",
                    node.short()
                ),
            )
        })
    }
}

fn not_founded() -> CommandRefusal {
    CommandRefusal::new(
        RefusalKind::NotFounded,
        "there is no cluster yet; `musterctl status` shows what each node waits for",
    )
}
