//! Charts with the real Helm: from an upload, from a repository and from a registry. The charts are in `charts/`.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::lab::LabProcess;
use muster_tests::machines::{in_workspace, prepared};
use muster_tests::{ClusterPlan, Lab, LabCluster, LabHost, eventually, exclusive_scenario};
use serde_json::{Value, json};

use super::images::serve_registry;
use super::kubectl::{Kubectl, until_ready};
use super::machine::{pid, shell};
use super::registries::with_password;

const SECRET: &str = "hunter2-of-the-chart";
const GREETING: &str = "get configmap web -n shop -o jsonpath={.data.greeting}";

/// A cluster that has installed the charts of its first configuration.
struct Installed {
    cluster: LabCluster,
    kubectl: Kubectl,
    server: LabHost,
    _repository: LabProcess,
}

fn install(lab: &Lab, control_planes: u8) -> Result<Installed> {
    let server = lab.host("charts")?;
    let directory = lab.dir().join("cluster");
    write_directory(&server, &directory)?;
    let mut serve = server.command("busybox");
    serve.args(["httpd", "-f", "-h"]).arg(server.dir());
    let repository = server.spawn(serve, "repository")?;
    let options = ["--from", &directory.display().to_string()];
    let plan = ClusterPlan::of(control_planes).kubernetes();
    let mut cluster = LabCluster::plan_with(lab, &plan, &options)?;
    cluster.start_all()?;
    eventually("the first contact", || cluster.run("kubeconfig")?.success())?;
    let kubectl = until_ready(&cluster)?;
    kubectl.until(GREETING, "first")?;
    eventually("the releases", || {
        let listed = releases(&cluster)?;
        ensure!(listed == ["network deployed", "web deployed"], "{listed:?}");
        Ok(())
    })?;
    Ok(Installed { cluster, kubectl, server, _repository: repository })
}

#[test]
fn a_directory_gives_a_cluster_its_pod_network_and_its_charts() {
    exclusive_scenario("kubernetes-charts", |lab| {
        let Installed { cluster, kubectl, .. } = &install(lab, 1)?;
        kubectl.until("get job web-hook -n shop -o jsonpath={.status.succeeded}", "1")?;
        kubectl.until("get deployment web -n shop -o jsonpath={.status.readyReplicas}", "1")?;
        kubectl.until("get configmap plain -o name", "configmap/plain")?;
        let directory = lab.dir().join("cluster");
        let again = cluster.run(&format!("config diff -f {}", directory.display()))?;
        ensure!(again.code == Some(0), "the directory is not the configuration: {again:?}");

        a_value_is_changed_and_taken_back(cluster, kubectl)?;
        a_failure_has_its_reason_and_leaves_the_release(cluster, kubectl)
    });
}

#[test]
fn charts_come_from_a_registry_leave_on_request_and_outlive_their_leader() {
    exclusive_scenario("kubernetes-charts-three", |lab| {
        let Installed { cluster, kubectl, server, .. } = &mut install(lab, 3)?;
        health_sends_packets_through_that_network(cluster)?;
        a_chart_comes_from_a_private_registry(cluster, kubectl, server)?;
        only_a_confirmed_request_uninstalls(cluster, kubectl)?;
        another_leader_finishes_an_upgrade(cluster, kubectl)
    });
}

pub(super) fn helm(host: &LabHost, arguments: &[&str]) -> Result<String> {
    let mut helm = host.client(prepared().join("helm"));
    output_of(helm.args(arguments).current_dir(host.dir()).env("HOME", host.dir()))?.success()
}

/// Returns the name and the status of each release, as an operator's Helm lists them.
fn releases(cluster: &LabCluster) -> Result<Vec<String>> {
    let listed = helm(&cluster.operator, &["list", "--kubeconfig=kubeconfig", "-A", "-o", "json"])?;
    let text = |release: &Value, key: &str| release[key].as_str().unwrap_or_default().to_owned();
    let all: Vec<Value> = serde_json::from_str(&listed)?;
    Ok(all.iter().map(|one| format!("{} {}", text(one, "name"), text(one, "status"))).collect())
}

