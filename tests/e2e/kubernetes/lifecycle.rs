//! Machines that are unfit, restart, leave, or are all lost.

use anyhow::{Result, ensure};
use muster_tests::ctl::{binary, output_of};
use muster_tests::lab::inside;
use muster_tests::updater::{ask_fleet_lock, enable_fleet_lock, until_allowed};
use muster_tests::{Cluster, Plan, eventually, exclusive_scenario, scenario};
use serde_json::json;

use super::kubectl::{Kubectl, configure, until_ready, until_shown};
use super::machine::shell;
use super::manifests::{config_map, set_manifests, until_applied};
use super::{cordons, debug};

#[test]
fn all_problems_of_a_machine_are_reported_at_once() {
    scenario("kubernetes-check", |lab| {
        let cluster = Cluster::plan(lab, &Plan::of(1).kubernetes())?;
        let mut document = cluster.document()?;
        document["cluster"]["network"] = json!({"podSubnet": "10.77.0.0/16"});
        cluster.write_config(&cluster.config, &document)?;
        let host = &cluster.node("cp-1").host;
        let _taken = inside(host, async || Ok(std::net::TcpListener::bind("0.0.0.0:6443")?))?;
        let mut check = host.command(binary("musterd")?);
        check
            .args(["--check", "--config"])
            .arg(&cluster.config)
            .arg("--state-dir")
            .arg(host.dir().join("state"));
        let printed = output_of(&mut check)?.failure(78)?;
        for problem in ["/run/kubernetes lacks", "is in cluster.network.podSubnet", "TCP port 6443"]
        {
            ensure!(printed.contains(problem), "{printed}");
        }
        Ok(())
    });
}

fn pod_routes(cluster: &Cluster) -> Result<String> {
    output_of(cluster.node("cp-1").host.command("ip").args(["route", "show", "proto", "77"]))?
        .success()
}

#[test]
fn a_worker_is_drained_for_a_reboot_only_and_leaves_nothing_when_it_is_removed() {
    exclusive_scenario("kubernetes-worker", |lab| {
        let mut cluster = Cluster::plan(lab, &Plan::of(1).workers(1).kubernetes())?;
        enable_fleet_lock(&cluster)?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        kubectl.deploy::<2>()?;
        configure(
            &cluster,
            "machine: {nodeLabels: {zone: a}}\ncluster: {allowSchedulingOnControlPlanes: false}",
        )?;
        kubectl.until(
            "get nodes -o jsonpath={..labels.zone}/{..taints[*].key}",
            "a a/node-role.kubernetes.io/control-plane",
        )?;

        let line = "get pods -o jsonpath={..containerID}";
        let containers = kubectl.run(line)?.success()?;
        debug::a_container_gets_its_input_and_ends_with_its_caller(&cluster)?;
        debug::no_container_outlives_musterd(&cluster, "restart -n worker-1 --settle 1s --watch")?;
        kubectl.until(line, &containers)?;
        keys_are_rotated_while_the_pods_run(&cluster)?;
        kubectl.until(line, &containers)?;

        kubectl
            .run("create poddisruptionbudget both --selector=app=web --min-available=2")?
            .success()?;
        cordons::a_budget_ends_a_drain_at_its_deadline(&cluster, &kubectl)?;
        a_budget_holds_a_reboot_back_unless_it_is_forced(&mut cluster)?;
        eventually("the budget to be named", || {
            let (status, answer) = ask_fleet_lock(&cluster, "worker-1", "pre-reboot")?;
            ensure!(
                status == "409"
                    && answer.contains("pod default/web-")
                    && answer.contains("budget both"),
                "{answer}"
            );
            Ok(())
        })?;
        until_shown("budget both", || cluster.ctl(&["rollout", "status"]))?;
        let conditions =
            r#"get nodes -o jsonpath={..conditions[?(@.reason=="MusterRollout")].type}"#;
        kubectl.until(conditions, "MaintenanceInProgress DrainInProgress")?;
        cordons::a_rollout_keeps_its_cordon(&cluster, &kubectl)?;
        kubectl.run("delete poddisruptionbudget both")?.success()?;
        until_allowed(&cluster, "worker-1", "pre-reboot")?;
        let left =
            kubectl.run("get pods --field-selector=spec.nodeName=worker-1 -o name")?.success()?;
        ensure!(left.is_empty(), "{left}");
        kubectl.until(conditions, "MaintenanceInProgress Drained")?;
        cluster.kill("worker-1")?;
        cluster.start("worker-1")?;
        until_allowed(&cluster, "worker-1", "steady-state")?;
        kubectl.until(conditions, "")?;
        cordons::an_operators_cordon_outlasts_the_rollout(&cluster, &kubectl)?;
        // The second pod fits on no other node.
        kubectl.deploy::<2>()?;
        cordons::a_drain_moves_the_pods_that_have_a_controller(&cluster, &kubectl)?;
        a_removed_worker_leaves_nothing(&cluster, &kubectl)
    });
}

