//! The audit log: actor, action, subject and outcome of each change. Append only; the oldest
//! entries are evicted. Actions of operators, their denied calls, nodes and strangers have a part each, so
//! that none of them can evict the entries of another. A command adds one entry at most, so its log index
//! identifies the entry.

mod backups;
mod entries;
mod events;
mod export;

use muster_release::{Digest, Version};
use muster_types::text::sanitize_within;
use muster_types::{ConfigVersion, FeatureLevel, LogIndex};
use serde::{Deserialize, Serialize};

use self::entries::Entries;
use super::codec::is_default;
use super::command::{ConsentToReset, PutOperator, RecordAudit};
use super::etcd::EtcdChange;
use super::permissions::AuthorizationError;
use super::{
    ApplyContext, AuditActor, ClusterState, Command, CommandOutcome, CommandRefusal,
    OperatorOrigin, RefusalKind, ResetConsent, limits, releases,
};
pub use entries::AuditEntry;
pub use export::AuditExport;
pub use muster_messages::AuditAction;

/// The level from which the entry of a revert has its reason.
const REVERT_REASON: FeatureLevel = FeatureLevel(3);

/// The newest entries of each kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AuditLog {
    /// Actions of operators.
    operators: Entries,
    /// Changes by members and by the cluster itself.
    nodes: Entries,
    /// Rejected peers and refused joins: anyone who reaches a port can cause them.
    rejections: Entries,
    /// Denied calls of operators.
    #[serde(skip_serializing_if = "Entries::is_empty")]
    denials: Entries,
    /// The log index of the last entry that was evicted; 0 for none. Entries up to it may be missing.
    #[serde(skip_serializing_if = "is_default")]
    evicted_index: LogIndex,
    /// Shown as events only.
    #[serde(skip_serializing_if = "is_default")]
    observations: events::Observations,
    /// Versions of the removed releases that kept rollouts name. They are only shown, so the digest of the state
    /// leaves them out with the log.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) removed_releases: Vec<(Digest, Version)>,
}

/// The part of the log that an entry belongs to.
#[derive(Clone, Copy)]
enum AuditPart {
    Operators,
    Nodes,
    Rejections,
    Denials,
}

impl AuditPart {
    const fn of(actor: &AuditActor) -> Self {
        match actor {
            AuditActor::Operator(_) | AuditActor::RemoteOperator(_) => Self::Operators,
            AuditActor::Node(_) | AuditActor::Cluster | AuditActor::Object => Self::Nodes,
        }
    }
}

/// An audit entry whose outcome is not known yet.
pub(super) struct AuditDraft {
    actor: AuditActor,
    actor_name: String,
    action: AuditAction,
    subject: String,
    /// True if a refusal is recorded too.
    record_refusals: bool,
}

impl AuditLog {
    /// Returns true if an operator has ever acted.
    pub(super) fn has_operators(&self) -> bool {
        !self.operators.is_empty()
    }

    fn push(&mut self, part: AuditPart, mut entry: AuditEntry) {
        clip(&mut entry.actor, limits::MAX_AUDIT_TEXT);
        clip(&mut entry.action, limits::MAX_AUDIT_TEXT);
        clip(&mut entry.subject, limits::MAX_AUDIT_TEXT);
        clip(&mut entry.outcome, limits::MAX_AUDIT_OUTCOME);
        let (entries, max) = match part {
            AuditPart::Operators => (&mut self.operators, limits::MAX_AUDIT_OPERATORS),
            AuditPart::Nodes => (&mut self.nodes, limits::MAX_AUDIT_NODES),
            AuditPart::Rejections => (&mut self.rejections, limits::MAX_AUDIT_REJECTIONS),
            AuditPart::Denials => (&mut self.denials, limits::MAX_AUDIT_DENIALS),
        };
        while entries.len() >= max {
            self.evicted_index = self.evicted_index.max(entries.evict());
        }
        entries.push(entry);
    }
}

/// Makes the text one line of bounded length: untrusted text must not look like two entries.
fn clip(text: &mut String, max: usize) {
    // Nearly all texts are short and printable ASCII, and need no copy.
    if text.len() > max || !text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        *text = sanitize_within(text, max);
    }
}

