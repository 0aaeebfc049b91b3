//! Lifecycle conditions of a Node whose machine a rollout restarts (KEP-5683). Every version of the API stores them.
//! Their reason marks them as Muster's; those of others stay as they are.

use muster_types::UnixMillis;
use serde_json::{Value, json};

use super::client::{items, text};

const REASON: &str = "MusterRollout";

/// Returns the merge patch that the status of a Node needs, if any. It applies to this version of the object only.
///
/// `is_drained` is `None` unless the node holds the disruption slot. It stays drained until it returns the slot,
/// because the control-plane nodes find that out at different times.
pub fn patch(node: &Value, is_drained: Option<bool>, now: UnixMillis) -> Option<Value> {
    let found: Vec<_> = items(&node["status"]["conditions"]).cloned().collect();
    let was_drained =
        found.iter().any(|found| found["reason"] == REASON && found["type"] == "Drained");
    let desired: &[&str] = match is_drained.map(|is_drained| is_drained || was_drained) {
        None => &[],
        Some(false) => &["MaintenanceInProgress", "DrainInProgress"],
        Some(true) => &["MaintenanceInProgress", "Drained"],
    };
    let mut conditions = found.clone();
    conditions.retain(|found| found["reason"] != REASON || desired.contains(&text(&found["type"])));
    let time = jiff::Timestamp::from_second(now.as_millis() / 1000).ok()?.to_string();
    let missing = desired.iter().filter(|kind| found.iter().all(|found| found["type"] != **kind));
    let condition = |kind| json!({"type": kind, "status": "True", "reason": REASON, "lastTransitionTime": time});
    conditions.extend(missing.map(condition));
    let metadata = json!({"resourceVersion": node["metadata"]["resourceVersion"]});
    (conditions != found)
        .then(|| json!({"metadata": metadata, "status": {"conditions": conditions}}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_of_a_person_stays_and_a_drained_node_does_not_flap() {
        let now = UnixMillis::default();
        let node = json!({"status": {"conditions": [{"type": "MaintenanceInProgress", "reason": "NewDisk"}]}});
        assert_eq!(patch(&node, None, now), None);
        let drained = patch(&node, Some(true), now).unwrap();
        assert_eq!(patch(&drained, Some(false), now), None);
        assert_eq!(patch(&drained, None, now).unwrap()["status"], node["status"]);
    }
}
