//! Operator calls about operators. The state checks the bounds of each command.

use std::collections::BTreeSet;

use muster_messages::operator as wire;
use muster_messages::operator::access::Role;
use muster_state::command::{PutOperator, RemoveOperator};
use muster_state::{
    AuditActor, ClusterState, Command, CommandRefusal, Operator, RefusalKind, view,
};
use muster_types::time::whole_millis;
use muster_types::{DurationMillis, NodeSelector, OperatorRole, UnixMillis};
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, refusal_status};
use crate::process::clock::cluster_now;

impl OperatorContext {
    pub(super) async fn add_operator(
        &self,
        caller: &CallContext,
        request: wire::AddOperatorRequest,
    ) -> Result<wire::AddOperatorReply, Status> {
        let put = parse_add_operator(caller.actor, request)?;
        check_nodes(&*self.operations.before_change().await?, &put).map_err(refusal_status)?;
        Ok(wire::AddOperatorReply { operator: Some(self.put_operator(caller, put).await?) })
    }

    pub(super) async fn change_operator(
        &self,
        caller: &CallContext,
        request: wire::ChangeOperatorRequest,
    ) -> Result<wire::ChangeOperatorReply, Status> {
        let state = self.operations.before_change().await?;
        let known = find(&state, &request.name).map_err(refusal_status)?;
        let put = parse_change_operator(caller.actor, known, request, cluster_now(&state))?;
        check_nodes(&state, &put).map_err(refusal_status)?;
        Ok(wire::ChangeOperatorReply { operator: Some(self.put_operator(caller, put).await?) })
    }

    async fn put_operator(
        &self,
        caller: &CallContext,
        put: PutOperator,
    ) -> Result<wire::OperatorAccount, Status> {
        let key = put.public_key;
        self.operations.commit(caller, Command::PutOperator(put), &()).await?;
        let state = self.operations.current().await?;
        let operator = state.operator(&key);
        let operator = operator.ok_or_else(|| Status::not_found("it was removed meanwhile"))?;
        Ok(view::operator(operator, cluster_now(&state)))
    }

    pub(super) async fn remove_operator(
        &self,
        caller: &CallContext,
        request: wire::RemoveOperatorRequest,
    ) -> Result<wire::RemoveOperatorReply, Status> {
        let state = self.operations.before_change().await?;
        let known = find(&state, &request.name).map_err(refusal_status)?;
        let removed = view::operator(known, cluster_now(&state));
        let (public_key, by) = (known.public_key, caller.actor);
        let reply = wire::RemoveOperatorReply { operator: Some(removed) };
        self.operations
            .commit(caller, Command::RemoveOperator(RemoveOperator { public_key, by }), &reply)
            .await?;
        Ok(reply)
    }

    pub(super) async fn list_operators(
        &self,
        _: &CallContext,
        _: wire::ListOperatorsRequest,
    ) -> Result<wire::ListOperatorsReply, Status> {
        let state = self.operations.current().await?;
        Ok(view::operators(&state, cluster_now(&state)))
    }
}

fn find<'a>(state: &'a ClusterState, name: &str) -> Result<&'a Operator, CommandRefusal> {
    state.operator_by_name(name).ok_or_else(|| {
        let names: Vec<_> = state.operators().map(|operator| operator.name.as_str()).collect();
        CommandRefusal::new(
            RefusalKind::NoSuchOperator,
            format!("there is no operator {name:?}; the operators are {}", names.join(", ")),
        )
    })
}

/// Refuses the name of a node that is no member: a typing error.
fn check_nodes(state: &ClusterState, put: &PutOperator) -> Result<(), CommandRefusal> {
    put.nodes.iter().try_for_each(|selector| match selector {
        NodeSelector::Name(name) => state.find(name.as_str()).map(drop),
        NodeSelector::Role(_) => Ok(()),
    })
}

/// Converts a request to the command that adds an operator.
pub(super) fn parse_add_operator(
    by: AuditActor,
    request: wire::AddOperatorRequest,
) -> Result<PutOperator, Status> {
    let public_key = request.public_key.parse();
    Ok(PutOperator {
        public_key: public_key.map_err(|error| invalid("add", &error))?,
        name: request.name,
        role: parse_role("add", request.role)?,
        nodes: parse_nodes("add", &request.nodes)?,
        ttl: parse_ttl(request.ttl_ms),
        replaces: None,
        by,
    })
}

/// Converts a request to the command that changes an operator.
pub(super) fn parse_change_operator(
    by: AuditActor,
    known: &Operator,
    request: wire::ChangeOperatorRequest,
    now: UnixMillis,
) -> Result<PutOperator, Status> {
    // The lifetime of the command begins now, so the present end is a shorter one.
    let rest = known.expires_at().map(|end| whole_millis(end.saturating_duration_since(now)));
    Ok(PutOperator {
        public_key: known.public_key,
        name: known.name.clone(),
        role: match request.role {
            0 => known.role,
            role => parse_role("change", role)?,
        },
        nodes: match request.limit {
            None => known.nodes.clone(),
            Some(limit) => parse_nodes("change", &limit.nodes)?,
        },
        ttl: match request.ttl_ms {
            None => rest.map(|rest| DurationMillis::from_millis(rest.max(1))),
            Some(ttl) => parse_ttl(ttl),
        },
        replaces: Some(known.changed_index),
        by,
    })
}

fn parse_role(command: &str, number: i32) -> Result<OperatorRole, Status> {
    Role::role_of(number).ok_or_else(|| {
        Status::invalid_argument(format!("operator {command}: no role has the number {number}"))
    })
}

fn parse_nodes(command: &str, nodes: &[String]) -> Result<BTreeSet<NodeSelector>, Status> {
    nodes.iter().map(|node| node.parse().map_err(|error| invalid(command, &error))).collect()
}

fn parse_ttl(millis: u64) -> Option<DurationMillis> {
    (millis != 0).then_some(DurationMillis::from_millis(millis))
}

fn invalid(command: &str, error: &dyn std::error::Error) -> Status {
    let why = muster_types::error::chain(error);
    Status::invalid_argument(format!("operator {command}: {why}"))
}
