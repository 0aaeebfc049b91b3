//! The way from the host's etcd to the bundled components.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::binary;
use muster_tests::machines::PROGRAMS;
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario};
use serde_json::{Value, json};

use super::kubectl::{Kubectl, until_ready};
use super::machine::pid;

/// Returns what `health` says about the version of etcd; an empty text if it has no warning.
fn etcd_warning(cluster: &LabCluster) -> Result<String> {
    let health = cluster.run("health -o json")?.json()?;
    let mut checks = health["checks"].as_array().into_iter().flatten();
    let check = checks.find(|check| check["id"] == "etcd-version").context("no such check")?;
    Ok(check["detail"].as_str().unwrap_or_default().to_owned())
}

/// A watch without a resource version must begin with the existing objects, also after a write of another kind.
fn plain_watches_work(kubectl: &Kubectl, written: &str) -> Result<()> {
    kubectl.run(&format!("create configmap {written}"))?.success()?;
    for kind in ["services", "namespaces"] {
        let events = kubectl.run(&format!("get --raw /api/v1/{kind}?watch=1&timeoutSeconds=5"))?;
        let events = events.success()?;
        let first: Value = serde_json::from_str(events.lines().next().unwrap_or_default())?;
        ensure!(first["type"] == "ADDED", "{first}");
    }
    Ok(())
}

/// The bug: on etcd 3.4.23 such watches ended with "Too large resource version", and `health` had no warning.
#[test]
fn a_cluster_on_an_old_etcd_serves_watches_warns_and_moves_to_the_bundled_one() {
    exclusive_scenario("kubernetes-components", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        let prefix = cluster.operator.dir().join("prefix");
        for directory in ["bin", "lib"] {
            fs::create_dir_all(prefix.join(directory))?;
        }
        fs::copy(binary("musterd")?, prefix.join("bin/musterd"))?;
        std::os::unix::fs::symlink(PROGRAMS, prefix.join("lib/muster"))?;
        cluster.node_mut("cp-1").installed = Some(prefix.join("bin/musterd"));
        let mut document = cluster.document()?;
        document["machine"]["kubernetes"]["binaries"] = json!("bundled");
        cluster.write_config(&cluster.config, &document)?;
        let old = cluster.config.with_file_name("old.yaml");
        document["machine"]["etcd"] = json!({"binary": "/usr/bin/etcd"});
        cluster.write_config(&old, &document)?;

        cluster.start_with("cp-1", &old, &[])?;
        let kubectl = until_ready(&cluster)?;
        let warning = etcd_warning(&cluster)?;
        ensure!(warning.contains("etcd 3.4.") && warning.contains("too old"), "{warning}");
        plain_watches_work(&kubectl, "on-the-old")?;

        cluster.kill("cp-1")?;
        cluster.start("cp-1")?;
        cluster.until_complete()?;
        eventually("the data", || kubectl.run("get configmap on-the-old")?.success())?;
        plain_watches_work(&kubectl, "on-the-bundled")?;
        let health = cluster.run("health -o json")?.success()?;
        ensure!(etcd_warning(&cluster)?.is_empty() && !health.contains("too old"), "{health}");
        for unit in ["etcd", "kubelet"] {
            let process = pid(&cluster.node("cp-1").host, unit)?;
            let program = fs::read_link(format!("/proc/{process}/exe"))?;
            ensure!(program.starts_with(PROGRAMS), "{}", program.display());
        }
        Ok(())
    });
}
