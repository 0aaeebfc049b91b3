//! A check that could not run is unknown, and is never left out.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use serde_json::Value;

/// Returns the exit code of a `health`, and its checks by their id.
fn health(cluster: &LabCluster, line: &str) -> Result<(Option<i32>, BTreeMap<String, Value>)> {
    let output = cluster.run(&format!("{line} -o json"))?;
    let reply: Value = serde_json::from_str(&output.out).with_context(|| format!("{output:?}"))?;
    let checks = reply["checks"].as_array().context("no checks")?.iter();
    let by_id =
        checks.map(|check| (check["id"].as_str().unwrap_or_default().into(), check.clone()));
    Ok((output.code, by_id.collect()))
}

#[test]
fn a_dead_node_removes_no_check_and_passes_none_that_needs_its_answer() {
    scenario("unknown-dead-node", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let (code, sound) = health(&cluster, "health --wait")?;
        ensure!(code == Some(0) && sound["etcd-data"]["result"] == "ok", "{sound:?}");
        cluster.kill("cp-3")?;
        eventually("the checks without cp-3", || {
            let (code, checks) = health(&cluster, "health")?;
            ensure!(
                code == Some(3) && sound.keys().all(|id| checks.contains_key(id)),
                "{checks:?}"
            );
            for id in ["etcd-data", "clock-skew", "disk-space", "path-mtu", "etcd-quota"] {
                let check = &checks[id];
                ensure!(check["result"] == "unknown" && check["nodes"][0] == "cp-3", "{check}");
            }
            Ok(())
        })?;
        // The cluster cannot know why it is silent.
        let status = cluster.run("status")?;
        let text = format!("{}{}", status.out, status.err);
        let (log, removal) = (text.find("journalctl"), text.find("node remove cp-3"));
        ensure!(log.is_some() && log < removal, "{text}");
        cluster.start("cp-3")?;
        cluster.until_healthy()
    });
}