fn write_directory(server: &LabHost, directory: &Path) -> Result<()> {
    let source =
        |name: &str| in_workspace("tests/e2e/kubernetes/charts").join(name).display().to_string();
    let uploads = directory.join("uploads");
    helm(server, &["package", &source("network"), "-d", &uploads.display().to_string()])?;
    helm(server, &["package", &source("web")])?;
    helm(server, &["repo", "index", "."])?;
    let charts = json!({
        "network": {"namespace": "network", "podSecurity": "privileged", "chart": "network"},
        "web": {
            "namespace": "shop", "repository": format!("http://{}", server.address()), "chart": "web", "version": "1.0.0",
            "values": {"greeting": "first", "password": SECRET},
        },
    });
    fs::write(
        directory.join("charts.yaml"),
        json!({"cluster": {"helmCharts": charts}}).to_string(),
    )?;
    fs::write(directory.join("node.yaml"), "cluster: {network: {cni: {name: none}}}")?;
    Ok(fs::write(
        uploads.join("plain.yaml"),
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: plain}}",
    )?)
}

pub(super) fn patch(
    cluster: &LabCluster,
    charts: &Value,
    options: &[&str],
) -> Result<CommandOutput> {
    let patch = json!({"cluster": {"helmCharts": charts}}).to_string();
    cluster.ctl(&[&["config", "patch", "-p", &patch], options].concat())
}

fn a_value_is_changed_and_taken_back(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    patch(cluster, &json!({"web": {"values": {"greeting": "second"}}}), &["--wait"])?.success()?;
    ensure!(kubectl.run(GREETING)?.success()? == "second", "`--wait` has ended before the upgrade");
    cluster.run("config rollback 2 --wait")?.success()?;
    ensure!(kubectl.run(GREETING)?.success()? == "first", "`--wait` has ended before the rollback");
    let untouched = "get secrets -n network -l owner=helm -o jsonpath={..labels.version}";
    ensure!(kubectl.run(untouched)?.success()? == "1", "Helm has run for another chart");
    Ok(())
}

fn a_failure_has_its_reason_and_leaves_the_release(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let revealed = cluster.run("config get --show-secrets")?.success()?;
    ensure!(revealed.contains(SECRET), "the searches below could not find the secret");
    // Each reason is a part of the chart or of the change, which Helm quotes.
    for (change, reason) in [
        (json!({"values": {"greeting": "unwelcome"}}), "is no password for this chart"),
        (json!({"version": "9.9.9"}), "9.9.9"),
        (json!({"repository": "http://127.0.0.1:1"}), "127.0.0.1:1"),
    ] {
        // The dry run refuses the first, and the second becomes a version.
        for options in [&["--wait"][..], &["--wait", "--no-preview"]] {
            let error = patch(cluster, &json!({"web": change}), options)?.failure(1)?;
            ensure!(error.contains(reason) && !error.contains(SECRET), "{error}");
        }
        eventually("the reason in the status", || {
            let status = cluster.run("config status -o json")?.json()?;
            let node = &status["nodes"][0];
            ensure!(node["state"] == "problems", "{status}");
            ensure!(node["problems"].to_string().contains(reason), "{status}");
            Ok(())
        })?;
        for (line, codes) in [
            ("config status", [0].as_slice()),
            ("config get", &[0]),
            ("config diff", &[2]),
            ("health", &[3]),
            ("logs musterd -n all --tail all", &[0]),
        ] {
            cluster.ensure_hidden(SECRET, line, codes)?;
        }
        ensure!(kubectl.run(GREETING)?.success()? == "first", "a failed change has had an effect");
        ensure!(releases(cluster)? == ["network deployed", "web deployed"]);
    }
    cluster.run("config rollback 2 --wait")?.success().map(drop)
}

