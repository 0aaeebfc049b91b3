//! Operator calls that cordon, uncordon, drain and fence a node. The node that takes the call makes the requests to the API
//! of Kubernetes, so the node that it is about may be down.

use std::time::Duration;

use futures::stream;
use muster_kubernetes::api::cordon::{self, UncordonOutcome};
use muster_kubernetes::api::drain::{self, PodsLeft};
use muster_kubernetes::api::nodes::{CordonOwner, PATH};
use muster_kubernetes::api::{ApiError, KubernetesApiClient, WriteVerb};
use muster_messages::{OperatorMethod, operator as wire};
use muster_services::BoxStream;
use muster_state::AuditAction;
use muster_state::limits::MAX_ROLLOUT_TIME;
use muster_types::{NodeId, NodeName};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, not_begun};
use super::kubernetes_status::cordon_message;
use crate::operations::BegunAction;
use crate::pki::kubernetes_keys::NOT_ENABLED;

/// Time limit for the change of a cordon: less than an operator waits.
const CORDON_TIMEOUT: Duration = Duration::from_secs(6);

/// Attempts to change a Node that others change too.
const MAX_ATTEMPTS: usize = 5;

/// Interval between two passes of a drain.
const DRAIN_INTERVAL: Duration = Duration::from_secs(1);

/// Time after the deadline of a drain in which its last pass must end.
const LAST_PASS_TIMEOUT: Duration = Duration::from_secs(5);

/// Pods that a reply names in each of its lists.
const MAX_LISTED: usize = 20;

/// A member, and a client for its Node.
struct Target {
    id: NodeId,
    name: NodeName,
    /// Name of the operator that calls.
    operator: String,
    client: KubernetesApiClient,
}

impl OperatorContext {
    pub(super) async fn cordon_node(
        &self,
        caller: &CallContext,
        _: wire::CordonNodeRequest,
    ) -> Result<wire::CordonReply, Status> {
        let (mut target, action) = self.begin_on_node(caller, AuditAction::CordonNode).await?;
        action.finish(self.set_cordon(&mut target, true).await).await
    }

    pub(super) async fn uncordon_node(
        &self,
        caller: &CallContext,
        _: wire::UncordonNodeRequest,
    ) -> Result<wire::CordonReply, Status> {
        let (mut target, action) = self.begin_on_node(caller, AuditAction::UncordonNode).await?;
        action.finish(self.set_cordon(&mut target, false).await).await
    }

    pub(super) async fn drain_node(
        &self,
        caller: &CallContext,
        request: wire::DrainNodeRequest,
    ) -> Result<BoxStream<wire::DrainNodeReply>, Status> {
        let limit = Duration::from_millis(request.deadline_ms);
        if limit.is_zero() || limit > MAX_ROLLOUT_TIME {
            return Err(Status::invalid_argument("the deadline must be from 1ms to 24h"));
        }
        let (mut target, action) = self.begin_on_node(caller, AuditAction::DrainNode).await?;
        // A repetition must not undo an uncordon. Its first pass then ends the drain.
        let cordon = Box::pin(self.set_cordon(&mut target, true));
        if let Err(error) = self.answer_once(caller, OperatorMethod::CordonNode, cordon).await {
            return action.finish(Err(error)).await;
        }
        let drain = Drain { target, limit, deadline: Instant::now() + limit, last: None };
        let replies = stream::try_unfold(drain, async |mut drain| {
            Ok(Box::pin(drain.next()).await?.map(|reply| (reply, drain)))
        });
        Ok(action.finish_with(Box::pin(replies)))
    }

    pub(super) async fn fence_node(
        &self,
        caller: &CallContext,
        request: wire::FenceNodeRequest,
    ) -> Result<wire::FenceNodeReply, Status> {
        Ok(Box::pin(self.operations.fence_node(caller, &request)).await?)
    }

    /// Finds the node of a call, and records the action.
    async fn begin_on_node(
        &self,
        caller: &CallContext,
        action: AuditAction,
    ) -> Result<(Target, BegunAction), Status> {
        let (id, state) = (self.target(caller)?, self.group.state());
        state.kubernetes().ok_or_else(|| Status::failed_precondition(NOT_ENABLED))?;
        let client = self.operations.kubernetes_client().ok_or_else(|| {
            not_begun(Status::unavailable("this node runs no Kubernetes; see `musterctl status`"))
        })?;
        let member = state.member(&id).ok_or_else(|| Status::not_found("no longer a member"))?;
        let operator = state.operator(&caller.key);
        let operator = operator.ok_or_else(|| Status::unauthenticated("no longer an operator"))?;
        let (name, operator) = (member.name.clone(), operator.name.clone());
        let action = self.operations.record_audit(caller, action, &format!("node {name}")).await?;
        Ok((Target { id, name, operator, client }, action))
    }

