//! The control plane's answer to a member that reports its boot.

use std::collections::BTreeSet;

use muster_messages::node::{ReportBootReply, ReportBootRequest};
use muster_state::command::FencingChange;
use muster_state::{ClusterState, Command};
use muster_types::NodeId;
use tonic::Status;

use crate::config::agreed;
use crate::raft::RaftGroup;
use crate::raft::grpc_status::unavailable;

/// Writes to the log only if the member's fence or record must change.
pub(crate) async fn answer(
    group: &RaftGroup,
    node: NodeId,
    request: ReportBootRequest,
) -> Result<ReportBootReply, Status> {
    let mut state = group.catch_up().await.map_err(|error| unavailable(&error))?;
    let member =
        state.member(&node).ok_or_else(|| Status::failed_precondition("unknown member"))?;
    let config = agreed::of_state(&state);
    let is_enabled =
        config.is_ok_and(|it| it.settings(&member.name, member.role).kubernetes.has_fencing);
    let witnesses = if is_enabled { state.choose_witnesses(member) } else { BTreeSet::new() };
    if is_news(&state, &node, &request, &witnesses) {
        let (boot, holds_kubelet) = (request.boot.clone(), request.holds_kubelet);
        let report = FencingChange::Report { node, boot, holds_kubelet, witnesses };
        let outcome = group.propose(Command::Fencing(report)).await;
        let outcome = outcome.map_err(|error| unavailable(&error))?.into_result();
        outcome.map_err(|refusal| Status::failed_precondition(refusal.message))?;
        state = group.catch_up().await.map_err(|error| unavailable(&error))?;
    }
    let (fence, record) = (state.fences().get(&node), state.fencing_record(&node));
    // A late report of an earlier boot may have come in between.
    if record.is_some_and(|record| record.boot != request.boot) {
        return Err(Status::aborted("another boot of this node has reported"));
    }
    Ok(ReportBootReply {
        is_enabled,
        is_fenced: fence.is_some(),
        is_same_boot: fence.is_some_and(|fence| fence.boot == request.boot),
        record: record.map_or(0, |record| record.id.0),
        witnesses: record.iter().flat_map(|it| &it.witnesses).map(|id| id.to_vec()).collect(),
    })
}

fn is_news(
    state: &ClusterState,
    node: &NodeId,
    request: &ReportBootRequest,
    witnesses: &BTreeSet<NodeId>,
) -> bool {
    match (state.fences().get(node), state.fencing_record(node)) {
        (Some(fence), _) => {
            request.holds_kubelet && fence.boot != request.boot && !fence.has_returned
        }
        (None, Some(record)) => {
            record.id.0 != request.record
                || record.boot != request.boot
                || record.witnesses != *witnesses
        }
        (None, None) => !witnesses.is_empty(),
    }
}
