//! Whether the first object that a cluster meets has come with the data of another cluster. Pure.
//!
//! The state does not know that founders were started with `--restore-etcd`, so the data itself must tell.

use std::time::Duration;

use muster_kubernetes_objects::MusterConfig;
use muster_types::UnixMillis;

/// Kubernetes rounds times to seconds, and the API server's clock is not the founding leader's.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);

/// The reasons that a leader writes into the status before it has a record.
const BEFORE_A_RECORD: [&str; 2] = ["Invalid", "Pending"];

/// For a cluster that has no record of any object. `data_created_at`: when Kubernetes first used etcd's data.
pub(super) fn is_foreign(
    object: &MusterConfig,
    data_created_at: Option<UnixMillis>,
    founded_at: UnixMillis,
) -> bool {
    let is_older_than_cluster = data_created_at
        .is_some_and(|created| founded_at.saturating_duration_since(created) > CLOCK_TOLERANCE);
    // This needs no clock.
    let reason = object.status.conditions.first().map_or("", |condition| &condition.reason);
    let was_followed = !reason.is_empty() && !BEFORE_A_RECORD.contains(&reason);
    is_older_than_cluster || was_followed
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn older_data_or_the_status_of_another_leader_shows_a_foreign_object() {
        let seconds = |count: i64| UnixMillis::from_millis(count * 1000);
        let check = |reason: Option<&str>, created| {
            let object = json!({"status": {"conditions": [{"reason": reason}]}});
            let object = serde_json::from_value(object).unwrap();
            is_foreign(&object, Some(seconds(created)), seconds(1000))
        };
        assert!(!check(None, 1003) && !check(None, 999) && !check(Some("Invalid"), 1003));
        assert!(check(None, 900) && check(Some("Invalid"), 900));
        assert!(check(Some("Applied"), 1003) && check(Some("Failed"), 1003));
    }
}
