//! Restore of etcd in a running cluster. One node, the source, prepares everything that can fail while etcd
//! still runs. One command then switches the etcd plan to its data. docs/design/16-recovery.md has the reasons.

#[cfg(test)]
pub(crate) mod tests;

use muster_messages::OperatorMethod;
use muster_types::etcd::is_peer_url_of;
use muster_types::text::sanitize_within;
use serde::{Deserialize, Serialize};

use super::command::{BeginEtcdRestore, EtcdRestoreStep, RestoredEtcd};
use super::etcd::EtcdMemberPhase;
use super::feature_level::ETCD_RESTORE;
use super::rollout::{RolloutPhase, SlotClaim};
use super::{
    ApplyContext, AuditAction, AuditActor, ClusterState, CommandOutcome, CommandRefusal,
    RefusalKind,
};

/// Longest reason or path that is kept, in bytes.
const MAX_TEXT: usize = 1024;

/// The last restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdRestore {
    pub request: BeginEtcdRestore,
    /// The revision with which the last switch has continued, also that of an earlier restore; 0 for none.
    pub revision: i64,
    progress: RestoreProgress,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum RestoreProgress {
    Preparing,
    Switched {
        restored: RestoredEtcd,
        has_served: bool,
        is_done: bool,
    },
    Failed(String),
    /// Ended by a recovery.
    Cancelled,
}

/// The phase of the last restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EtcdRestorePhase<'a> {
    /// etcd is unchanged.
    Preparing,
    /// The source starts the restored etcd.
    Starting,
    /// It serves, and the other nodes join it.
    Joining,
    Done,
    Failed(&'a str),
}

impl EtcdRestore {
    /// The result of the preparation; `None` unless it has replaced etcd.
    pub fn restored(&self) -> Option<&RestoredEtcd> {
        match &self.progress {
            RestoreProgress::Switched { restored, .. } => Some(restored),
            _ => None,
        }
    }
}

impl ClusterState {
    /// The last restore and its phase.
    pub fn etcd_restore(&self) -> Option<(&EtcdRestore, EtcdRestorePhase<'_>)> {
        let restore = self.etcd_restore.as_ref()?;
        let source = self.etcd.node(&restore.request.source).map(|plan| plan.phase);
        let phase = match &restore.progress {
            RestoreProgress::Preparing if source.is_some() => EtcdRestorePhase::Preparing,
            RestoreProgress::Preparing => EtcdRestorePhase::Failed("its source was removed"),
            RestoreProgress::Cancelled => EtcdRestorePhase::Failed("a recovery has ended it"),
            RestoreProgress::Failed(reason) => EtcdRestorePhase::Failed(reason),
            RestoreProgress::Switched { is_done: true, .. } => EtcdRestorePhase::Done,
            RestoreProgress::Switched { has_served: true, .. } => {
                if self.all_vote() {
                    EtcdRestorePhase::Done
                } else {
                    EtcdRestorePhase::Joining
                }
            }
            RestoreProgress::Switched { .. } if source == Some(EtcdMemberPhase::Founding) => {
                EtcdRestorePhase::Starting
            }
            RestoreProgress::Switched { .. } => {
                EtcdRestorePhase::Failed("its source was removed, or has lost the restored data")
            }
        };
        Some((restore, phase))
    }

    /// The restore that excludes other disruptions. Once its etcd serves, the rules for joining members apply,
    /// so a dead node can be removed.
    pub fn restore_in_progress(&self) -> Option<&EtcdRestore> {
        let (restore, phase) = self.etcd_restore()?;
        matches!(phase, EtcdRestorePhase::Preparing | EtcdRestorePhase::Starting).then_some(restore)
    }

    /// Refuses a disruption while a restore is in progress.
    pub fn check_no_restore(&self) -> Result<(), CommandRefusal> {
        let Some(restore) = self.restore_in_progress() else { return Ok(()) };
        let source = self.name_or_id(&restore.request.source);
        let message = format!("{source} is restoring etcd; see `musterctl etcd restore --status`");
        Err(CommandRefusal::new(RefusalKind::Conflict, message))
    }

    /// The id of the last restore; 0 for none.
    pub fn last_restore_id(&self) -> u64 {
        self.etcd_restore.as_ref().map_or(0, |restore| restore.request.id)
    }

    /// The revision with which the last restore has replaced etcd; 0 for none. Each one raises it.
    pub fn restored_revision(&self) -> i64 {
        self.etcd_restore.as_ref().map_or(0, |restore| restore.revision)
    }

    /// Returns true if an etcd member of this cluster has, or had, this peer URL.
    pub fn is_own_peer_url(&self, url: &str) -> bool {
        let mut nodes = self.control_plane_ids().into_iter().chain(self.removed().map(|it| *it.0));
        self.etcd.has_peer_url(url) || nodes.any(|node| is_peer_url_of(url, &node))
    }