    async fn set_cordon(
        &self,
        target: &mut Target,
        is_set: bool,
    ) -> Result<wire::CordonReply, Status> {
        let changed = timeout(CORDON_TIMEOUT, Box::pin(self.change_cordon(target, is_set))).await;
        let cordon = changed.map_err(|_| {
            let why = format!("no answer within {CORDON_TIMEOUT:?}");
            api_failure(&target.name, &ApiError::NoAnswer(why))
        })??;
        Ok(wire::CordonReply { cordon: cordon.map(cordon_message) })
    }

    /// Returns the new cordon. It applies only to the version of the Node that was read before the state.
    async fn change_cordon(
        &self,
        target: &mut Target,
        is_set: bool,
    ) -> Result<Option<CordonOwner>, Status> {
        let Target { id, name, operator, client } = target;
        let (path, mut attempts) = (format!("{PATH}/{name}"), 0);
        loop {
            let node = client.get(&path).await.map_err(|error| api_failure(name, &error))?;
            let new = if is_set {
                Some(CordonOwner::Operator(operator.clone()))
            } else {
                self.after_uncordon(*id, CordonOwner::of(&node)).await?
            };
            attempts += 1;
            match client.change(WriteVerb::Merge, &path, &cordon::patch(&node, new.as_ref())).await
            {
                Ok(()) => return Ok(new),
                Err(error) if error.is_conflict() && attempts < MAX_ATTEMPTS => {}
                Err(error) => return Err(api_failure(name, &error)),
            }
        }
    }

    /// Returns the cordon that is left once an operator has withdrawn the one that was found.
    async fn after_uncordon(
        &self,
        node: NodeId,
        found: Option<CordonOwner>,
    ) -> Result<Option<CordonOwner>, Status> {
        let state = self.operations.current().await?;
        let holder =
            state.rollout().filter(|rollout| rollout.draining().any(|held| held.node == node));
        match UncordonOutcome::decide(found.as_ref(), holder.is_some()) {
            UncordonOutcome::Remove => Ok(None),
            UncordonOutcome::HandOver => Ok(Some(CordonOwner::Rollout)),
            UncordonOutcome::Refuse => Err(Status::failed_precondition(format!(
                "rollout {} has cordoned {} for its disruption, and uncordons it afterwards\n\
                 try: `musterctl rollout status`, or `musterctl rollout abort`",
                holder.map_or_default(|rollout| rollout.id),
                self.operations.name(&node)
            ))),
        }
    }
}

fn api_failure(node: &NodeName, error: &ApiError) -> Status {
    let next = "try: `musterctl kubernetes status`";
    Status::failed_precondition(if error.is_not_found() {
        format!("Kubernetes has no Node {node}\n{next}")
    } else {
        format!("cannot change the Node {node} through the API of Kubernetes: {error}\n{next}")
    })
}

/// The drain of a cordoned node. It advances only while its replies are read.
struct Drain {
    target: Target,
    limit: Duration,
    deadline: Instant,
    /// The reply of the last pass.
    last: Option<wire::DrainNodeReply>,
}

impl Drain {
    /// Makes the next pass. Returns `None` once the node is drained.
    async fn next(&mut self) -> Result<Option<wire::DrainNodeReply>, Status> {
        let Target { name, client, .. } = &mut self.target;
        if let Some(last) = &self.last {
            let Some(first) = last.waiting.first() else { return Ok(None) };
            if Instant::now() >= self.deadline {
                let more = last.waiting_count - 1;
                let more = if more == 0 { String::new() } else { format!(" (and {more} more)") };
                return Err(Status::failed_precondition(format!(
                    "{name} is not drained after {:?}: {first}{more}\n\
                     it stays cordoned\n\
                     try: again with a longer --deadline, or `musterctl uncordon {name}`",
                    self.limit
                )));
            }
            sleep_until(self.deadline.min(Instant::now() + DRAIN_INTERVAL)).await;
        }
        let pass = timeout_at(self.deadline + LAST_PASS_TIMEOUT, drain::pass(client, name, false));
        let left = pass.await.map_err(|_| {
            Status::failed_precondition(format!(
                "{name} is not drained after {:?}: the API of Kubernetes is too slow\n\
                 it stays cordoned\n\
                 try: `musterctl kubernetes status`, or `musterctl uncordon {name}`",
                self.limit
            ))
        })?;
        let PodsLeft { waiting, staying } = left.ok_or_else(|| {
            Status::failed_precondition(format!(
                "{name} was uncordoned during the drain\ntry: `musterctl audit --action uncordon-node`"
            ))
        })?;
        let count = |pods: &[String]| u32::try_from(pods.len()).unwrap_or(u32::MAX);
        self.last = Some(wire::DrainNodeReply {
            waiting_count: count(&waiting),
            staying_count: count(&staying),
            waiting: waiting.into_iter().take(MAX_LISTED).collect(),
            staying: staying.into_iter().take(MAX_LISTED).collect(),
        });
        Ok(self.last.clone())
    }
}
