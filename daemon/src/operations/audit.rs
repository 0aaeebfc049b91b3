//! The audit entries of an operator's actions that are no command of the group.

use super::audit_outcome::BegunAction;
use crate::operation_error::{ErrorKind, OperationError};
use crate::operations::context::{Caller, Operations};
use crate::process::clock::cluster_now;
use crate::raft::GroupError;
use muster_state::command::RecordAudit;
use muster_state::{AuditAction, AuditEntry, Command};
use muster_types::error::chain;
use std::time::Duration;
use tokio::time::timeout;

/// Time limit for an audit entry to be committed: longer than an election, shorter than an operator
/// waits.
const AUDIT_TIMEOUT: Duration = Duration::from_millis(2_500);

impl Operations {
    /// Records an operator's action that is no command of the group in the audit log, before it takes
    /// place. Without the entry the action must not take place, and nothing may be given out: the
    /// caller returns the error. The outcome is "begun": an entry that was not committed in time may
    /// be committed later, although the action was refused.
    pub(crate) async fn record_audit(
        &self,
        caller: &Caller,
        action: AuditAction,
        subject: &str,
    ) -> Result<BegunAction, OperationError> {
        let record = self.begun_record(caller, action, subject);
        let recorded = self.propose_audit(Command::RecordAudit(record.clone())).await;
        recorded.map_err(|error| not_recorded(&error))?;
        Ok(BegunAction { group: self.group.clone(), record: Some(record), deferred: None })
    }

    /// Like [`Self::record_audit`], for an action that a recovery needs. Without a quorum, this node keeps the
    /// entries on its disk until the group can take them.
    pub(crate) async fn record_audit_or_defer(
        &self,
        caller: &Caller,
        action: AuditAction,
        subject: &str,
    ) -> Result<BegunAction, OperationError> {
        match self.record_audit(caller, action, subject).await {
            Err(error) if error.kind == ErrorKind::Unavailable => {}
            recorded => return recorded,
        }
        let subject = format!(
            "{subject}, without quorum at {}",
            cluster_now(&self.group.state()).to_rfc3339()
        );
        let record = self.begun_record(caller, action, &subject);
        let written = timeout(AUDIT_TIMEOUT, self.deferred_audit.record(record.clone())).await;
        written.unwrap_or_else(|late| Err(late.into())).map_err(|error| {
            let why = format!(
                "there is no quorum, and this node cannot keep the entry: {}",
                chain(&error)
            );
            not_recorded(&OperationError::unavailable(why))
        })?;
        let deferred = Some(self.deferred_audit.clone());
        Ok(BegunAction { group: self.group.clone(), record: Some(record), deferred })
    }

    fn begun_record(&self, caller: &Caller, action: AuditAction, subject: &str) -> RecordAudit {
        RecordAudit {
            by: self.group.me(),
            operator: caller.actor.operator().copied(),
            action: action.to_string(),
            subject: subject.to_owned(),
            outcome: AuditEntry::BEGUN.to_owned(),
            address: caller.actor.origin().map(|origin| origin.address),
            is_denial: false,
        }
    }

    /// Proposes an entry. Fails at once if this node has had no leader for longer than an election.
    pub(crate) async fn propose_audit(&self, record: Command) -> Result<(), OperationError> {
        let waited = self.group.leaderless_for();
        if waited > AUDIT_TIMEOUT {
            return Err(GroupError::NoLeader { waited }.into());
        }
        let outcome = self.group.propose_within(record, AUDIT_TIMEOUT).await?;
        outcome.into_result()?;
        Ok(())
    }
}

pub(crate) fn not_recorded(error: &OperationError) -> OperationError {
    let reason = format!("nothing was done, because the audit log cannot record it: {error}");
    OperationError::new(error.kind, reason).not_begun()
}