const fn etcd_action(change: &EtcdChange) -> AuditAction {
    match change {
        EtcdChange::Started { .. } => AuditAction::EtcdStarted,
        EtcdChange::Added { .. } => AuditAction::EtcdAdded,
        EtcdChange::Promoted { .. } => AuditAction::EtcdPromoted,
        EtcdChange::Removed { .. } => AuditAction::EtcdRemoved,
    }
}

/// Describes the access that an operator gets.
fn describe(put: &PutOperator) -> String {
    let nodes: Vec<_> = put.nodes.iter().map(ToString::to_string).collect();
    let limit = if nodes.is_empty() { String::new() } else { format!(" for {}", nodes.join(",")) };
    let expires = if put.ttl.is_some() { ", expires" } else { "" };
    format!("operator {} as {}{limit}{expires}", put.name, put.role)
}

impl ClusterState {
    /// The entries that are kept, oldest first.
    pub fn audit(&self) -> impl DoubleEndedIterator<Item = &AuditEntry> + ExactSizeIterator {
        self.audit_after(LogIndex::default()).into_iter()
    }

    /// The kept entries with a higher log index, oldest first.
    pub fn audit_after(&self, index: LogIndex) -> Vec<&AuditEntry> {
        let AuditLog { operators, nodes, rejections, denials, .. } = &self.audit;
        let parts = [operators, nodes, rejections, denials];
        let mut entries: Vec<_> = parts.into_iter().flat_map(|part| part.after(index)).collect();
        entries.sort_by_key(|entry| entry.index);
        entries
    }

    /// The log index of the last entry that was evicted; 0 for none. A reader that has seen the entries up
    /// to it has missed none.
    pub fn evicted_audit_index(&self) -> LogIndex {
        self.audit.evicted_index
    }

    /// The refused joins and rejected peers that are kept, oldest first.
    pub fn rejections(&self) -> impl DoubleEndedIterator<Item = &AuditEntry> {
        self.audit.rejections.after(LogIndex::default())
    }

    /// Drafts the entry for this command, before the command changes the names in it.
    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    pub(super) fn draft_audit_entry(&self, command: &Command) -> Option<AuditDraft> {
        let node = |id| self.actor_name(&AuditActor::Node(id));
        let (actor, action, subject, record_refusals) = match command {
            Command::FoundCluster(found) => {
                let subject = format!("cluster {}", found.cluster_name);
                (AuditActor::Cluster, AuditAction::FoundCluster, subject, true)
            }
            Command::InstallAuthorities(install) => {
                let subject = "cluster".to_owned();
                (AuditActor::Node(install.by), AuditAction::InstallAuthorities, subject, false)
            }
            Command::EnableKubernetes(enable) => {
                let subject = "cluster".to_owned();
                (AuditActor::Node(enable.by), AuditAction::EnableKubernetes, subject, false)
            }
            Command::GiveWay(give) => {
                (AuditActor::Cluster, AuditAction::GiveWay, format!("cluster {}", give.to), false)
            }
            Command::AbsorbCluster(absorb) => {
                let subject = format!("cluster {}", absorb.members.notice.cluster);
                (AuditActor::Node(absorb.by), AuditAction::AbsorbCluster, subject, false)
            }
            Command::Admit(admit) => {
                let subject = format!("node {}", admit.name);
                (AuditActor::Node(admit.verified_by), AuditAction::Admit, subject, true)
            }
            Command::CreateToken(create) => {
                (create.by, AuditAction::CreateToken, format!("token {}", create.token), true)
            }
            Command::RevokeToken(revoke) => {
                (revoke.by, AuditAction::RevokeToken, format!("token {}", revoke.token), true)
            }
            Command::PutOperator(put) => {
                let action =
                    put.replaces.map_or(AuditAction::AddOperator, |_| AuditAction::ChangeOperator);
                (put.by, action, describe(put), true)
            }
            Command::ConsentToReset(consent) => {
                let (action, subject) = self.describe_consent(consent);
                (AuditActor::Node(consent.node), action, subject, true)
            }
            Command::RemoveOperator(remove) => {
                let subject = self.actor_name(&AuditActor::Operator(remove.public_key));
                (remove.by, AuditAction::RemoveOperator, format!("operator {subject}"), true)
            }
            #[cfg(feature = "next")]
            Command::DeleteToken(delete) => {
                (delete.by, AuditAction::RevokeToken, format!("token {}", delete.token), true)
            }
            Command::Fencing(change) => {
                let (actor, action, subject) = change.audited()?;
                (actor, action, node(subject), actor.operator().is_some())
            }
            Command::Etcd(change) => {
                (AuditActor::Cluster, etcd_action(change), node(change.node()), false)
            }
            Command::RaiseFeatureLevel(_)
            | Command::ApplyConfig(_)
            | Command::ConfirmConfig(_)
            | Command::EndTrial(_)
            | Command::ApproveApplicant(_)
            | Command::ChangeRoles(_)
            | Command::SetStandby(_)
            | Command::SetFirstReleaseKeys(_)
            | Command::SetBackupKey(_)
            | Command::BeginRebuild(_)
            | Command::FinishRebuild(_)
            | Command::RecordObjectChange(_)
            | Command::Remove(_)
            | Command::DeclareDestroyed(_)
            | Command::Recover(_)
            | Command::RestoreEtcd(_)
            | Command::AddImageArchive(_)
            | Command::RemoveImageArchive(_)
            | Command::AddRelease(_)
            | Command::RemoveRelease(_) => self.describe_change(command)?,
            Command::StartRollout(_) | Command::ControlRollout(_) | Command::StepRollout(_) => {
                let (actor, action, subject) = self.describe_rollout_change(command)?;
                (actor, action, subject, !matches!(command, Command::StepRollout(_)))
            }
            Command::Report(_)
            | Command::ListApplicant(_)
            | Command::RecordNodeFile(_)
            | Command::RecordAudit(_)
            | Command::RecordEvent(_)
            | Command::Once(_)
            | Command::ChangeSlot(_)
            | Command::Barrier
            | Command::RecordProgress(_)
            | Command::Checkpoint => return None,
        };
        let actor_name = self.actor_name(&actor);
        Some(AuditDraft { actor, actor_name, action, subject, record_refusals })
    }

