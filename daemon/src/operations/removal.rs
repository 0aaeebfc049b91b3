//! Removes a node. [`decide_removal`] decides, here before the first change and at Raft's leader before the last ones.

use super::slot::SlotGuard;
use crate::etcd::leadership;
use crate::operation_error::{ErrorKind, OperationError};
use crate::operations::context::{Caller, Operations};
use crate::process::clock;
use crate::rollout::controller::MemberOperations;
use muster_gossip::LivenessView;
use muster_messages::operator as wire;
use muster_poll::Poller;
use muster_state::command::RemoveMember;
use muster_state::rollout::{HoldPhase, SlotOperation};
use muster_state::{
    AuditAction, AuditActor, ClusterState, Command, QuorumEvidence, RemovalLoss, RemovalPlan,
    RemovalStep, decide_removal,
};
use muster_types::etcd::EtcdMemberId;
use muster_types::{NodeId, NodeName};
use muster_units::units::etcd::client::{AlarmKind, CallErrorKind};
use std::time::Duration;
use tokio::time::timeout;
use tracing::debug;
use tracing::warn;

/// Time limit for a removal to wait for etcd, which changes its membership only with a leader. Its
/// members must also have been connected for 5 s (etcd's `HealthInterval`).
const ETCD_REMOVAL_TIMEOUT: Duration = Duration::from_secs(6);

const ETCD_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Time limit for one request to etcd: an operator waits 10 s for the whole removal.
const ETCD_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit to learn whether a failed removal must begin again. Without a leader, its own error is the better one.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

impl MemberOperations for Operations {
    fn liveness(&self) -> LivenessView {
        self.liveness()
    }

    async fn remove(
        &self,
        state: &ClusterState,
        remove: RemoveMember,
    ) -> Result<NodeName, OperationError> {
        let evidence = self.removal_evidence(state, &remove.node).await?;
        let plan = decide_removal(state, &evidence, &remove)?;
        let erases_keys = self.erases_keys(state, &evidence, &remove).await;
        let remove = RemoveMember { erases_keys, ..remove };
        self.perform_removal(state, &remove, plan, None).await
    }
}

impl Operations {
    pub(crate) async fn remove_node(
        &self,
        caller: &Caller,
        request: wire::RemoveNodeRequest,
    ) -> Result<wire::RemoveNodeReply, OperationError> {
        let state = self.before_change().await?;
        let node = state.find_for_removal(&request.node)?;
        let remove = RemoveMember { force: request.force, ..RemoveMember::new(node, caller.actor) };
        let mut slot =
            Box::pin(self.take_slot(caller, node, SlotOperation::Remove, request.force)).await?;
        let state = self.before_change().await?;
        let mut result = self.remove_for(caller, &state, &remove, &request, &mut slot).await;
        let is_open = |error: &OperationError| error.kind == ErrorKind::Unavailable;
        // The leader refuses the commit if the node has got another member of etcd meanwhile.
        if result.as_ref().is_err_and(is_open)
            && let Ok(now) = self.group.catch_up_within(CATCH_UP_TIMEOUT).await
            && now.etcd().node(&node).is_some_and(|plan| plan.since_index > state.index())
        {
            result = self.remove_for(caller, &now, &remove, &request, &mut slot).await;
        }
        // Otherwise the commit may still follow.
        if !result.as_ref().is_err_and(is_open) {
            slot.leave(HoldPhase::Away).await;
        }
        result
    }

    /// Decides and performs an operator's removal once.
    async fn remove_for(
        &self,
        caller: &Caller,
        state: &ClusterState,
        remove: &RemoveMember,
        request: &wire::RemoveNodeRequest,
        slot: &mut SlotGuard,
    ) -> Result<wire::RemoveNodeReply, OperationError> {
        let evidence = self.removal_evidence(state, &remove.node).await?;
        let plan = decide_removal(state, &evidence, remove)?;
        let erases_keys = self.erases_keys(state, &evidence, remove).await;
        let remove = &RemoveMember { erases_keys, ..remove.clone() };
        let accepted = accepted_loss(state, &plan, request)?;
        let changes_etcd =
            plan.steps.iter().any(|step| matches!(step, RemovalStep::RemoveEtcdMember { .. }));
        let loss = plan.loss.as_ref().map(|loss| loss.describe(state));
        let is_recorded = changes_etcd || loss.is_some();
        let loss = loss.map_or_default(|loss| format!(", accepting that {loss}"));
        let subject = format!("node {}{loss}", plan.name);
        let removal = Box::pin(async {
            slot.begin().await?;
            self.perform_removal(state, remove, plan, accepted).await
        });
        // Only the last step has an audit entry of its own, and the call may end before it.
        let name = if is_recorded {
            let action = self.record_audit(caller, AuditAction::RemoveNode, &subject).await?;
            action.finish_if_failed(removal.await).await?
        } else {
            removal.await?
        };
        Ok(wire::RemoveNodeReply {
            name: name.to_string(),
            id: remove.node.to_string(),
            // The reply to the first attempt may have been lost.
            erases_keys: erases_keys || state.must_erase_keys(&remove.node),
        })
    }

