//! A Node or an address that only looks like Muster's.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use muster_tests::floating::{FLOATING_V4, apply, until_held};
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario, until};
use serde_json::{Value, json};

use super::kubectl::{Kubectl, until_ready};

const NAMES: &str = "get nodes -o jsonpath={.items[*].metadata.name}";

fn create_node(cluster: &LabCluster, kubectl: &Kubectl, metadata: &Value) -> Result<()> {
    let file = cluster.operator.dir().join("node.json");
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata});
    fs::write(&file, node.to_string())?;
    kubectl.run(&format!("create -f {}", file.display()))?.success().map(drop)
}

/// The bug: every later Node with the name of a removed member was deleted.
#[test]
fn only_the_node_of_a_removed_member_is_deleted_and_its_cordon_is_not_inherited() {
    exclusive_scenario("namesakes", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        cluster.kill("worker-1")?;
        let removed = cluster.run("node remove worker-1 --yes -o json")?.json()?;
        kubectl.until(NAMES, "cp-1")?;

        // Kubernetes counts the age of an object in seconds.
        std::thread::sleep(Duration::from_secs(2));
        create_node(&cluster, &kubectl, &json!({"name": "worker-1"}))?;
        always("the later Node", Duration::from_secs(10), || {
            let listed = kubectl.run(NAMES).map_err(|error| error.to_string())?;
            if listed.out == "cp-1 worker-1" { Ok(()) } else { Err(format!("{listed:?}")) }
        })?;
        kubectl.run("delete node worker-1")?.success()?;

        // The Node of the removed member returns, as with a restore of etcd.
        fs::remove_dir_all(cluster.node("worker-1").host.dir().join("state"))?;
        cluster.start("worker-1")?;
        kubectl.until_nodes("True True")?;
        let marked = json!({"annotations": {"muster.internal/member": removed["removed"]["id"]}});
        let patch = json!({"metadata": marked, "spec": {"unschedulable": true}});
        kubectl.run(&format!("patch node worker-1 --type merge -p {patch}"))?.success()?;
        kubectl.until("get node worker-1 -o jsonpath=({.spec.unschedulable})", "()")
    });
}

/// The bug: only `config apply` looked for another owner.
#[test]
fn health_warns_of_a_machine_that_takes_the_floating_address_later() {
    exclusive_scenario("contested-address", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        cluster.start_all()?;
        until_ready(&cluster)?;
        apply(&cluster, &format!("{{interface: eth0, vip: {{ip: {FLOATING_V4}}}}}"), "")?
            .success()?;
        until_held(&cluster, FLOATING_V4, None)?;
        let is_named = || {
            let warns = cluster.run("health")?.out.contains("cp-1 has 1 problem");
            anyhow::Ok(warns && cluster.run("config status")?.out.contains("in use by the machine"))
        };
        let other = lab.host("other")?;
        other.script(&format!("ip addr add {FLOATING_V4}/24 dev eth0"))?;
        until("the conflict", Duration::from_secs(90), || match is_named() {
            Ok(true) => Ok(()),
            other => Err(other),
        })?;
        other.script(&format!("ip addr del {FLOATING_V4}/24 dev eth0"))?;
        eventually("its end", || {
            ensure!(!is_named()?);
            Ok(())
        })
    });
}
