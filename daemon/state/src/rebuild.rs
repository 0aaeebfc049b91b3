//! A cluster that is founded to replace a lost one. It takes a backup in two steps, between which etcd is restored, and
//! starts no Kubernetes before the second. docs/design/21-backups.md has the reasons.

#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use muster_messages::OperatorMethod;
use muster_types::{ClusterId, LogIndex, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::backup_key::BackupKey;
use crate::command::{
    ApplyConfig, BackedUpState, BeginRebuild, FinishRebuild, InheritedState, RestoredBackup,
};
use crate::feature_level::BACKUPS;
use crate::{
    ApplyContext, ClusterState, CommandOutcome, CommandRefusal, EtcdRestorePhase, Operator,
    RefusalKind, limits,
};

/// The reason why such a cluster does not work yet.
pub const AWAITS_RESTORE: &str = "this cluster waits for its backup; run `musterctl restore`";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebuild {
    /// The lost cluster.
    pub former: ClusterId,
    pub backup: Option<Arc<RestoredBackup>>,
    /// The log index at which the backup's operators have returned.
    begun_index: LogIndex,
    #[serde(rename = "finished_ms")]
    pub finished_at: Option<UnixMillis>,
    /// The id of the restore of etcd that it has ended with.
    restore: u64,
}

/// The progress with one backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RebuildStage {
    Waiting,
    /// The cluster has all but etcd's data.
    Begun,
    /// The restored etcd serves.
    Restored,
    Finished,
}

impl Rebuild {
    pub(super) fn of(former: ClusterId) -> Self {
        Self {
            former,
            backup: None,
            begun_index: LogIndex::default(),
            finished_at: None,
            restore: 0,
        }
    }

    fn has(&self, digest: &[u8; 32]) -> bool {
        self.backup.as_ref().is_some_and(|backup| backup.digest == *digest)
    }
}

impl ClusterState {
    /// `None` for a cluster that was founded empty.
    pub const fn rebuild(&self) -> Option<&Rebuild> {
        self.rebuild.as_ref()
    }

    /// Returns true while Kubernetes must not start, and no backup may be taken.
    pub fn awaits_restore(&self) -> bool {
        self.rebuild().is_some_and(|rebuild| rebuild.finished_at.is_none())
    }

    pub(super) fn refuse_until_restored(&self) -> Result<(), CommandRefusal> {
        if self.awaits_restore() {
            return Err(CommandRefusal::new(RefusalKind::Conflict, AWAITS_RESTORE));
        }
        Ok(())
    }

    /// Returns true if the cluster's feature level has backups and rebuilds.
    pub(super) fn has_backups(&self) -> bool {
        self.feature_level() >= BACKUPS
    }

    /// Returns the backup of the rebuild, until another restore of etcd. That one meets running pods, and nobody has
    /// confirmed that the machines in its data are off.
    pub fn backup_in_etcd(&self) -> Option<&RestoredBackup> {
        let rebuild = self.rebuild().filter(|it| it.restore == self.last_restore_id())?;
        rebuild.backup.as_deref()
    }

    /// Returns the part of the state for a backup; `None` until the authorities are installed.
    pub fn backed_up(&self) -> Option<BackedUpState> {
        Some(BackedUpState {
            machine: self.authorities()?.machine.clone(),
            cross_certificates: self.cross_certificates().to_vec(),
            inherited: InheritedState {
                operators: self.operators().cloned().collect(),
                kubernetes: self.kubernetes_for_backup(),
                backup_key: self.backup_key().map(str::to_owned),
            },
        })
    }

    /// Returns the progress with the backup whose database has this digest.
    pub fn rebuild_stage(&self, digest: &[u8; 32]) -> RebuildStage {
        let Some(rebuild) = self.rebuild().filter(|rebuild| rebuild.has(digest)) else {
            return RebuildStage::Waiting;
        };
        match self.etcd_restore() {
            _ if rebuild.finished_at.is_some() => RebuildStage::Finished,
            Some((last, EtcdRestorePhase::Joining | EtcdRestorePhase::Done))
                if last.request.digest == *digest =>
            {
                RebuildStage::Restored
            }
            _ => RebuildStage::Begun,
        }
    }