fn health_sends_packets_through_that_network(cluster: &LabCluster) -> Result<()> {
    let node = &cluster.node("cp-2").host;
    let rule = "INPUT -d 10.244.0.0/16 -j DROP";
    shell(node, &format!("iptables -I {rule}"))?.success()?;
    let health = cluster.ctl_at("cp-1", &["health"])?;
    ensure!(health.code == Some(3) && health.out.contains("from cp-1 to cp-2"), "{health:?}");
    shell(node, &format!("iptables -D {rule}"))?.success()?;
    cluster.until_healthy()
}

fn a_chart_comes_from_a_private_registry(
    cluster: &LabCluster,
    kubectl: &Kubectl,
    server: &LabHost,
) -> Result<()> {
    let (host, auth) = (format!("{}:5000", server.address()), with_password(server, 5000, SECRET)?);
    let _registry =
        serve_registry(server, "registry", json!({"http": {"addr": ":5000"}, "auth": auth}))?;
    let push = [
        "push",
        "web-1.0.0.tgz",
        &format!("oci://{host}"),
        "--plain-http",
        "--username=me",
        "--password",
        SECRET,
    ];
    eventually("the push", || helm(server, &push))?;
    let chart = json!({"namespace": "shop", "chart": format!("oci://{host}/web"), "version": "1.0.0", "plainHttp": true});
    patch(cluster, &json!({"other": chart}), &["--wait", "--no-preview"])?.failure(1)?;
    let login = json!({"machine": {"registries": {"config": {host: {"auth": {"username": "me", "password": SECRET}}}}}});
    cluster.ctl(&["config", "patch", "--wait", "-p", &login.to_string()])?.success()?;
    kubectl.run("get configmap other -n shop")?.success().map(drop)
}

fn only_a_confirmed_request_uninstalls(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let backup = cluster.operator.dir().join("backup.db").display().to_string();
    patch(cluster, &json!({"other": null}), &["--yes", "--wait"])?.success()?;
    let request = json!({"other": {"namespace": "shop", "uninstall": true}});
    let asked = patch(cluster, &request, &[])?.failure(2)?;
    ensure!(asked.contains("shop/other"), "{asked}");
    kubectl.run("get configmap other -n shop")?.success()?;
    patch(cluster, &request, &["--yes", "--wait"])?.success()?;
    let left = kubectl.run("get configmap other -n shop --ignore-not-found")?.success()?;
    ensure!(left.is_empty(), "{left}");
    cluster.run(&format!("etcd snapshot {backup}"))?.success()?;
    ensure!(
        cluster.run(&format!("etcd restore {backup} --dry-run"))?.failure(1)?.contains("uninstall")
    );
    Ok(())
}

fn another_leader_finishes_an_upgrade(cluster: &mut LabCluster, kubectl: &Kubectl) -> Result<()> {
    patch(cluster, &json!({"web": {"values": {"greeting": "third", "gate": "gate"}}}), &[])?
        .success()?;
    kubectl.until("get job web-hook -n shop -o jsonpath={..configMap.name}", "gate")?;
    let mut running = cluster
        .nodes
        .iter()
        .filter_map(|(name, node)| Some((name.clone(), pid(&node.host, "helm").ok()?)));
    let (leader, helm) = running.next().context("Helm runs nowhere")?;
    let [arguments, environment, status] = ["cmdline", "environ", "status"]
        .map(|name| fs::read_to_string(format!("/proc/{helm}/{name}")));
    ensure!(!(arguments? + &environment?).contains(SECRET) && !status?.contains("Uid:\t0"));
    cluster.kill(&leader)?;
    let kubectl = &Kubectl::new(cluster, &["--embed"])?;
    eventually("the gate", || kubectl.run("create configmap gate -n shop")?.success())?;
    cluster.start(&leader)?;
    kubectl.until(GREETING, "third")?;
    eventually("the release", || {
        ensure!(releases(cluster)?[1] == "web deployed");
        Ok(())
    })
}
