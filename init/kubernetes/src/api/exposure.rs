//! Lists what decides who reaches the pods: the network policies, and the ports at which nodes forward to pods.

use std::collections::BTreeSet;

use muster_kubernetes_objects::{AnyObject, Pod, Service};

use super::client::{ApiError, KubernetesApiClient};

/// Returns the namespace and name of each network policy.
pub async fn policies(client: &mut KubernetesApiClient) -> Result<Vec<String>, ApiError> {
    let mut names = Vec::new();
    let path = "/apis/networking.k8s.io/v1/networkpolicies";
    client.list(path, |policy: AnyObject| names.push(policy.metadata.full_name())).await?;
    Ok(names)
}

/// Returns a line for each port, such as `TCP 30080: NodePort of default/web`.
pub async fn forwarded_ports(client: &mut KubernetesApiClient) -> Result<Vec<String>, ApiError> {
    let mut lines = BTreeSet::new();
    client.list("/api/v1/services", |service| lines.extend(of_service(&service))).await?;
    client.list("/api/v1/pods", |pod| lines.extend(of_pod(&pod))).await?;
    Ok(lines.into_iter().collect())
}

fn line(protocol: Option<&str>, number: i64, what: &str) -> Option<String> {
    (number > 0).then(|| format!("{} {number}: {what}", protocol.unwrap_or("TCP")))
}

fn of_service(Service { metadata, spec }: &Service) -> Vec<String> {
    let mut lines = Vec::new();
    for port in &spec.ports {
        let mut add = |number: i64, kind: &str| {
            let what = format!("{kind} of {}", metadata.full_name());
            lines.extend(line(port.protocol.as_deref(), number, &what));
        };
        add(port.node_port, "NodePort");
        if spec.r#type == "LoadBalancer" {
            add(port.port.unwrap_or_default(), "LoadBalancer");
        }
        if !spec.external_ips.is_empty() {
            add(port.port.unwrap_or_default(), "external IP");
        }
    }
    lines
}

/// The pods of a `DaemonSet` give one line. Nothing is forwarded to a pod in the host's network.
fn of_pod(Pod { metadata, spec, .. }: &Pod) -> Vec<String> {
    let containers = spec.containers.iter().chain(&spec.init_containers);
    let ports = containers.filter(|_| !spec.host_network).flat_map(|one| &one.ports);
    let what = format!("host port in {}", metadata.namespace);
    ports.filter_map(|port| line(port.protocol.as_deref(), port.host_port, &what)).collect()
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    fn object<T: DeserializeOwned>(spec: &Value) -> T {
        let metadata = json!({"namespace": "a", "name": "b"});
        crate::api::parse(&json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    #[test]
    fn only_ports_that_nodes_forward_from_outside_are_listed() {
        let ports = json!([{"port": 53, "protocol": "UDP", "nodePort": 30053}]);
        assert_eq!(
            of_service(&object(&json!({"type": "LoadBalancer", "ports": ports}))),
            ["UDP 30053: NodePort of a/b", "UDP 53: LoadBalancer of a/b"]
        );
        assert!(of_service(&object(&json!({"ports": [{"port": 80}]}))).is_empty());
        let containers = json!([{"ports": [{"containerPort": 1}, {"hostPort": 8080}]}]);
        assert_eq!(
            of_pod(&object(&json!({"containers": containers}))),
            ["TCP 8080: host port in a"]
        );
        assert!(
            of_pod(&object(&json!({"containers": containers, "hostNetwork": true}))).is_empty()
        );
    }
}
