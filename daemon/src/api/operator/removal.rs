//! Operator calls that remove a node, or show what its removal would leave.

use muster_messages::operator as wire;
use muster_messages::operator::member::State;
use muster_state::command::{DeclareDestroyed, RemoveMember};
use muster_state::rollout::{SlotClaim, SlotOperation};
use muster_state::{
    ClusterState, Command, QuorumEvidence, RemovalPlan, decide_removal, failure_tolerance,
};
use muster_types::NodeId;
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, refusal_status};
use crate::operations::slot::queue_deadline;

impl OperatorContext {
    pub(super) async fn remove_node(
        &self,
        caller: &CallContext,
        request: wire::RemoveNodeRequest,
    ) -> Result<wire::RemoveNodeReply, Status> {
        Ok(self.operations.remove_node(caller, request).await?)
    }

    pub(super) async fn declare_destroyed(
        &self,
        caller: &CallContext,
        request: wire::DeclareDestroyedRequest,
    ) -> Result<wire::DeclareDestroyedReply, Status> {
        let state = self.operations.current().await?;
        let node = state.find_removed(&request.node).map_err(refusal_status)?;
        // Below the level of the command there is no holder.
        if state.is_key_holder(&node) {
            self.operations
                .propose(Command::DeclareDestroyed(DeclareDestroyed { node, by: caller.actor }))
                .await?;
        }
        let name = state.tombstone(&node).map_or_default(|gone| gone.name.to_string());
        Ok(wire::DeclareDestroyedReply { name, id: node.to_string() })
    }

    pub(super) async fn plan_removal(
        &self,
        caller: &CallContext,
        request: wire::PlanRemovalRequest,
    ) -> Result<wire::PlanRemovalReply, Status> {
        let state = self.operations.current().await?;
        let node = state.find_for_removal(&request.node).map_err(refusal_status)?;
        let remove = RemoveMember { force: request.force, ..RemoveMember::new(node, caller.actor) };
        let operation = &SlotOperation::Remove;
        let claim = SlotClaim::Call { node, operation, accepts_outage: request.force };
        let state = self.operations.wait_for_slot(claim, queue_deadline(caller)).await?;
        let evidence = self.operations.removal_evidence(&state, &node).await?;
        let plan = decide_removal(&state, &evidence, &remove).map_err(refusal_status)?;
        let members = muster_state::view::members(&state, &self.seen(None)).members;
        let member = members.into_iter().find(|member| member.id == node.to_string());
        // `musterctl` uses force only for a removal that has a loss.
        let remove = RemoveMember { force: plan.loss.is_some(), ..remove };
        let erases_keys = self.operations.erases_keys(&state, &evidence, &remove).await;
        Ok(wire::PlanRemovalReply { erases_keys, ..plan_message(&state, &evidence, plan, member) })
    }
}

/// Converts an allowed removal, with the evidence for it.
fn plan_message(
    state: &ClusterState,
    evidence: &QuorumEvidence,
    plan: RemovalPlan,
    member: Option<wire::Member>,
) -> wire::PlanRemovalReply {
    let RemovalPlan { node, name, loss, .. } = plan;
    let (role, seen) = member.map_or((0, 0), |member| (member.role, member.state));
    // The leader's evidence is newer than this node's gossip.
    let seen = if evidence.answers(&node) { State::Alive.into() } else { seen };
    let others = evidence.voters.iter().filter(|voter| **voter != node);
    let (answering, silent): (Vec<_>, Vec<_>) = others.partition(|voter| evidence.answers(voter));
    let names = |nodes: Vec<&NodeId>| {
        let mut names: Vec<_> = nodes.into_iter().map(|node| state.name_or_id(node)).collect();
        names.sort();
        names
    };
    wire::PlanRemovalReply {
        name: name.to_string(),
        id: node.to_string(),
        role,
        state: seen,
        before: Some(failure_tolerance(state, evidence, None)),
        after: Some(failure_tolerance(state, evidence, Some(&node))),
        answering: names(answering),
        silent: names(silent),
        erases_keys: false,
        loss: loss.as_ref().map_or_default(|loss| loss.describe(state)),
        cost: loss.as_ref().map(muster_state::RemovalLoss::to_wire),
    }
}
