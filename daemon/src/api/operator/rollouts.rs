//! Operator calls about rollouts.

use std::time::Duration;

use muster_messages::operator as wire;
use muster_messages::operator::control_rollout_request::Action;
use muster_state::command::{ControlRollout, RolloutAction};
use muster_state::rollout::{
    Disruption, DrainPolicy, IS_OFF, Rollout, RolloutPhase, SettleTime, holder_lacks_majority,
    obstacles, view,
};
use muster_state::{AuditActor, ClusterState, Command, CommandRefusal, RefusalKind};
use muster_types::LogIndex;
use muster_types::text::sanitize;
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, refusal_status};
use crate::operations::rollouts::reasons;
use crate::operations::rollouts::request::{RolloutRequest, select};
use crate::process::clock::cluster_now;
use crate::rollout::observer::{RolloutObserver, relevant};
use crate::rollout::orders as rollout_orders;

impl OperatorContext {
    pub(super) async fn start_rollout(
        &self,
        caller: &CallContext,
        mut request: wire::StartRolloutRequest,
    ) -> Result<wire::StartRolloutReply, Status> {
        if let (0, Some(id)) = (request.nonce, caller.request) {
            request.nonce = id.0;
        }
        let state = self.operations.current().await?;
        let request =
            RolloutRequest::parse(&state, caller.actor, request).map_err(refusal_status)?;
        let method = request.start.disruption.required_method();
        state
            .authorize(&caller.key, method, None, cluster_now(&state))
            .map_err(|error| Status::permission_denied(error.to_string()))?;
        Ok(self.operations.start_rollout(caller, state, request).await?)
    }

    pub(super) async fn start_privileged_rollout(
        &self,
        caller: &CallContext,
        request: wire::StartRolloutRequest,
    ) -> Result<wire::StartRolloutReply, Status> {
        self.start_rollout(caller, request).await
    }

    pub(super) async fn control_rollout(
        &self,
        caller: &CallContext,
        request: wire::ControlRolloutRequest,
    ) -> Result<wire::ControlRolloutReply, Status> {
        let state = self.operations.before_change().await?;
        let control = parse_control(&state, caller.actor, &request).map_err(refusal_status)?;
        let Some(control) = control else { return Ok(wire::ControlRolloutReply::default()) };
        let id = control.rollout;
        self.operations.commit(caller, Command::ControlRollout(control), &()).await?;
        let state = self.operations.current().await?;
        // A rotation may have begun its next phase.
        let nonce = state.rollouts().find(|rollout| rollout.id == id).map(|rollout| rollout.nonce);
        let rollout = state.rollouts().rfind(|rollout| Some(rollout.nonce) == nonce);
        Ok(wire::ControlRolloutReply { rollout: rollout.map(|found| view::rollout(&state, found)) })
    }

    pub(super) async fn list_rollouts(
        &self,
        _: &CallContext,
        _: wire::ListRolloutsRequest,
    ) -> Result<wire::ListRolloutsReply, Status> {
        let state = self.operations.current().await?;
        let waits = match state.rollout() {
            Some(rollout) => self.waiting_for(&state, rollout).await?,
            None => wire::ListRolloutsReply::default(),
        };
        let rollouts = state.rollouts().map(|rollout| view::rollout(&state, rollout)).collect();
        let now_ms = self.group.deadline_time().as_millis();
        Ok(wire::ListRolloutsReply { rollouts, now_ms, ..waits })
    }

    pub(super) async fn check_disruption(
        &self,
        caller: &CallContext,
        request: wire::CheckDisruptionRequest,
    ) -> Result<wire::CheckDisruptionReply, Status> {
        let state = self.operations.without_returned_holds(None).await?;
        let nodes = select(&state, &request.nodes, "all").map_err(refusal_status)?;
        let workers = nodes.iter().copied().filter(|node| !state.is_control_plane(node)).collect();
        let prober = RolloutObserver::new(&self.group, &self.participant);
        let (observed, workers) = tokio::join!(
            self.operations.observe(&state, None, Vec::new()),
            self.operations.call_nodes(caller, workers, |node| prober.check_worker(&state, node))
        );
        let observed = observed?;
        // Named nodes may be taken down together. Without names, each answer stands alone.
        let mut named = state.control_plane_ids();
        named.retain(|node| !request.nodes.is_empty() && nodes.contains(node));
        let nodes = nodes.iter().map(|node| {
            let slot = state.check_slot_at(node, self.group.deadline_time());
            let slot = slot.err().map(|refusal| refusal.message);
            let together = (named.len() > 1 && named.contains(node))
                .then(|| "control-plane nodes go one at a time, so name only one".to_owned());
            let others = match workers.get(node) {
                Some(Ok(())) => Vec::new(),
                Some(Err(status)) => vec![status.message().to_owned()],
                None => obstacles(&state, &observed, node, (SettleTime(Duration::ZERO), false)),
            };
            let (name, obstacles) =
                (state.name_or_id(node), slot.into_iter().chain(together).chain(others).collect());
            wire::check_disruption_reply::Node { name, obstacles }
        });
        Ok(wire::CheckDisruptionReply { nodes: nodes.collect() })
    }

