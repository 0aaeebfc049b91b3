//! The record of the changes that the object in Kubernetes asks for. The state is the truth, and the object only a request:
//! the leader acts when the request differs from the recorded one, whatever the object's generation is.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_messages::OperatorMethod;
use muster_types::text::sanitize_within;
use muster_types::{ConfigVersion, LogIndex, NodeId};

use crate::command::RecordObjectChange;
pub use crate::command::{
    EtcdHistory, ObjectChange, ObjectPhase, ObjectRelease, ObjectRequest, ObjectRollout,
};
use crate::{
    ApplyContext, AuditActor, ClusterState, Command, CommandOutcome, CommandRefusal, RefusalKind,
};

/// The author of the object's versions and rollouts. No operator can have this name.
pub const OBJECT_ACTOR: &str = "musterconfig/cluster";

/// Bytes of the reason for a failure.
const MAX_FAILURE: usize = 2_048;

impl ObjectChange {
    /// Begins a change. If the one before is unfinished, a failure returns to the file before that one, and the
    /// nodes that it may have broken are not excused.
    pub fn new(state: &ClusterState, request: ObjectRequest, excused: BTreeSet<NodeId>) -> Self {
        let last = state.object_change();
        let unfinished = last.filter(|last| {
            matches!(
                last.phase,
                ObjectPhase::Fetch | ObjectPhase::Apply | ObjectPhase::Trial | ObjectPhase::Restart
            )
        });
        Self {
            request,
            phase: ObjectPhase::Fetch,
            round: 0,
            nonce: nonce(state),
            failure: None,
            is_resumed: false,
            history: state.etcd_history(),
            former_file: unfinished
                .map_or_else(|| state.object_file(), |last| last.former_file.clone()),
            installed: last.and_then(|last| last.installed.clone()),
            releases: Vec::new(),
            excused: unfinished.map_or(excused, |last| last.excused.clone()),
            config_version: newest_version(state),
            index: LogIndex::default(),
        }
    }

    /// Returns the record that makes every object wait for an admin. A change that is under way goes on.
    pub fn suspended(state: &ClusterState) -> Self {
        Self { is_resumed: false, history: EtcdHistory::FOREIGN, ..Self::last_or_empty(state) }
    }

    /// Returns the record that accepts the object, whatever it has.
    pub fn resumed(state: &ClusterState) -> Self {
        Self { is_resumed: true, history: state.etcd_history(), ..Self::last_or_empty(state) }
    }

    /// No object makes the empty request, which allows no worker to be unavailable.
    fn last_or_empty(state: &ClusterState) -> Self {
        state.object_change().cloned().unwrap_or_else(|| {
            let empty = Self::new(state, ObjectRequest::default(), BTreeSet::new());
            Self { phase: ObjectPhase::Done, ..empty }
        })
    }

    /// Returns the change in another phase, or in the next round of its own.
    #[must_use]
    pub fn advance(&self, state: &ClusterState, phase: ObjectPhase) -> Self {
        let round = if phase == self.phase { self.round + 1 } else { 0 };
        Self { phase, round, nonce: nonce(state), ..self.clone() }
    }

    /// Adds a reason to those of the failure.
    #[must_use]
    pub fn because(self, why: &str) -> Self {
        let all = self.failure.map_or_else(|| why.to_owned(), |first| format!("{first}; {why}"));
        Self { failure: Some(sanitize_within(&all, MAX_FAILURE)), ..self }
    }

    /// Ends the change without a further step.
    #[must_use]
    pub fn failed(&self, why: &str) -> Self {
        Self { phase: ObjectPhase::Failed, ..self.clone() }.because(why)
    }

    pub const fn is_over(&self) -> bool {
        matches!(self.phase, ObjectPhase::Done | ObjectPhase::Failed)
    }

    pub const fn is_taken_back(&self) -> bool {
        matches!(self.phase, ObjectPhase::Revert | ObjectPhase::Rollback)
    }

    /// Returns the command that makes this the successor of the state's record.
    pub fn record(self, state: &ClusterState, by: AuditActor) -> Command {
        let replaces = state.object_change().map(|last| last.index);
        Command::RecordObjectChange(Box::new(RecordObjectChange { change: self, replaces, by }))
    }

