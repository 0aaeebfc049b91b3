//! Lists what decides who reaches the pods: the network policies, and the ports at which nodes forward to pods.

use std::collections::BTreeSet;

use serde_json::Value;

use super::client::{ApiError, KubernetesApiClient, items, text};
use super::watch::key;

/// Returns the namespace and name of each network policy.
pub async fn policies(client: &mut KubernetesApiClient) -> Result<Vec<String>, ApiError> {
    let mut names = Vec::new();
    let path = "/apis/networking.k8s.io/v1/networkpolicies";
    client.list(path, |policy| names.push(name(policy))).await?;
    Ok(names)
}

/// Returns a line for each port, such as `TCP 30080: NodePort of default/web`.
pub async fn forwarded_ports(client: &mut KubernetesApiClient) -> Result<Vec<String>, ApiError> {
    let mut lines = BTreeSet::new();
    client.list("/api/v1/services", |service| lines.extend(of_service(service))).await?;
    client.list("/api/v1/pods", |pod| lines.extend(of_pod(pod))).await?;
    Ok(lines.into_iter().collect())
}

fn name(object: &Value) -> String {
    let (namespace, name) = key(object);
    format!("{namespace}/{name}")
}

fn line(port: &Value, field: &str, what: &str) -> Option<String> {
    let number = port[field].as_u64().filter(|number| *number != 0)?;
    Some(format!("{} {number}: {what}", port["protocol"].as_str().unwrap_or("TCP")))
}

fn of_service(service: &Value) -> Vec<String> {
    let spec = &service["spec"];
    let kinds = [
        ("nodePort", "NodePort", true),
        ("port", "LoadBalancer", spec["type"] == "LoadBalancer"),
        ("port", "external IP", items(&spec["externalIPs"]).len() > 0),
    ];
    let lines = kinds.into_iter().filter(|kind| kind.2).flat_map(|(field, kind, _)| {
        let what = format!("{kind} of {}", name(service));
        items(&spec["ports"]).filter_map(move |port| line(port, field, &what))
    });
    lines.collect()
}

/// The pods of a `DaemonSet` give one line. Nothing is forwarded to a pod in the host's network.
fn of_pod(pod: &Value) -> Vec<String> {
    let spec = &pod["spec"];
    let containers = items(&spec["containers"]).chain(items(&spec["initContainers"]));
    let ports =
        containers.filter(|_| spec["hostNetwork"] != true).flat_map(|one| items(&one["ports"]));
    let what = format!("host port in {}", text(&pod["metadata"]["namespace"]));
    ports.filter_map(|port| line(port, "hostPort", &what)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_ports_that_nodes_forward_from_outside_are_listed() {
        let object =
            |spec: Value| json!({"metadata": {"namespace": "a", "name": "b"}, "spec": spec});
        let ports = json!([{"port": 53, "protocol": "UDP", "nodePort": 30053}]);
        assert_eq!(
            of_service(&object(json!({"type": "LoadBalancer", "ports": ports}))),
            ["UDP 30053: NodePort of a/b", "UDP 53: LoadBalancer of a/b"]
        );
        assert!(of_service(&object(json!({"ports": [{"port": 80}]}))).is_empty());
        let containers = json!([{"ports": [{"containerPort": 1}, {"hostPort": 8080}]}]);
        assert_eq!(
            of_pod(&object(json!({"containers": containers}))),
            ["TCP 8080: host port in a"]
        );
        assert!(of_pod(&object(json!({"containers": containers, "hostNetwork": true}))).is_empty());
    }
}