    /// Returns what a rollout waits for, and the names of the nodes that it has switched off.
    async fn waiting_for(
        &self,
        state: &ClusterState,
        rollout: &Rollout,
    ) -> Result<wire::ListRolloutsReply, Status> {
        if rollout.phase != RolloutPhase::Running && rollout.disrupted().next().is_none() {
            let mut waiting_for = Vec::new();
            let conditions =
                self.operations.rollout_conditions(state, rollout, None, &mut waiting_for).await;
            waiting_for.retain(|_| rollout.has_returning());
            return Ok(wire::ListRolloutsReply { waiting_for, conditions, ..Default::default() });
        }
        let nodes = relevant(state, rollout, &self.operations.liveness());
        let observed = self.operations.observe(state, Some(rollout), nodes).await?;
        let now = self.group.deadline_time();
        let mut reasons = reasons(state, rollout, &observed, now);
        // No person may take a machine that still has pods for one that is off.
        let drains = self.node.status.get(|own| own.kubernetes.drains.clone());
        let mut switched_off = Vec::new();
        let holders = rollout.disrupted().filter(|_| rollout.disruption == Disruption::Shutdown);
        for holder in holders.filter(|holder| !observed.nodes.contains_key(&holder.node)) {
            let order = rollout_orders::for_holder(state, holder.node, &drains, None, now);
            let name = state.name_or_id(&holder.node);
            match order.and_then(|order| order.undrained) {
                Some(why) if rollout.options.drain_policy != DrainPolicy::Force => {
                    reasons.retain(|one| *one != format!("{name} {IS_OFF}"));
                    reasons.push(format!("{name} does not answer, and is not drained: {why}"));
                }
                _ => switched_off.push(name),
            }
        }
        let conditions =
            self.operations.rollout_conditions(state, rollout, Some(&observed), &mut reasons).await;
        Ok(wire::ListRolloutsReply {
            waiting_for: reasons,
            switched_off,
            conditions,
            lacks_majority: holder_lacks_majority(state, &observed),
            ..Default::default()
        })
    }
}

/// Converts a request to the command. `None` for an abort while no rollout is in progress: it may be a repetition,
/// and the state keeps no restart of a kubelet that would show it.
fn parse_control(
    state: &ClusterState,
    by: AuditActor,
    request: &wire::ControlRolloutRequest,
) -> Result<Option<ControlRollout>, CommandRefusal> {
    let current = state.rollout().map(|rollout| rollout.id);
    // The state answers the repetition of an abort that it knows with that rollout.
    let is_aborted =
        state.rollouts().any(|one| one.id.0 == request.id && one.phase == RolloutPhase::Aborted);
    if current.is_none() && request.action() == Action::Abort && !is_aborted {
        return Ok(None);
    }
    let rollout = match request.id {
        0 => current.ok_or_else(|| {
            CommandRefusal::new(
                RefusalKind::Stale,
                "no rollout is in progress; see `musterctl rollout list`",
            )
        })?,
        // A rotation may have begun its next phase since the operator has looked.
        id if matches!(request.action(), Action::Pause | Action::Abort) => {
            state.current_phase(LogIndex(id))
        }
        id => LogIndex(id),
    };
    let action = match request.action() {
        Action::Unspecified => {
            return Err(CommandRefusal::new(RefusalKind::Invalid, "no action is given"));
        }
        Action::Pause => RolloutAction::Pause,
        Action::Resume => RolloutAction::Resume,
        Action::Retry => RolloutAction::Retry,
        Action::Skip if !request.pod.is_empty() => {
            RolloutAction::SkipPod { pod: sanitize(&request.pod) }
        }
        Action::Skip => RolloutAction::Skip { node: state.find(&request.node)?.id },
        Action::Abort => RolloutAction::Abort { force: request.force },
    };
    Ok(Some(ControlRollout { rollout, action, by }))
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::disruption::Kind;
    use muster_state::fixtures::TestReplica;

    use super::*;

    /// The bug: the second abort of a kubelet's restart failed, with the id of that rollout or of an earlier one.
    #[test]
    fn an_abort_succeeds_while_no_rollout_is_in_progress() {
        let replica = TestReplica::founded(1);
        let parse = |id, action: Action| {
            let request =
                wire::ControlRolloutRequest { id, action: action.into(), ..Default::default() };
            parse_control(&replica.state, AuditActor::Cluster, &request)
        };
        for id in [0, 7] {
            assert_eq!(parse(id, Action::Abort).unwrap(), None, "rollout {id}");
        }
        assert_eq!(parse(0, Action::Pause).unwrap_err().kind, RefusalKind::Stale);
    }

    /// `musterctl` repeats the call after a lost answer, and must get the rollout.
    #[test]
    fn the_repetition_of_an_abort_reaches_the_state() {
        let mut replica = TestReplica::with_etcd(3);
        let by = muster_state::fixtures::by(muster_state::fixtures::ADMIN);
        let kind = Some(Kind::RestartNode(wire::disruption::RestartNode {}));
        let disruption = Some(wire::Disruption { kind });
        let start = wire::StartRolloutRequest { nonce: 1, disruption, ..Default::default() };
        let start = RolloutRequest::parse(&replica.state, by, start).unwrap().start;
        replica.done(Command::StartRollout(Box::new(start)));
        let (id, action) = (replica.index.0, Action::Abort.into());
        let request = wire::ControlRolloutRequest { id, action, ..Default::default() };
        let abort = parse_control(&replica.state, by, &request).unwrap().unwrap();
        replica.done(Command::ControlRollout(abort.clone()));
        assert!(replica.state.rollout().is_none());
        assert_eq!(parse_control(&replica.state, by, &request).unwrap(), Some(abort));
    }
}
