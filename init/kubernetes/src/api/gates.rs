//! Compares an object with a gate of a rollout.

use muster_kubernetes_objects::{ApiGroup, ApiResource, ApiResourceList};
use muster_types::gate::{Gate, GateTest};
use muster_types::text::sanitize_within;
use serde_json::Value;

use super::{ApiError, KubernetesApiClient};
use crate::json::{items, text};

/// Bytes of a value in a reason.
const MAX_SHOWN: usize = 200;

/// Returns the reason why a gate is closed. One whose object cannot be read is closed.
pub async fn check(client: &mut KubernetesApiClient, gate: &Gate) -> Result<(), String> {
    let failed = |error: ApiError| error.to_string();
    let base = if gate.group.is_empty() {
        "/api/v1".to_owned()
    } else {
        let group = client.get::<ApiGroup>(&format!("/apis/{}", gate.group)).await;
        let group = group.map_err(|why| format!("its group: {why}"))?;
        format!("/apis/{}", group.preferred_version.group_version)
    };
    let ApiResourceList { resources } = client.get(&base).await.map_err(failed)?;
    let is_named = |one: &&ApiResource| {
        !one.name.contains('/')
            && [&one.name, &one.kind].iter().any(|name| name.eq_ignore_ascii_case(&gate.resource))
    };
    let resource = resources.iter().find(is_named);
    let resource = resource.ok_or("its group has no such resource; write RESOURCE.GROUP")?;
    let within = match (resource.namespaced, &gate.namespace) {
        (true, Some(namespace)) => format!("/namespaces/{namespace}"),
        (true, None) => return Err("it needs a namespace: RESOURCE/NAMESPACE/NAME".to_owned()),
        (false, _) => String::new(),
    };
    let path = format!("{base}{within}/{}/{}", resource.name, gate.name);
    compare(&client.get(&path).await.map_err(failed)?, &gate.test)
}

/// The object may be of any kind, so nothing is known about the types in its status.
fn compare(object: &Value, test: &GateTest) -> Result<(), String> {
    let status = &object["status"];
    let (found, wanted, observed) = match test {
        GateTest::Condition { kind, status: wanted } => {
            let mut all = items(&status["conditions"]);
            let own = all
                .find(|one| text(&one["type"]).eq_ignore_ascii_case(kind))
                .ok_or("it has no such condition")?;
            (
                &own["status"],
                wanted,
                own.get("observedGeneration").unwrap_or(&status["observedGeneration"]),
            )
        }
        GateTest::Field { keys, value } => {
            (keys.iter().fold(status, |node, key| &node[key]), value, &status["observedGeneration"])
        }
    };
    let found = found.as_str().map_or_else(|| found.to_string(), str::to_owned);
    if !found.eq_ignore_ascii_case(wanted) {
        return Err(format!("it has {}", sanitize_within(&found, MAX_SHOWN)));
    }
    // As `kubectl wait` does.
    let is_stale = observed
        .as_u64()
        .is_some_and(|seen| Some(seen) < object["metadata"]["generation"].as_u64());
    if is_stale { Err("its controller has not seen its last change".to_owned()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_current_status_with_the_value_opens_a_gate() {
        let conditions = [
            json!({"type": "Ready", "status": "True"}),
            json!({"type": "Old", "status": "True", "observedGeneration": 1}),
        ];
        let object = json!({"metadata": {"generation": 2}, "status": {"conditions": conditions, "a": {"b": 3}}});
        for (test, is_open) in [
            ("condition=Ready", true),
            ("condition=Ready=False", false),
            ("condition=Old", false),
            ("condition=Other=False", false),
            ("status.a.b=3", true),
            ("status.a.c=3", false),
        ] {
            let gate: Gate = format!("a/b {test}").parse().unwrap();
            assert_eq!(compare(&object, &gate.test).is_ok(), is_open, "{test}");
        }
    }
}