    /// Describes the phase, for events and for the object's status.
    pub fn describe(&self) -> String {
        let phase = match self.phase {
            _ if self.is_resumed => return "resumed".to_owned(),
            ObjectPhase::Done | ObjectPhase::Failed if self.history == EtcdHistory::FOREIGN => {
                return "suspended: etcd has the data of another cluster".to_owned();
            }
            ObjectPhase::Fetch => "checking the change",
            ObjectPhase::Apply => "applying the settings",
            ObjectPhase::Trial => "trying the settings",
            ObjectPhase::Restart => "restarting what the settings have changed",
            ObjectPhase::Upgrade if self.releases.is_empty() => "the settings are in force",
            ObjectPhase::Upgrade => "installing the release",
            ObjectPhase::Done => "the machines have what the object asks for",
            ObjectPhase::Revert => "taking the settings back",
            ObjectPhase::Rollback => "taking the release back",
            ObjectPhase::Failed => "the change has failed",
        };
        self.failure.as_ref().map_or_else(|| phase.to_owned(), |why| format!("{phase}: {why}"))
    }
}

fn newest_version(state: &ClusterState) -> ConfigVersion {
    state.revisions().map(|revision| revision.version).max().unwrap_or_default()
}

/// Each record follows another state, and operators' nonces are random.
fn nonce(state: &ClusterState) -> u64 {
    !state.index().0
}

impl ClusterState {
    pub fn object_change(&self) -> Option<&ObjectChange> {
        self.object_change.as_deref()
    }

    /// The text of the object's file in the current configuration.
    pub fn object_file(&self) -> Option<String> {
        self.current_revision()?.files.get(muster_types::OBJECT_FILE).cloned()
    }

    pub fn etcd_history(&self) -> EtcdHistory {
        EtcdHistory { timeline: self.timeline(), restore: self.last_restore_id() }
    }

    /// Returns true if etcd's data has come from another cluster, and no admin has accepted its object since.
    pub fn has_foreign_object(&self) -> bool {
        let seen = self.object_change().map(|last| last.history);
        // The node that began the restore may have been too old to record the suspension, or may have died.
        let is_unrecorded = self.etcd_restore().is_some_and(|(restore, _)| {
            restore.request.allows_foreign
                && restore.restored().is_some()
                && seen.is_none_or(|seen| seen.restore != restore.request.id)
        });
        seen == Some(EtcdHistory::FOREIGN) || is_unrecorded
    }

    pub(super) fn record_object_change(
        &mut self,
        at: ApplyContext,
        record: &RecordObjectChange,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&record.by, OperatorMethod::ResumeGitOps)?;
        if self.object_change().map(|last| last.index) != record.replaces {
            let message = "the change of the object has made another step; try again";
            return Err(CommandRefusal::new(RefusalKind::NotNow, message));
        }
        self.object_change =
            Some(Arc::new(ObjectChange { index: at.index, ..record.change.clone() }));
        Ok(CommandOutcome::Done)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use muster_types::DurationMillis;

    use super::*;
    use crate::fixtures::{id, release};
    use crate::tests::key_holders::cluster;

    pub(crate) fn sample() -> Command {
        let image = "r.example/muster@sha256:00".to_owned();
        let minute = Some(DurationMillis::from_millis(60_000));
        let request = ObjectRequest {
            file: Some("machine: {}".to_owned()),
            release: Some(ObjectRelease {
                image,
                pull_secret: Some("r".to_owned()),
                plain_http: true,
            }),
            rollout: ObjectRollout { canary_time: minute, ..ObjectRollout::default() },
        };
        let state = ClusterState::default();
        let change = ObjectChange::new(&state, request, [id(4)].into());
        ObjectChange { releases: vec![release(2).digest], ..change }
            .record(&state, AuditActor::Object)
    }

    #[test]
    fn a_former_leader_undoes_no_step() {
        let mut replica = cluster(6);
        replica.done(sample());
        let first = replica.restored();
        let step = |phase| {
            first.object_change().unwrap().advance(&first, phase).record(&first, AuditActor::Object)
        };
        replica.done(step(ObjectPhase::Apply));
        assert_eq!(replica.refused(step(ObjectPhase::Done)).kind, RefusalKind::NotNow);
        assert_eq!(replica.restored().object_change().unwrap().phase, ObjectPhase::Apply);
        assert_eq!(cluster(5).refused(sample()).kind, RefusalKind::NotEnabled);
    }
}
