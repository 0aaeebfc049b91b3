//! The remarks on documents of Talos that become no setting.

use muster_config::SourceNode;
use serde_json::{Value, json};

/// The paths that both Talos and Muster open to anonymous requests.
const PROBES: [&str; 3] = ["/healthz", "/livez", "/readyz"];

/// The memory that Talos reserves on a control-plane node and on a worker, unless somebody has chosen another amount.
const USUAL_RESERVATIONS: [&str; 2] = ["512Mi", "384Mi"];

/// Returns how Muster serves the purpose of a document in its own way, if it does.
pub(super) fn built_in(kind: &str, document: &SourceNode) -> Option<&'static str> {
    let has_only = |own: &str| {
        let is_expected = |key: &str| ["apiVersion", "kind", "name", own].contains(&key);
        document.pairs().iter().all(|(key, _)| is_expected(key)) && document.at(own).is_some()
    };
    let value = |key: &str| document.at(key).map_or_default(SourceNode::json);
    match kind {
        "DiscoveryIdentityConfig" | "DiscoveryServiceConfig" => {
            Some("nodes find each other without a service")
        }
        "KubePrismConfig" => Some("every node has the API at 127.0.0.1:7445"),
        "KubeAPIServerCAConfig" if has_only("acceptedCAs") => {
            Some("it has no key; nodes learn the cluster's authorities")
        }
        "KubeAuthorizerConfig" => {
            let is_usual = matches!(value("type").as_str(), Some("Node" | "RBAC"));
            is_usual.then_some("the API server always has Node and RBAC")
        }
        "KubeAuthenticationConfig" if has_only("configuration") => opens_only_probes(&value(
            "configuration",
        ))
        .then_some("only the health of the API server is anonymous, from Kubernetes 1.32 on"),
        "WorkloadResourceConfig" if has_only("reserved") => {
            let reserved = value("reserved");
            let is_usual =
                USUAL_RESERVATIONS.iter().any(|size| reserved == json!({"memory": size}));
            is_usual.then_some("kubelet has Muster's own reservation, in kubeReserved")
        }
        _ => None,
    }
}

/// Returns true for the configuration of authentication that Talos generates.
fn opens_only_probes(configuration: &Value) -> bool {
    let mut sorted = configuration.clone();
    if let Some(Value::Array(conditions)) = sorted.pointer_mut("/anonymous/conditions") {
        conditions.sort_by_key(Value::to_string);
    }
    let conditions = PROBES.map(|path| json!({"path": path}));
    sorted == json!({"anonymous": {"enabled": true, "conditions": conditions}, "jwt": []})
}

/// Returns the reason against a kind of document, with what takes its place.
pub(super) fn missing(kind: &str) -> &'static str {
    match kind {
        "HCloudVIPConfig" => "Muster moves an address by ARP, and calls no cloud",
        "KubeAuthenticationConfig" => {
            "put it into machine.files, and name that file in the API server's flag authentication-config"
        }
        "KubeExternalManifestConfig" => "Muster downloads none; use `musterctl config upload`",
        "StaticEndpointsConfig" => "give the addresses to --static",
        "WorkloadResourceConfig" => "set systemReserved in machine.kubelet.extraConfig",
        _ => "Muster has no such document",
    }
}