    /// Performs the steps of a plan. It stops if etcd would lose more than the `accepted` loss.
    async fn perform_removal(
        &self,
        state: &ClusterState,
        remove: &RemoveMember,
        plan: RemovalPlan,
        accepted: Option<RemovalLoss>,
    ) -> Result<NodeName, OperationError> {
        // Without a loss in the plan, the later steps must refuse one.
        let remove = &RemoveMember { force: plan.loss.is_some(), ..remove.clone() };
        for step in plan.steps {
            // The evidence, and each step, can take seconds. The leader does not notice a forced abort.
            if remove.by == AuditActor::Cluster {
                self.current().await?.check_reset_runs(&remove.node)?;
            }
            match step {
                RemovalStep::RemoveEtcdMember { member_id } => {
                    self.remove_etcd_member(state, remove.node, member_id, remove.force).await?;
                }
                // Raft's leader performs these when it gets the command.
                RemovalStep::HandOverLeadership | RemovalStep::RemoveRaftVoter => {}
                RemovalStep::Commit => {
                    if let Some(accepted) = accepted.as_ref().filter(|_| remove.force) {
                        let now = self.current().await?;
                        let evidence = self.removal_evidence(&now, &remove.node).await?;
                        check_loss(&now, &decide_removal(&now, &evidence, remove)?, accepted)?;
                    }
                    let decided_index = Some(state.index());
                    self.propose(Command::Remove(RemoveMember { decided_index, ..remove.clone() }))
                        .await?;
                }
            }
        }
        Ok(plan.name)
    }

    /// Returns true if a removal orders the node to erase its keys. Under a CORRUPT alarm, its member of etcd may be
    /// the one that is right.
    pub(crate) async fn erases_keys(
        &self,
        state: &ClusterState,
        evidence: &QuorumEvidence,
        remove: &RemoveMember,
    ) -> bool {
        if !state.may_erase_keys(evidence, remove) {
            return false;
        }
        let Ok(Ok(raised)) = timeout(ETCD_TIMEOUT, Box::pin(self.alarms())).await else {
            warn!("etcd does not list its alarms, so a node that is removed now keeps its keys");
            return false;
        };
        raised.alarms.iter().all(|raised| raised.alarm != AlarmKind::Corrupt.to_string())
    }

    /// Collects the evidence for the removal of a node: the nodes that acknowledge Raft's leader and, if it
    /// runs etcd, the members of etcd that answer.
    pub(crate) async fn removal_evidence(
        &self,
        state: &ClusterState,
        node: &NodeId,
    ) -> Result<QuorumEvidence, OperationError> {
        let evidence = if state.etcd().node(node).is_some() {
            Box::pin(crate::config::voters::observe(&self.group)).await
        } else {
            self.group.quorum_evidence().await
        };
        Ok(evidence?)
    }

    /// Removes the node's member from etcd. Succeeds if the node becomes silent meanwhile: then the
    /// etcd plan removes it later.
    pub(crate) async fn remove_etcd_member(
        &self,
        state: &ClusterState,
        node: NodeId,
        member_id: EtcdMemberId,
        force: bool,
    ) -> Result<(), OperationError> {
        let client =
            self.with_etcd(|clients| clients.client(state, &self.group.me(), clock::now()))?;
        // An election follows otherwise, which only takes longer.
        if !force
            && let Ok(Err(error)) = timeout(
                ETCD_TIMEOUT,
                leadership::hand_over(state, &node, |node| self.etcd_of(state, node)),
            )
            .await
        {
            debug!(error = error.reason, "etcd's leadership is not handed over");
        }
        let poller = Poller::new(ETCD_RETRY_DELAY, ETCD_REMOVAL_TIMEOUT);
        loop {
            let problem = match timeout(ETCD_TIMEOUT, client.remove(member_id)).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(error)) if error.kind == CallErrorKind::MemberNotFound => return Ok(()),
                Ok(Err(error)) if error.is_transient() => Problem::Transient(error.to_string()),
                Ok(Err(error)) => Problem::Final(error.to_string()),
                Err(_) => Problem::Transient("etcd does not answer".to_owned()),
            };
            if force || self.is_silent(&node).await {
                return Ok(());
            }
            match problem {
                Problem::Transient(_) if poller.next_attempt().await => {}
                Problem::Transient(why) | Problem::Final(why) => {
                    let name = self.name(&node);
                    return Err(OperationError::refused(format!(
                        "cannot remove the etcd member of {name}: {why}; try again when `musterctl \
                         etcd status` shows that all members answer"
                    )));
                }
            }
        }
    }

    /// Returns whether the node does not acknowledge Raft's leader. False if that is unknown.
    async fn is_silent(&self, node: &NodeId) -> bool {
        let evidence = self.group.quorum_evidence().await;
        evidence.is_ok_and(|evidence| !evidence.answers(node))
    }
}

/// Returns the loss that the operator has accepted, and refuses a plan with a greater one. A request that names none
/// accepts that of the plan.
fn accepted_loss(
    state: &ClusterState,
    plan: &RemovalPlan,
    request: &wire::RemoveNodeRequest,
) -> Result<Option<RemovalLoss>, OperationError> {
    if let Some(accepted) = request.accepted_cost.as_ref().map(RemovalLoss::from_wire) {
        check_loss(state, plan, &accepted)?;
        return Ok(Some(accepted));
    }
    let confirmed = &request.confirmed_loss;
    match &plan.loss {
        Some(loss) if !confirmed.is_empty() && loss.describe(state) != *confirmed => {
            Err(other_cost(state, plan, loss))
        }
        loss => Ok(loss.clone()),
    }
}

fn check_loss(
    state: &ClusterState,
    plan: &RemovalPlan,
    accepted: &RemovalLoss,
) -> Result<(), OperationError> {
    let greater = plan.loss.as_ref().filter(|loss| loss.exceeds(accepted));
    greater.map_or(Ok(()), |loss| Err(other_cost(state, plan, loss)))
}

fn other_cost(state: &ClusterState, plan: &RemovalPlan, loss: &RemovalLoss) -> OperationError {
    OperationError::refused(format!(
        "the removal of {} now has another cost: {}; repeat the command to confirm that",
        plan.name,
        loss.describe(state)
    ))
}

/// Error of one attempt to remove an etcd member.
enum Problem {
    Transient(String),
    Final(String),
}
