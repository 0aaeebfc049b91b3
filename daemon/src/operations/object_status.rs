//! The status of the MusterConfig object, as far as the cluster's record has it. Pure.

use muster_kubernetes::api::muster_config::Condition::{self, Ready, Reconciling, Stalled};
use muster_messages::operator as wire;
use muster_state::ClusterState;
use muster_state::gitops::{ObjectChange, ObjectPhase};

use crate::config::agreed;

/// The condition that is true, its reason, and its message.
type Verdict = (Condition, &'static str, String);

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

pub(crate) fn recorded(state: &ClusterState) -> Verdict {
    let change = state.object_change();
    let is_restored = change.is_some_and(|change| change.history != state.etcd_history());
    match change {
        _ if is_restored || state.has_foreign_object() => suspension(state),
        Some(change) if !change.is_resumed => progress(state, change, ""),
        _ => (Reconciling, "Pending", "the leader waits for a valid object".to_owned()),
    }
}

pub(crate) fn suspension(state: &ClusterState) -> Verdict {
    let message = if state.has_foreign_object() {
        "etcd has the data of another cluster, and the machines do not follow its object; check this object, and \
         run `musterctl config resume`"
    } else {
        "etcd was restored, and this object may be older than the machines' settings; apply the last one again, or \
         run `musterctl config resume`"
    };
    (Stalled, "Suspended", message.to_owned())
}

pub(crate) fn progress(state: &ClusterState, change: &ObjectChange, waits: &str) -> Verdict {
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
