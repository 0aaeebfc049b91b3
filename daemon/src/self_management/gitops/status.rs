//! The object's status, from its request and the record. Pure.

use muster_kubernetes::api::muster_config::Condition::{self, Ready, Reconciling, Stalled};
use muster_kubernetes::api::muster_config::ObjectStatus;
use muster_messages::operator as wire;
use muster_state::ClusterState;
use muster_state::gitops::{ObjectChange, ObjectPhase, ObjectRequest};

use super::step::{is_new, is_suspended};
use crate::config::agreed;

/// The condition that is true, its reason, and its message.
type Verdict = (Condition, &'static str, String);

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

/// Returns the status of the last object that the leader has accepted; `None` without the opt-in. It needs no Kubernetes.
pub(crate) fn recorded_status(state: &ClusterState) -> Option<wire::ObjectStatus> {
    agreed::of_state(state).ok().filter(|config| config.has_gitops())?;
    let (condition, reason, message) = recorded(state);
    Some(wire::ObjectStatus {
        condition: format!("{condition:?}"),
        reason: reason.to_owned(),
        message,
    })
}

pub(super) fn recorded(state: &ClusterState) -> Verdict {
    let change = state.object_change();
    let is_restored = change.is_some_and(|change| change.history != state.etcd_history());
    match change {
        _ if is_restored || state.has_foreign_object() => suspension(state),
        Some(change) if !change.is_resumed => progress(state, change, ""),
        _ => (Reconciling, "Pending", "the leader waits for a valid object".to_owned()),
    }
}

fn suspension(state: &ClusterState) -> Verdict {
    let message = if state.has_foreign_object() {
        "etcd has the data of another cluster, and the machines do not follow its object; check this object, and \
         run `musterctl config resume`"
    } else {
        "etcd was restored, and this object may be older than the machines' settings; apply the last one again, or \
         run `musterctl config resume`"
    };
    (Stalled, "Suspended", message.to_owned())
}

fn progress(state: &ClusterState, change: &ObjectChange, waits: &str) -> Verdict {
    match change.phase {
        ObjectPhase::Done if state.object_file() != change.request.file => (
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
        _ if change.is_taken_back() => (Reconciling, "TakingBack", change.describe() + waits),
        _ => (Reconciling, "Progressing", change.describe() + waits),
    }
}
