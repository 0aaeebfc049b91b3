//! The disk of the only control-plane node goes back, while a worker keeps running.

use anyhow::{Result, ensure};
use muster_tests::disk_images::outlast_unnoticed_span;
use muster_tests::pods::LabPod;
use muster_tests::{ClusterPlan, Lab, LabCluster, eventually, exclusive_scenario};

use super::kubectl::{Kubectl, until_ready, until_shown};
use super::machine::pid;

/// Creates a pod on the worker, and waits until its process runs.
fn run_pod(lab: &Lab, kubectl: &Kubectl, name: &str) -> Result<()> {
    let file = lab.dir().join("pod.json");
    let pod = LabPod::manifest(lab, ("default", name), "worker-1", "exec sleep 1d");
    std::fs::write(&file, pod.to_string())?;
    eventually("the pod", || kubectl.run(&format!("apply -f {}", file.display()))?.success())?;
    kubectl.until(&format!("get pod {name} -o jsonpath={{.status.phase}}"), "Running")?;
    LabPod::find(lab, name).map(drop)
}

#[test]
fn kubelet_stops_the_pod_that_the_cluster_has_forgotten_and_starts_a_new_one() {
    exclusive_scenario("kubernetes-restored-disk", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        run_pod(lab, &kubectl, "kept")?;
        let image = cluster.take_image("cp-1")?;
        run_pod(lab, &kubectl, "forgotten")?;
        let seen = "get pod forgotten -o jsonpath={.metadata.resourceVersion}";
        let seen = kubectl.run(seen)?.success()?;
        let kubelet = pid(&cluster.node("worker-1").host, "kubelet")?;
        outlast_unnoticed_span();

        cluster.restore_image(&image)?;
        cluster.start("cp-1")?;
        kubectl.until("get pods -o name", "pod/kept")?;
        eventually("the end of the forgotten pod", || {
            ensure!(LabPod::find(lab, "forgotten").is_err(), "it runs");
            Ok(())
        })?;
        run_pod(lab, &kubectl, "new")?;

        // Without this, a watch would skip the changes up to the revision that it has seen.
        let watch =
            format!("get --raw /api/v1/pods?watch=1&timeoutSeconds=5&resourceVersion={seen}");
        until_shown("too old resource version", || kubectl.run(&watch))?;
        cluster.until_healthy()?;
        LabPod::find(lab, "kept")?;
        kubectl
            .until("get pod kept -o jsonpath={.status.containerStatuses[0].restartCount}", "0")?;
        ensure!(
            pid(&cluster.node("worker-1").host, "kubelet")? == kubelet,
            "kubelet has restarted"
        );
        Ok(())
    });
}
