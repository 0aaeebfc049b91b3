//! The call by which a worker gets its settings. The registry says who the caller is; the request has no say.

use muster_messages::node::FetchConfigReply;
use muster_state::view;
use muster_types::NodeId;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::config::agreed::{keep_settings_of, list_rule};
use crate::raft::RaftGroup;

/// All workers ask at once after a change, and Raft needs a processor meanwhile.
static FILTER_PERMIT: Semaphore = Semaphore::const_new(1);

pub(super) async fn fetch(group: &RaftGroup, caller: NodeId) -> Result<FetchConfigReply, Status> {
    let _permit = FILTER_PERMIT.acquire().await;
    let state = group.state();
    let member = state.member(&caller);
    let member =
        member.ok_or_else(|| Status::unavailable("this node does not know the caller yet"))?;
    let (name, mut reply) =
        (member.name.clone(), view::current_config(&state, group.deadline_time()));
    let rule = list_rule(&state);
    reply.merges_lists = rule.merges();
    reply.timeline = Some(state.timeline().0);
    if member.is_control_plane() {
        return Ok(reply);
    }
    let filtered = tokio::task::spawn_blocking(move || {
        keep_settings_of(&name, &mut reply.files, rule);
        if let Some(fallback) = &mut reply.fallback {
            keep_settings_of(&name, &mut fallback.files, rule);
        }
        reply
    });
    filtered.await.map_err(|error| Status::internal(error.to_string()))
}