    /// Checks that a restore may begin now. One that has switched may be followed at once: its source may be dead.
    pub fn check_restore(&self) -> Result<(), CommandRefusal> {
        self.check_feature_level(ETCD_RESTORE)?;
        let conflict = |why| Err(CommandRefusal::new(RefusalKind::Conflict, why));
        if let Some((_, EtcdRestorePhase::Preparing)) = self.etcd_restore() {
            return conflict(
                "another restore is being prepared; wait for it, or run `musterctl etcd restore --abort`",
            );
        }
        let rollout = self.rollout().filter(|rollout| rollout.phase != RolloutPhase::Aborted);
        // A rotation that is past its re-encryption would drop the key of the restored Secrets.
        if rollout.is_some_and(|it| it.disrupted().next().is_some() || self.rotation().is_some()) {
            return conflict(
                "a rollout is under way; wait for it, or run `musterctl rollout abort`",
            );
        }
        // The nodes of an aborted rollout keep their slots until etcd serves, so only calls count.
        if self.slot_holds().iter().any(|hold| SlotClaim::Cluster.waits_for(hold)) {
            return self.may_disrupt(SlotClaim::Cluster);
        }
        Ok(())
    }

    pub(super) fn restore_etcd(
        &mut self,
        at: ApplyContext,
        step: &EtcdRestoreStep,
    ) -> Result<CommandOutcome, CommandRefusal> {
        let restore = match step {
            EtcdRestoreStep::Begin(begin) => {
                let content = |it: &BeginEtcdRestore| (it.id, it.source, it.digest);
                if self
                    .etcd_restore
                    .as_ref()
                    .is_some_and(|last| content(&last.request) == content(begin))
                {
                    return Ok(CommandOutcome::Unchanged);
                }
                self.authorize_actor(&begin.by, OperatorMethod::RestoreEtcd)?;
                self.check_restore()?;
                self.require_control_plane(&begin.source)?;
                if begin.id != self.last_restore_id() + 1 {
                    return Err(stale("another restore has begun since this one was planned"));
                }
                let (request, revision) = (begin.clone(), self.restored_revision());
                EtcdRestore { request, revision, progress: RestoreProgress::Preparing }
            }
            EtcdRestoreStep::Switch { id, generation, restored } => {
                let EtcdRestore { request, .. } = self.preparing(*id)?;
                let source = self.etcd.node(&request.source);
                if source.and_then(|plan| plan.generation.next()) != Some(*generation) {
                    return Err(stale("the etcd member of the source was replaced meanwhile"));
                }
                self.etcd.restore(at, &request.source, *id);
                let previous_data = restored.previous_data.as_deref().map(clip);
                let revision = restored.revision;
                let restored = RestoredEtcd { revision, previous_data };
                let progress =
                    RestoreProgress::Switched { restored, has_served: false, is_done: false };
                EtcdRestore { request, revision, progress }
            }
            EtcdRestoreStep::Fail { id, reason, by } => {
                let restore = self.preparing(*id)?;
                if *by != AuditActor::Node(restore.request.source) {
                    self.authorize_actor(by, OperatorMethod::AbortEtcdRestore)?;
                }
                EtcdRestore { progress: RestoreProgress::Failed(clip(reason)), ..restore }
            }
        };
        self.etcd_restore = Some(restore);
        Ok(CommandOutcome::Done)
    }

    fn preparing(&self, id: u64) -> Result<EtcdRestore, CommandRefusal> {
        match self.etcd_restore() {
            Some((last, EtcdRestorePhase::Preparing)) if last.request.id == id => Ok(last.clone()),
            _ => Err(stale("no restore is being prepared")),
        }
    }

    fn all_vote(&self) -> bool {
        self.etcd.nodes().all(|(_, plan)| matches!(plan.phase, EtcdMemberPhase::Voter { .. }))
    }

    /// Records the progress after a change of etcd's members. Only the restored etcd can have made it.
    pub(super) fn advance_restore(&mut self) {
        let all_vote = self.all_vote();
        if let Some(EtcdRestore {
            progress: RestoreProgress::Switched { has_served, is_done, .. },
            ..
        }) = &mut self.etcd_restore
        {
            (*has_served, *is_done) = (true, *is_done || all_vote);
        }
    }

    /// Ends a restore that has not switched: the plan of a recovery keeps the present data.
    pub(super) fn cancel_restore(&mut self) {
        if let Some(restore) = &mut self.etcd_restore
            && restore.progress == RestoreProgress::Preparing
        {
            restore.progress = RestoreProgress::Cancelled;
        }
    }

    /// Describes a step for the audit log.
    pub(super) fn describe_restore(
        &self,
        step: &EtcdRestoreStep,
    ) -> (AuditActor, AuditAction, String) {
        let (by, subject) = match step {
            EtcdRestoreStep::Begin(BeginEtcdRestore { id, source, digest, by, .. }) => {
                let start = u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default());
                (*by, format!("restore {id}: backup {start:016x} on {}", self.name_or_id(source)))
            }
            EtcdRestoreStep::Switch { id, restored, .. } => {
                let revision = restored.revision;
                (
                    AuditActor::Cluster,
                    format!("restore {id}: etcd continues at revision {revision}"),
                )
            }
            EtcdRestoreStep::Fail { id, reason, by } => {
                (*by, format!("restore {id} has ended: {reason}"))
            }
        };
        (by, AuditAction::EtcdRestore, subject)
    }
}

fn clip(text: &str) -> String {
    sanitize_within(text, MAX_TEXT)
}

fn stale(why: &str) -> CommandRefusal {
    CommandRefusal::new(RefusalKind::Stale, format!("{why}; see `musterctl etcd restore --status`"))
}