fn a_removed_worker_leaves_nothing(cluster: &Cluster, kubectl: &Kubectl) -> Result<()> {
    ensure!(pod_routes(cluster)?.lines().count() == 1, "{}", pod_routes(cluster)?);
    let remains =
        || shell(&cluster.node("worker-1").host, "pgrep -lx httpd; ls kubelet/*-client.pem");
    ensure!(remains()?.out.lines().count() == 2, "{:?}", remains());
    cluster.ctl(&["node", "remove", "worker-1", "--yes"])?.success()?;
    kubectl.until("get nodes -o name", "node/cp-1")?;
    eventually("its route, containers and keys to go", || {
        ensure!(remains()?.out.is_empty(), "{:?}", remains());
        ensure!(pod_routes(cluster)?.is_empty());
        Ok(())
    })
}

#[test]
fn a_snapshot_and_the_file_of_the_nodes_bring_the_workload_and_its_secrets_back() {
    exclusive_scenario("kubernetes-snapshot", |old_lab| {
        let mut old = Cluster::plan(old_lab, &Plan::of(1).kubernetes())?;
        old.start_all()?;
        let kubectl = until_ready(&old)?;
        kubectl.deploy::<1>()?;
        kubectl.run("create secret generic kept --from-literal=word=hunter2")?.success()?;
        set_manifests(&old, &config_map("name: old", "b"), &[])?;
        kubectl.until("get configmap old -o name", "configmap/old")?;
        until_applied(&old)?;
        let snapshot = old_lab.dir().join("snapshot").display().to_string();
        old.ctl(&["etcd", "snapshot", &snapshot])?.success()?;
        old.kill("cp-1")?;

        scenario("kubernetes-restore", |lab| {
            let mut new = Cluster::plan(lab, &Plan::of(1).kubernetes())?;
            let (mut document, config) = (new.document()?, new.config.clone());
            let key = "secretboxEncryptionSecret";
            document["cluster"][key] = old.document()?["cluster"][key].take();
            new.write_config(&config, &document)?;
            new.start_with("cp-1", &config, &["--restore-etcd", &snapshot])?;
            let kubectl = until_ready(&new)?;
            kubectl
                .until("get secret kept -o go-template={{.data.word|base64decode}}", "hunter2")?;
            // The new cluster deletes nothing that the manifests of the old one had.
            set_manifests(&new, &config_map("name: new", "b"), &[])?;
            kubectl.until("get configmap new -o name", "configmap/new")?;
            until_applied(&new)?;
            kubectl.run("get configmap old")?.success()?;
            kubectl.until_served()
        });
        Ok(())
    });
}

fn keys_are_rotated_while_the_pods_run(cluster: &Cluster) -> Result<()> {
    let embedded = Kubectl::new(cluster, &["--embed"])?;
    let token = embedded.run("create token default")?.success()?;
    let with_token = || {
        shell(
            &cluster.node("worker-1").host,
            &format!(
                "curl -s --noproxy '*' --cacert kubelet/ca.pem -H 'Authorization: Bearer {}' https://127.0.0.1:7445/api",
                token.trim()
            ),
        )
    };
    cluster
        .run("pki rotate kubernetes front-proxy service-account --settle 1s --allow-outage")?
        .success()?;
    for _ in 0..2 {
        let paused = cluster.run("rollout status --watch")?.failure(1)?;
        ensure!(paused.contains("first renew the files"), "{paused}");
        until_shown("APIVersions", with_token)?;
        Kubectl::new(cluster, &[])?.until_served()?;
        cluster.run("rollout resume")?.success()?;
    }
    cluster.run("rollout status --watch")?.success()?;
    let kubectl = Kubectl::new(cluster, &[])?;
    eventually("the authorities of extension servers", || {
        let published = kubectl
            .run("get -n kube-system configmap extension-apiserver-authentication -o yaml")?
            .success()?;
        ensure!(published.matches("BEGIN").count() == 2, "{published}");
        Ok(())
    })?;
    until_shown("Unauthorized", with_token)?;
    until_shown("logged in", || embedded.run("get nodes --insecure-skip-tls-verify"))
}

fn a_budget_holds_a_reboot_back_unless_it_is_forced(cluster: &mut Cluster) -> Result<()> {
    cluster.write_hook("driver", "touch rebooted")?;
    let (rebooted, reboot) =
        (cluster.operator.dir().join("rebooted"), "reboot -n worker-1 --settle 1s");
    cluster.run(&format!("{reboot} --deadline 2s --watch"))?.failure(1)?;
    until_shown("budget both", || cluster.run("rollout status"))?;
    cluster.run("rollout abort")?.success()?;
    eventually("the slot", || {
        cluster.run(&format!("{reboot} --deadline 2s --drain-policy skip"))?.success()
    })?;
    until_shown("skipped", || cluster.run("rollout status"))?;
    ensure!(!rebooted.exists(), "it was rebooted with its pod");
    cluster.run(&format!("{reboot} --deadline 2s --drain-policy force"))?.success()?;
    eventually("the driver", || Ok(rebooted.metadata()?))?;
    cluster.reboot("worker-1")?;
    until_shown("is finished", || cluster.run("rollout status"))?;
    Kubectl::new(cluster, &[])?
        .until("get poddisruptionbudget both -o jsonpath={.status.currentHealthy}", "2")
}
