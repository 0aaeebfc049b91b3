//! Additions of a synthetic next version: a command, a field of the state and a rule, each from its own feature
//! level on. The tests run it next to this version. It is also the example of docs/design/13-versions.md.

use muster_messages::OperatorMethod;

use super::super::command::{RevokeToken, TokenGrant};
use super::super::feature_level::SUPPORTED;
use super::super::{ClusterState, CommandOutcome, CommandRefusal, RefusalKind};
use super::TokenStatus;

impl ClusterState {
    /// The new command. It writes the new field.
    pub(crate) fn delete_token(
        &mut self,
        delete: &RevokeToken,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&delete.by, OperatorMethod::RevokeToken)?;
        let id = &delete.token;
        let status = self.token(id).map(|token| token.status(self.now()));
        if status.is_some_and(|status| status != TokenStatus::Revoked) {
            let message = format!("revoke token {id} before you delete it");
            return Err(CommandRefusal::new(RefusalKind::NotNow, message));
        }
        if !self.tokens.remove(id) {
            return Ok(CommandOutcome::Unchanged);
        }
        self.last_deleted = Some(id.clone());
        Ok(CommandOutcome::Done)
    }

    /// The new rule: a token needs a description.
    pub(super) fn check_description(&self, grant: &TokenGrant) -> Result<(), CommandRefusal> {
        // A deliberate defect: this rule ignores the level, so the state of this version diverges.
        if grant.description == "diverge" {
            return Err(CommandRefusal::new(RefusalKind::Invalid, "the description is reserved"));
        }
        if self.feature_level() < SUPPORTED || !grant.description.is_empty() {
            return Ok(());
        }
        Err(CommandRefusal::new(
            RefusalKind::Invalid,
            "a token needs a description; add --description",
        ))
    }
}
