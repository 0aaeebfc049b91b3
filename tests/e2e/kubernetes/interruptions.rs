//! Work that ends halfway leaves nothing behind, and the logs of Kubernetes are selected by their own times.

use anyhow::{Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::lab::Lab;
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario};
use serde_json::json;

use super::images::{push_changed, serve_registry};
use super::kubectl::{Kubectl, configure, until_ready};
use super::machine::shell;
use super::manifests::{config_map, set_manifests, until_applied};

/// Refuses every write of Muster's inventory, because nothing listens at its address.
const WEBHOOK: &str = "\
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: broken}
webhooks:
  - name: broken.example.com
    clientConfig: {url: 'https://127.0.0.1:1'}
    rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [secrets]}]
    sideEffects: None
    admissionReviewVersions: [v1]
---
";

#[test]
fn interrupted_work_leaves_nothing_behind() {
    exclusive_scenario("kubernetes-interruptions", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        let all = [
            recent_lines_of_kubernetes_are_found(&cluster),
            a_cancelled_pull_frees_its_layers(lab, &cluster),
            an_object_whose_creation_was_not_recorded_is_deleted(&cluster, &kubectl),
        ];
        let failures: Vec<_> = all.into_iter().filter_map(Result::err).collect();
        ensure!(failures.is_empty(), "{failures:#?}");
        Ok(())
    });
}

/// The bug: `--since` did not know klog's time, and found no line.
fn recent_lines_of_kubernetes_are_found(cluster: &LabCluster) -> Result<()> {
    let first_line = |selection: &str| {
        let log = cluster.run(&format!("logs kube-apiserver -n cp-1 {selection}"))?.success()?;
        anyhow::Ok(log.lines().find(|line| line.starts_with('I')).map(str::to_owned))
    };
    let first = first_line("--tail all")?;
    ensure!(first.is_some() && first_line("--since 1h")? == first, "the last hour lacks {first:?}");
    ensure!(first_line("--since 1s")? != first, "the last second has {first:?}");
    Ok(())
}

/// Muster relies on containerd for that when it stops a pull at a nearly full disk.
fn a_cancelled_pull_frees_its_layers(lab: &Lab, cluster: &LabCluster) -> Result<()> {
    let host = lab.host("registry")?;
    let url = format!("http://{}:5000", host.address());
    let _registry = serve_registry(&host, "registry", json!({"http": {"addr": ":5000"}}))?;
    // The node has the layer of the unchanged image.
    let change = r#"sum() { sha256sum layer.tar | cut -d' ' -f1; }
        old=$(sum); sed -i s/BusyBox/Another/ layer.tar; sed -i "s/$old/$(sum)/" config.json"#;
    push_changed(&host, &url, "web", change)?;
    let mirrors = json!({"lab.example": {"endpoints": [url], "skipFallback": true}});
    configure(cluster, &json!({"machine": {"registries": {"mirrors": mirrors}}}).to_string())?;
    until_applied(cluster)?;
    let slow = "qdisc add dev eth0 root tbf rate 200kbit burst 16kb latency 1s";
    output_of(host.command("tc").args(slow.split(' ')))?.success()?;

    let ctr = |line: &str| {
        let ctr = "ctr --address containerd/containerd.sock --namespace k8s.io";
        shell(&cluster.node("cp-1").host, &format!("{ctr} {line}"))?.success()
    };
    let downloads = || anyhow::Ok(ctr("content active")?.contains("layer-sha256"));
    let stored = ctr("content list --quiet")?;
    let mut pull = cluster.operator.command(muster_tests::ctl::binary("musterctl")?);
    pull.args([
        "image",
        "pull",
        "lab.example/web:1",
        "-e",
        &cluster.node("cp-1").host.ip().to_string(),
    ]);
    pull.env("MUSTER_CONFIG", cluster.operator.dir().join("contexts"));
    let mut pull = cluster.operator.spawn(pull, "pull")?;
    eventually("the download", || {
        ensure!(downloads()?, "no layer is being downloaded");
        Ok(())
    })?;
    pull.kill()?;
    eventually("the end of the download", || {
        let is_freed = !downloads()? && ctr("content list --quiet")? == stored;
        ensure!(is_freed, "the pull has left data, and these leases: {}", ctr("leases list")?);
        Ok(())
    })
}

fn an_object_whose_creation_was_not_recorded_is_deleted(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    kubectl.run("create configmap m0")?.success()?;
    // The webhook takes effect while these are created.
    let maps: String = (0..50).map(|number| config_map(&format!("name: m{number}"), "a")).collect();
    set_manifests(cluster, &format!("{WEBHOOK}{maps}"), &[])?;
    cluster.until_shown("config status", "broken.example.com")?;
    set_manifests(cluster, "", &[])?;
    eventually("the manifests without the webhook", || {
        kubectl
            .run("delete validatingwebhookconfiguration broken --ignore-not-found")?
            .success()?;
        let status = cluster.run("config status -o json")?.json()?;
        ensure!(status["nodes"][0]["state"] == "applied", "{status}");
        Ok(())
    })?;
    kubectl.until("get configmap m0 m1 m49 --ignore-not-found -o name", "configmap/m0")
}