    fn describe_revert(&self, version: ConfigVersion) -> String {
        match self.config_trial().filter(|_| self.feature_level() >= REVERT_REASON) {
            Some(trial) => format!(
                "config version {version}: not confirmed within {} s, back to version {}",
                trial.length.as_duration().as_secs(),
                trial.previous
            ),
            None => format!("config version {version}"),
        }
    }

    /// Describes a change of the feature level, the configuration, the releases or the images, a removal or a recovery.
    fn describe_change(
        &self,
        command: &Command,
    ) -> Option<(AuditActor, AuditAction, String, bool)> {
        let config = |version| format!("config version {version}");
        let (actor, action, subject) = match command {
            Command::RaiseFeatureLevel(raise) => {
                let subject = format!("feature level {}", raise.level);
                (raise.by, AuditAction::RaiseFeatureLevel, subject)
            }
            Command::ApplyConfig(apply) => {
                let next = ConfigVersion(self.config_version().0 + 1);
                (apply.by, AuditAction::ApplyConfig, config(next))
            }
            Command::ConfirmConfig(confirm) => {
                (confirm.by, AuditAction::ConfirmConfig, config(confirm.version))
            }
            Command::EndTrial(end) => {
                (AuditActor::Cluster, AuditAction::RevertConfig, self.describe_revert(end.version))
            }
            Command::AddRelease(add) => {
                (add.by, AuditAction::ImportRelease, releases::describe(&add.release))
            }
            Command::RemoveRelease(remove) => {
                (remove.by, AuditAction::RemoveRelease, self.release_name(&remove.digest))
            }
            Command::AddImageArchive(add) => {
                let subject = format!("archive {}", add.archive.digest.short());
                (add.by, AuditAction::AddImageArchive, subject)
            }
            Command::RemoveImageArchive(remove) => {
                let subject = format!("archive {}", remove.digest.short());
                (remove.by, AuditAction::RemoveImageArchive, subject)
            }
            Command::ApproveApplicant(approve) => {
                (approve.by, AuditAction::ApproveNode, self.applicant_name(&approve.node))
            }
            Command::Remove(remove) => (
                remove.by,
                AuditAction::RemoveNode,
                self.actor_name(&AuditActor::Node(remove.node)),
            ),
            Command::DeclareDestroyed(declare) => {
                let gone = self.tombstone(&declare.node)?;
                (declare.by, declare.audit_action(), format!("removed node {}", gone.name))
            }
            Command::ChangeRoles(change) => {
                let (action, subject) = self.describe_roles(change);
                (change.by, action, subject)
            }
            Command::SetFirstReleaseKeys(set) => {
                (set.by, AuditAction::TrustReleaseKeys, set.describe())
            }
            Command::SetStandby(set) => {
                (set.by, AuditAction::SetStandby, self.describe_standby(set))
            }
            Command::RecordObjectChange(record) => {
                (record.by, AuditAction::FollowObject, record.change.describe())
            }
            Command::RestoreEtcd(step) => self.describe_restore(step),
            Command::Recover(recover) => {
                (recover.by, AuditAction::Recover, self.describe_recovery(recover))
            }
            other => backups::describe(other)?,
        };
        Some((actor, action, subject, true))
    }

