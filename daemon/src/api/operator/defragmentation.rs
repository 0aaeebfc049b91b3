//! The operator call that defragments a member of etcd. The member serves nothing meanwhile.

use muster_messages::operator as wire;
use muster_state::AuditAction;
use muster_state::rollout::SlotOperation;
use muster_types::NodeId;
use muster_units::units::etcd::client::{CallErrorKind, MemberClient};
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, not_begun};
use crate::etcd::member_status::{call_status, own_status};

impl OperatorContext {
    pub(super) async fn etcd_defrag(
        &self,
        caller: &CallContext,
        _: wire::EtcdDefragRequest,
    ) -> Result<wire::EtcdDefragReply, Status> {
        let (node, member, before) = self.defrag_target(caller).await.map_err(not_begun)?;
        let action = self
            .operations
            .record_audit(caller, AuditAction::EtcdDefragment, &self.operations.name(&node))
            .await?;
        action.finish(Box::pin(self.defragment(caller, node, &member)).await).await?;
        let after = member.status().await.map_err(|e| call_status(&e))?.db_size;
        Ok(wire::EtcdDefragReply { size_before: before, size_after: after })
    }

    /// Returns the node to defragment, a client for its etcd, and the size of its database.
    async fn defrag_target(
        &self,
        caller: &CallContext,
    ) -> Result<(NodeId, MemberClient, u64), Status> {
        let node = self.target(caller)?;
        let state = self.group.state();
        let member = self.operations.etcd_of(&state, &node)?;
        let before = own_status(&state, &node, &member).await?.db_size;
        Ok((node, member, before))
    }

    async fn defragment(
        &self,
        caller: &CallContext,
        node: NodeId,
        member: &MemberClient,
    ) -> Result<(), Status> {
        let mut slot =
            self.operations.take_slot(caller, node, SlotOperation::Defragment, false).await?;
        // A smaller etcd has no member to spare. One with an alarm takes no writes anyway, and this is its repair.
        if self.group.state().etcd_voters().count() >= 3
            && let Err(loss) =
                self.await_etcd_majority(&node, &[], "and start or remove that member first").await
            && !self.operations.alarms().await.is_ok_and(|reply| !reply.alarms.is_empty())
        {
            return Err(loss);
        }
        slot.begin().await?;
        let result = member.defragment().await;
        // Without an answer, etcd may still be at work.
        let kind = result.as_ref().err().map(|error| error.kind);
        if !matches!(kind, Some(CallErrorKind::Unreachable | CallErrorKind::Deadline)) {
            slot.free().await;
        }
        result.map_err(|e| defrag_status(e.kind, call_status(&e)))
    }
}

/// Returns the status of a failed defragmentation. A learner rejects the call, so nothing has begun.
fn defrag_status(kind: CallErrorKind, status: Status) -> Status {
    match kind {
        CallErrorKind::NotSupportedByLearner => not_begun(status),
        _ => status,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: `musterctl` said that a learner may have been defragmented.
    #[test]
    fn a_defragmentation_that_a_learner_rejects_has_certainly_not_begun() {
        let is_certain = |kind| {
            let status = defrag_status(kind, Status::unavailable("etcd"));
            status.metadata().contains_key(muster_types::wire::NOT_BEGUN_METADATA)
        };
        assert!(is_certain(CallErrorKind::NotSupportedByLearner));
        assert!(!is_certain(CallErrorKind::Unreachable), "the connection may have broken later");
        assert!(!is_certain(CallErrorKind::Deadline));
    }
}
