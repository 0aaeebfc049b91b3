//! `musterctl verify` passes on a sound cluster, and names exactly the part that is broken.

use anyhow::{Context as _, Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, exclusive_scenario};
use serde_json::{Value, json};

use super::kubectl::{Kubectl, audited, configure, until_ready};

/// A volume that exists already, in a class that `verify` takes for a provisioner's.
const VOLUME: &str = "
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: test}
provisioner: example.com/test
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: test}
spec:
  storageClassName: test
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /run/volume}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [cp-1]}]}]}
";

/// A manifest whose workload lacks no pod.
const WORKLOAD: &str = "cluster: {inlineManifests: [{name: a, contents: '{apiVersion: apps/v1, kind: Deployment, \
    metadata: {name: a, namespace: default}, spec: {replicas: 0, selector: {matchLabels: {app: a}}, \
    template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: a}]}}}}'}]}";

#[test]
fn verify_finds_what_is_broken_and_leaves_nothing() {
    exclusive_scenario("kubernetes-verify", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        kubectl.until_nodes("True True")?;
        super::machine::shell(&cluster.node("cp-1").host, "mkdir /run/volume")?.success()?;
        let file = cluster.operator.dir().join("volume.yaml");
        std::fs::write(&file, VOLUME)?;
        kubectl.run(&format!("apply -f {}", file.display()))?.success()?;
        cluster.run("health --wait")?.success()?;
        let sound = verify(&cluster, &kubectl, "busybox:1")?;
        ensure!(sound == json!({}), "{sound}");
        ensure!(audited(&cluster, "etcd-snapshot", "")?.is_empty(), "it counts as a backup");

        kubectl.run("delete storageclass test")?.success()?;
        let lacks_image = verify(&cluster, &kubectl, "missing:1")?;
        ensure!(
            lacks_image["pods"] == "failed" && lacks_image["dns"] == "unknown",
            "{lacks_image}"
        );

        configure(
            &cluster,
            "cluster: {networkPolicy: {enabled: false}}\nmachine: {kubelet: {clusterDNS: [10.96.0.99]}}",
        )?;
        cluster.run("config rollout --watch --allow-outage --settle 1s")?.success()?;
        cluster.run("health --wait")?.success()?;
        let broken = verify(&cluster, &kubectl, "busybox:1")?;
        let expected = json!({"dns": "failed", "network-policy": "failed", "volume": "skipped"});
        ensure!(broken == expected, "{broken}");
        Ok(())
    });
}

/// The bugs: `health` left out its checks of add-ons, and `verify` printed no report.
#[test]
fn without_the_api_server_health_and_verify_name_what_they_have_not_seen() {
    exclusive_scenario("kubernetes-unknown", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        cluster.start_all()?;
        until_ready(&cluster)?;
        configure(&cluster, WORKLOAD)?;
        let ids = |health: &Value, result: &str| -> Vec<String> {
            let checks = health["checks"].as_array().into_iter().flatten();
            let checks = checks.filter(|check| result.is_empty() || check["result"] == result);
            checks.map(|check| check["id"].to_string().replace('"', "")).collect()
        };
        let sound = cluster.run("health --wait -o json")?.json()?;
        ensure!(ids(&sound, "unknown").is_empty(), "{sound}");
        // Nothing may be unknown by chance.
        for _ in 0..10 {
            cluster.run("health")?.success()?;
        }
        cluster.run("service stop kube-apiserver -n cp-1 --yes")?.success()?;

        let health: Value = serde_json::from_str(&cluster.run("health -o json")?.out)?;
        ensure!(ids(&health, "") == ids(&sound, ""), "a check is left out: {health}");
        let unknown = ids(&health, "unknown");
        for id in ["pod-starts", "addon-workloads", "api-services"] {
            ensure!(unknown.iter().any(|other| other == id), "{id}: {health}");
        }
        let output = cluster.run("verify -o json")?;
        let report: Value =
            serde_json::from_str(&output.out).with_context(|| format!("{output:?}"))?;
        let results =
            ["health", "backup", "pods", "dns"].map(|test| &report["tests"][test]["result"]);
        ensure!(results == ["failed", "ok", "unknown", "unknown"], "{report}");
        ensure!(output.code == Some(3) && !output.err.contains("--no-wait"), "{output:?}");
        Ok(())
    });
}

/// Returns the results other than `ok`.
fn verify(cluster: &LabCluster, kubectl: &Kubectl, image: &str) -> Result<Value> {
    let output = cluster.run(&format!("verify -o json --image muster.internal/{image}"))?;
    let report: Value = serde_json::from_str(&output.out).with_context(|| format!("{output:?}"))?;
    let tests = report["tests"].as_object().context("no tests")?.iter();
    let results = tests.map(|(name, test)| (name.clone(), test["result"].clone()));
    let results: serde_json::Map<_, _> = results.filter(|(_, result)| result != "ok").collect();
    let code = if results.values().any(|result| result != "skipped") { 3 } else { 0 };
    ensure!(output.code == Some(code), "{output:?}");
    ensure!(!kubectl.run("get namespaces")?.success()?.contains("muster-verify"));
    Ok(results.into())
}