    fn describe_consent(&self, consent: &ConsentToReset) -> (AuditAction, String) {
        let action = if self.completes_reset(consent) {
            AuditAction::ResetOperators
        } else {
            AuditAction::ConsentToReset
        };
        let ResetConsent { name, public_key, .. } = &consent.consent;
        (action, format!("admin {name} with {public_key}"))
    }

    pub(super) fn push_audit_entry(
        &mut self,
        at: ApplyContext,
        draft: Option<AuditDraft>,
        outcome: &CommandOutcome,
    ) {
        let Some(draft) = draft else { return };
        let AuditDraft { actor, actor_name, action, subject, record_refusals } = draft;
        let part = match outcome {
            CommandOutcome::Refused(_) if action == AuditAction::Admit => AuditPart::Rejections,
            _ => AuditPart::of(&actor),
        };
        let outcome = match outcome {
            CommandOutcome::Unchanged | CommandOutcome::Admitted { already_member: true, .. } => {
                return;
            }
            CommandOutcome::Refused(_) if !record_refusals => return,
            CommandOutcome::Refused(refusal) => refusal.message.clone(),
            CommandOutcome::Done
            | CommandOutcome::Admitted { .. }
            | CommandOutcome::Removed { .. } => AuditEntry::OK.to_owned(),
        };
        let (index, time, action) = (at.index, at.now, action.to_string());
        let origin = actor.origin();
        let entry = AuditEntry { index, time, actor: actor_name, action, subject, outcome, origin };
        self.audit.push(part, entry);
    }

    pub(super) fn record_audit(
        &mut self,
        at: ApplyContext,
        record: &RecordAudit,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.require_control_plane(&record.by)?;
        if record.action.is_empty() {
            return Err(CommandRefusal::new(
                RefusalKind::Invalid,
                "an audit entry names an action",
            ));
        }
        let actor = match (record.operator, record.address) {
            (None, _) => AuditActor::Node(record.by),
            (Some(key), None) => AuditActor::Operator(key),
            (Some(key), Some(address)) => {
                AuditActor::RemoteOperator(OperatorOrigin { key, address })
            }
        };
        let part = match &actor {
            AuditActor::Node(_) | AuditActor::Cluster | AuditActor::Object => AuditPart::Rejections,
            _ if record.is_denial => AuditPart::Denials,
            AuditActor::Operator(_) => AuditPart::Operators,
            AuditActor::RemoteOperator(OperatorOrigin { key, .. }) => {
                // The node that allowed the action may not have known of the operator's removal yet.
                let operator = self.operator(key).filter(|operator| !operator.is_expired(at.now));
                operator.ok_or(AuthorizationError::UnknownOperator { key: *key })?;
                AuditPart::Operators
            }
        };
        let entry = AuditEntry {
            index: at.index,
            time: at.now,
            actor: self.actor_name(&actor),
            action: record.action.clone(),
            subject: record.subject.clone(),
            outcome: record.outcome.clone(),
            origin: actor.origin(),
        };
        self.audit.push(part, entry);
        Ok(CommandOutcome::Done)
    }
}
