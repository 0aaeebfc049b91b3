//! The metrics of Kubernetes on the node's metrics port, in the cluster of one node.

use anyhow::{Result, ensure};
use muster_tests::metrics::METRICS_PORT;
use muster_tests::{LabCluster, eventually};

use super::kubectl::{Kubectl, configure};

pub(super) fn of_every_component_are_served_without_a_credential(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    configure(
        cluster,
        &format!("machine: {{metrics: {{listen: {METRICS_PORT}, components: true}}}}"),
    )?;
    for (unit, metric) in [
        ("etcd", "etcd_server_has_leader 1"),
        ("kube-scheduler", "scheduler_pending_pods"),
        ("kube-controller-manager", "workqueue_adds_total"),
        ("kube-proxy", "kubeproxy_sync_proxy_rules_duration_seconds"),
    ] {
        let text = eventually(unit, || cluster.scrape("cp-1", &format!("/metrics/{unit}")))?;
        ensure!(text.contains(metric), "{unit} has no {metric}: {text}");
    }
    ensure!(cluster.scrape("cp-1", "/metrics/kube-apiserver").is_err());
    // The configuration has changed the names in the certificates, and the API server then closes its connections.
    let ask = "exec deployment/web -- nslookup -type=a outside.lab.example.";
    eventually("an answer", || kubectl.run(ask)?.success())?;
    for series in [
        "muster_dns_replies_total",
        "muster_dns_forwards_total",
        "muster_balancer_ready_servers",
        "muster_balancer_open_connections",
        "muster_balancer_connections_total",
        r#"muster_unit_ready{unit="kubelet"}"#,
    ] {
        ensure!(cluster.metric("cp-1", series)? > 0.0, "{series} is 0");
    }
    Ok(())
}
