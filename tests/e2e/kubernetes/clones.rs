//! The clone of a worker that has a pod.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use muster_tests::pods::LabPod;
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, Lab, LabCluster, eventually, exclusive_scenario};

use super::kubectl::Kubectl;
use super::machine::pid;

/// Returns the processes of the pod `once`, on all machines.
fn copies_of_pod(lab: &Lab) -> Result<Vec<std::path::PathBuf>> {
    let variable = format!("LAB_POD={}", lab.dir().join("once").display());
    let processes = fs::read_dir("/proc")?.flatten().map(|entry| entry.path());
    let is_pod = |process: &std::path::PathBuf| {
        let environment = fs::read_to_string(process.join("environ")).unwrap_or_default();
        environment.split('\0').any(|entry| entry == variable)
    };
    Ok(processes.filter(is_pod).collect())
}

fn until_copies(lab: &Lab, count: usize) -> Result<Vec<std::path::PathBuf>> {
    eventually("the processes of the pod", || {
        let found = copies_of_pod(lab)?;
        ensure!(found.len() == count, "{found:?}");
        Ok(found)
    })
}

#[test]
fn a_clone_starts_no_pod_and_ends_those_that_it_has_started_behind_a_partition() {
    exclusive_scenario("kubernetes-clone", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(3).kubernetes())?;
        ["cp-1", "worker-1"].iter().try_for_each(|name| cluster.start(name))?;
        cluster.until_healthy()?;
        let kubectl = Kubectl::new(&cluster, &[])?;
        let file = lab.dir().join("pod.json");
        let pod = LabPod::manifest(lab, ("default", "once"), "worker-1", "exec sleep 1d");
        eventually("the worker", || kubectl.run("get node worker-1")?.success())?;
        fs::write(&file, pod.to_string())?;
        eventually("the pod", || kubectl.run(&format!("apply -f {}", file.display()))?.success())?;
        kubectl.until("get pod once -o jsonpath={.status.phase}", "Running")?;
        let original = until_copies(lab, 1)?;
        let image = cluster.take_image("worker-1")?;
        ["worker-2", "worker-3"].iter().try_for_each(|name| cluster.clone_image(&image, name))?;

        cluster.start("worker-2")?;
        cluster.until_shown("health", "is a copy")?;
        always("the clone runs nothing", Duration::from_secs(10), || {
            let host = &cluster.node("worker-2").host;
            match ["containerd", "kubelet"].into_iter().find(|unit| pid(host, unit).is_ok()) {
                Some(unit) => Err(format!("{unit} runs")),
                None => Ok(()),
            }
        })?;
        ensure!(copies_of_pod(lab)? == original);
        cluster.kill("worker-2")?;

        let host = |name: &str| &cluster.node(name).host;
        lab.partition(&[host("worker-1")], &[host("cp-1"), host("worker-3")])?;
        cluster.start("worker-3")?;
        until_copies(lab, 2)?;
        lab.heal()?;
        ensure!(until_copies(lab, 1)? == original, "the original has given way");
        cluster.kill("worker-3")?;
        let address = cluster.node("worker-1").host.address().to_string();
        kubectl.until("get node worker-1 -o jsonpath={.status.addresses[0].address}", &address)?;
        cluster.until_healthy_within(Duration::from_secs(90))
    });
}