    /// Checks that this cluster may take a backup of the cluster `former`.
    pub fn check_rebuild(
        &self,
        former: &ClusterId,
        digest: &[u8; 32],
    ) -> Result<(), CommandRefusal> {
        let conflict = |why: String| Err(CommandRefusal::new(RefusalKind::Conflict, why));
        let Some(rebuild) = self.rebuild().filter(|it| it.finished_at.is_none() || it.has(digest))
        else {
            return conflict(
                "this cluster waits for no backup; `musterctl etcd restore` returns its etcd to one, and \
                 `musterctl init --from-backup` prepares a new cluster"
                    .to_owned(),
            );
        };
        if rebuild.former != *former {
            return conflict(format!(
                "the backup is of the cluster {}, and this cluster waits for one of {}; name another backup",
                former.short(),
                rebuild.former.short()
            ));
        }
        // Every founder supports the level, because it has read `cluster.rebuildOf`.
        if !self.has_backups() || self.authorities().is_none() {
            let why = "not every founder has started yet; `musterctl status` shows which";
            return Err(CommandRefusal::new(RefusalKind::NotNow, why));
        }
        Ok(())
    }

    /// Splits the operators of a backup into those that return, and those whose name or key another one has here.
    pub fn returning_operators<'a>(
        &self,
        all: &'a [Operator],
    ) -> (Vec<&'a Operator>, Vec<&'a Operator>) {
        let own: Vec<_> = self.operators().filter(|own| !self.has_returned(own)).collect();
        all.iter().partition(|one| {
            own.iter().all(|own| own.name != one.name && own.public_key != one.public_key)
        })
    }

    fn has_returned(&self, operator: &Operator) -> bool {
        self.rebuild()
            .is_some_and(|it| it.backup.is_some() && it.begun_index == operator.changed_index)
    }

    /// Until the rebuild is finished, another backup replaces the one before.
    pub(super) fn begin_rebuild(
        &mut self,
        at: ApplyContext,
        begin: &BeginRebuild,
    ) -> Result<CommandOutcome, CommandRefusal> {
        let BeginRebuild { cluster_id, backup, inherited, cross_certificates, config_files, by } =
            begin;
        self.authorize_actor(by, OperatorMethod::BeginRebuild)?;
        self.check_rebuild(cluster_id, &backup.digest)?;
        if self.rebuild_stage(&backup.digest) != RebuildStage::Waiting {
            return Ok(CommandOutcome::Unchanged);
        }
        if inherited.operators.len() > limits::MAX_OPERATORS
            || backup.members.len() > limits::MAX_MEMBERS
        {
            let why = "the backup has more operators or members than a cluster can have";
            return Err(CommandRefusal::new(RefusalKind::Invalid, why));
        }
        let apply = ApplyConfig {
            files: config_files.clone(),
            base: Some(self.config_version()),
            trial: None,
            message: format!("the backup of {}", backup.taken_at.to_rfc3339()),
            by: *by,
        };
        // The last step that can be refused, so a refusal changes nothing.
        self.apply_config(at, &apply)?;
        self.inherit_operators(at, &inherited.operators);
        self.inherit_keys(inherited.kubernetes.as_ref(), cross_certificates);
        // An admin may have replaced a leaked key already.
        if self.backup_key().is_none() {
            self.backup_key = BackupKey::set_to(inherited.backup_key.clone());
        }
        self.rebuild = Some(Rebuild {
            backup: Some(Arc::new(backup.clone())),
            begun_index: at.index,
            ..Rebuild::of(*cluster_id)
        });
        Ok(CommandOutcome::Done)
    }

    fn inherit_operators(&mut self, at: ApplyContext, all: &[Operator]) {
        let (returning, _) = self.returning_operators(all);
        let returning = returning
            .into_iter()
            .map(|operator| Operator { changed_index: at.index, ..operator.clone() });
        let own = self.operators().filter(|own| !self.has_returned(own)).cloned();
        self.operators = own.chain(returning).map(|one| (one.public_key, one)).collect();
    }

    pub(super) fn finish_rebuild(
        &mut self,
        at: ApplyContext,
        finish: &FinishRebuild,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&finish.by, OperatorMethod::FinishRebuild)?;
        let restore = self.last_restore_id();
        match (self.rebuild_stage(&finish.digest), &mut self.rebuild) {
            (RebuildStage::Finished, _) => Ok(CommandOutcome::Unchanged),
            (RebuildStage::Restored, Some(rebuild)) => {
                (rebuild.finished_at, rebuild.restore) = (Some(at.now), restore);
                Ok(CommandOutcome::Done)
            }
            _ => Err(CommandRefusal::new(
                RefusalKind::Stale,
                "etcd does not have the data of this backup; run `musterctl restore` again",
            )),
        }
    }
}
