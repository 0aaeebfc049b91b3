//! The object's status, from its request and the record. Pure.

use muster_kubernetes::api::muster_config::Condition::{Reconciling, Stalled};
use muster_kubernetes::api::muster_config::ObjectStatus;
use muster_state::ClusterState;
use muster_state::gitops::ObjectRequest;

use super::step::{is_new, is_suspended};
use crate::operations::object_status::{progress, suspension};

/// `waiting_for`: the reason why the leader has made no step.
pub(super) fn of(
    state: &ClusterState,
    request: &Result<ObjectRequest, String>,
    waiting_for: Option<&str>,
) -> ObjectStatus {
    let change = state.object_change();
    let waits = waiting_for.map_or_default(|why| format!(" ({why})"));
    let (condition, reason, message) = match (request, change) {
        (Err(why), _) => (Stalled, "Invalid", why.clone()),
        (Ok(request), _) if is_suspended(state, request) => suspension(state),
        (Ok(request), Some(change)) if !is_new(state, request) => progress(state, change, &waits),
        (Ok(_), _) => (Reconciling, "Pending", format!("an earlier change is not over{waits}")),
    };
    ObjectStatus { condition, reason, message, release: change.and_then(|it| it.installed.clone()) }
}
