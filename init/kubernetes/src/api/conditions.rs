//! Lifecycle conditions of a Node whose machine a rollout restarts (KEP-5683). Every version of the API stores them.
//! Their reason marks them as Muster's; those of others stay as they are.

use muster_kubernetes_objects::{Condition, Node};
use muster_types::UnixMillis;
use serde_json::{Value, json};

const REASON: &str = "MusterRollout";

/// The time for which a node holds the disruption slot.
#[derive(Debug, Clone, Copy)]
pub struct MaintenancePeriod {
    /// The grant of the slot. It tells this maintenance from the one before.
    pub since: UnixMillis,
    pub is_drained: bool,
}

/// Returns the merge patch that the status of a Node needs, if any. It applies to this version of the object only.
///
/// `maintenance` is `None` unless the node holds the disruption slot. It stays drained until it returns the slot,
/// because the control-plane nodes find that out at different times.
pub fn patch(
    node: &Node,
    maintenance: Option<MaintenancePeriod>,
    now: UnixMillis,
) -> Option<Value> {
    let found = &node.status.conditions;
    let since = maintenance.map_or_default(|maintenance| maintenance.since);
    let message = format!("holds the disruption slot since {}", since.to_rfc3339());
    let is_current = |found: &Condition| found.reason == REASON && found.message == message;
    let was_drained = found.iter().any(|found| is_current(found) && found.r#type == "Drained");
    let desired: &[&str] = match maintenance.map(|held| held.is_drained || was_drained) {
        None => &[],
        Some(false) => &["MaintenanceInProgress", "DrainInProgress"],
        Some(true) => &["MaintenanceInProgress", "Drained"],
    };
    let mut conditions = found.clone();
    conditions.retain(|found| {
        found.reason != REASON || is_current(found) && desired.contains(&found.r#type.as_str())
    });
    let time = jiff::Timestamp::from_second(now.as_millis() / 1000).ok()?.to_string();
    for &kind in desired {
        if Condition::find(&conditions, kind).is_none() {
            conditions.push(Condition {
                r#type: kind.to_owned(),
                status: "True".to_owned(),
                reason: REASON.to_owned(),
                message: message.clone(),
                last_transition_time: time.clone(),
                ..Condition::default()
            });
        }
    }
    let metadata = json!({"resourceVersion": node.metadata.resource_version});
    (conditions != *found)
        .then(|| json!({"metadata": metadata, "status": {"conditions": conditions}}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::parse;

    fn patch(node: &Value, held: Option<MaintenancePeriod>, now: UnixMillis) -> Option<Value> {
        super::patch(&parse(node).unwrap(), held, now)
    }

    fn held(since: i64, is_drained: bool) -> MaintenancePeriod {
        MaintenancePeriod { since: UnixMillis::from_millis(since), is_drained }
    }

    #[test]
    fn the_drain_of_the_rollout_before_does_not_count() {
        let now = UnixMillis::default();
        let drained = patch(&json!({}), Some(held(1, true)), now).unwrap();
        let next = patch(&drained, Some(held(2, false)), now).unwrap();
        let next: Node = parse(&next).unwrap();
        let types: Vec<_> = next.status.conditions.into_iter().map(|one| one.r#type).collect();
        assert_eq!(types, ["MaintenanceInProgress", "DrainInProgress"]);
    }

    #[test]
    fn a_condition_of_a_person_stays_and_a_drained_node_does_not_flap() {
        let now = UnixMillis::default();
        let node = json!({"status": {"conditions": [{"type": "MaintenanceInProgress", "reason": "NewDisk"}]}});
        assert_eq!(patch(&node, None, now), None);
        let drained = patch(&node, Some(held(1, true)), now).unwrap();
        assert_eq!(patch(&drained, Some(held(1, false)), now), None);
        assert_eq!(patch(&drained, None, now).unwrap()["status"], node["status"]);
    }
}
