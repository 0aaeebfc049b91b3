//! `musterctl kubernetes status`, in the clusters of the other tests.

use anyhow::{Context as _, Result, ensure};
use muster_tests::{LabCluster, eventually};
use serde_json::{Value, json};

use super::kubectl::Kubectl;

/// Returns the status of one node.
pub(super) fn of_node(cluster: &LabCluster, name: &str) -> Result<Value> {
    let mut status = cluster.run(&format!("kubernetes status -n {name} -o json"))?.json()?;
    ensure!(status["nodes"].as_array().is_some_and(|nodes| nodes.len() == 1), "{status}");
    Ok(status["nodes"][0].take())
}

/// Returns one field of every node.
fn column(status: &Value, field: &str) -> Value {
    status["nodes"].as_array().into_iter().flatten().map(|node| node[field].clone()).collect()
}

/// For three control-plane nodes and a worker. kubectl has cordoned cp-3.
pub(super) fn agrees_with_kubectl(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let line = "get node worker-1 -o jsonpath={.status.nodeInfo.kubeletVersion}";
    let printed = kubectl.run(line)?.success()?;
    let version = printed.trim_start_matches('v').split(['-', '+']).next().context("a version")?;
    eventually("the status of Kubernetes", || {
        let status = cluster.run("kubernetes status -o json")?.json()?;
        for (field, expected) in [
            ("ready", json!([true, true, true, true])),
            ("schedulable", json!([true, true, false, true])),
            ("cordon", json!([null, null, {"by": "other", "operator": null}, null])),
            ("apiServerReady", json!([true, true, true, null])),
        ] {
            ensure!(column(&status, field) == expected, "{field}: {status}");
        }
        let units = &status["nodes"][3]["units"];
        let kubelet =
            json!({"name": "kubelet", "phase": "running", "version": version, "waitingFor": null});
        ensure!(units[2] == kubelet && units[3].is_null(), "{units}");
        ensure!(status["warnings"] == json!([]) && status["apiProblem"].is_null(), "{status}");
        Ok(())
    })
}

/// The same cluster, once Kubernetes has noticed that cp-3 is off.
pub(super) fn shows_a_lost_node(cluster: &LabCluster) -> Result<()> {
    eventually("the status of the lost node", || {
        let node = of_node(cluster, "cp-3")?;
        ensure!(node["ready"] == false && node["unreachable"].is_string(), "{node}");
        ensure!(node["kubeletVersion"].is_string() && node["units"] == json!([]), "{node}");
        Ok(())
    })
}

/// For one node, whose API server an operator has stopped.
pub(super) fn shows_the_units_without_the_api(cluster: &LabCluster) -> Result<()> {
    let node = of_node(cluster, "cp-1")?;
    ensure!(node["ready"].is_null() && node["apiServerReady"] == false, "{node}");
    ensure!(node["kubeletVersion"].is_string() && node["runtimeVersion"].is_string(), "{node}");
    let shown = cluster.run("kubernetes status")?;
    ensure!(shown.err.contains("no API server is ready"), "{shown:?}");
    ensure!(shown.out.contains("musterctl service start kube-apiserver"), "{shown:?}");
    Ok(())
}
