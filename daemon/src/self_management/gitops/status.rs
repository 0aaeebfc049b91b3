//! The object's status, from its request and the record. Pure.

use muster_kubernetes::api::muster_config::Condition::{Ready, Reconciling, Stalled};
use muster_kubernetes::api::muster_config::ObjectStatus;
use muster_state::ClusterState;
use muster_state::gitops::{ObjectPhase, ObjectRequest};

use super::step::{is_new, is_suspended};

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
        (Ok(_), _) if state.has_foreign_object() => (
            Stalled,
            "Suspended",
            "etcd has the data of another cluster, and the machines do not follow its object; check this object, and \
             run `musterctl config resume`"
                .to_owned(),
        ),
        (Ok(request), _) if is_suspended(state, request) => (
            Stalled,
            "Suspended",
            "etcd was restored, and this object may be older than the machines' settings; apply the last one again, or \
             run `musterctl config resume`"
                .to_owned(),
        ),
        (Ok(request), Some(change)) if !is_new(state, request) => match change.phase {
            ObjectPhase::Done if state.object_file() != request.file => (
                Stalled,
                "Overridden",
                "an operator has changed the object's settings; `musterctl config resume` applies them again".to_owned(),
            ),
            ObjectPhase::Done => (Ready, "Applied", change.describe()),
            ObjectPhase::Failed => (
                Stalled,
                "Failed",
                format!("{}; `musterctl config resume` tries it again", change.describe()),
            ),
            _ if change.is_taken_back() => (Reconciling, "TakingBack", change.describe() + &waits),
            _ => (Reconciling, "Progressing", change.describe() + &waits),
        },
        (Ok(_), _) => (Reconciling, "Pending", format!("an earlier change is not over{waits}")),
    };
    ObjectStatus { condition, reason, message, release: change.and_then(|it| it.installed.clone()) }
}
