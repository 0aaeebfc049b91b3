//! Damaged images and programs on one node: what the node repairs, and what `health` reports.

use anyhow::{Result, ensure};
use muster_tests::machines::PROGRAMS;
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario};
use serde_json::json;

use super::images::{AS_DOCKER, run_pod, with_image};
use super::kubectl::{Kubectl, until_audited, until_ready};
use super::machine::shell;

const BUSYBOX: &str = "muster.internal/busybox:1";

/// Patterns below containerd's root.
const LAYERS: &str = "*overlayfs/snapshots/*/fs";
const BLOBS: &str = "*content/blobs/sha256";

/// Runs a script in containerd's root, also while the machine is off. `empty FILE` is what a power cut does.
fn in_root(cluster: &LabCluster, script: &str) -> Result<String> {
    let host = &cluster.node("cp-1").host;
    // A pattern may also find a snapshot that containerd is about to delete.
    let empty = r#"empty() { for file; do rm -f "$file"; install /dev/null "$file" || :; done; }"#;
    host.script(&format!(
        "{empty}\ncd {}/state/kubernetes/containerd\n{script}",
        host.dir().display()
    ))
}

fn on_machine(cluster: &LabCluster, script: &str) -> Result<()> {
    shell(&cluster.node("cp-1").host, script)?.success().map(drop)
}

fn until_no_pod_can_start(cluster: &LabCluster, cause: &str) -> Result<()> {
    eventually("health to fail", || {
        let health = cluster.run("health")?;
        let is_named = health.out.contains("no pod can start") && health.out.contains(cause);
        ensure!(health.code == Some(3) && is_named, "{health:?}");
        Ok(())
    })
}

#[test]
fn damaged_images_are_repaired_and_health_fails_while_no_pod_can_start() {
    exclusive_scenario("kubernetes-repairs", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        kubectl.deploy::<1>()?;
        the_sandbox_image_is_repaired(&mut cluster, &kubectl)?;
        a_shared_layer_is_unpacked_under_a_container(&cluster, &kubectl)?;
        a_broken_program_fails_health(&cluster, &kubectl)?;
        a_broken_runtime_fails_health(&cluster, &kubectl)
    });
}

fn the_sandbox_image_is_repaired(cluster: &mut LabCluster, kubectl: &Kubectl) -> Result<()> {
    in_root(cluster, &format!("empty {LAYERS}/pause"))?;
    eventually("the repair", || in_root(cluster, &format!("test -s {LAYERS}/pause")))?;
    run_pod(kubectl, "running", BUSYBOX, "cp-1", "Never")?;

    // As a power cut leaves a node of 0.2.0, which has no record of its layers. Its blobs and a record of CNI are lost too.
    cluster.kill("cp-1")?;
    let damage = format!(
        "rm ../layers.json; empty $(grep -l /pause {BLOBS}/*) $(grep -l catatonit {BLOBS}/*)
         rm -r $(dirname $(dirname {LAYERS}/pause)); empty ../../../var/lib/cni/results/*"
    );
    in_root(cluster, &damage)?;
    cluster.start("cp-1")?;
    cluster.until_healthy()?;
    kubectl.until_served()
}

fn a_shared_layer_is_unpacked_under_a_container(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    // The layer of BusyBox, and a compressed one on top.
    let add = format!(
        r#"echo top >data; tar -cf top.tar data
        sed -i "s|\"]}}|\", \"sha256:$(sha256sum <top.tar | cut -c-64)\"]}}|" config.json; gzip top.tar
        sed -i 's|"layer.tar"|&, "top.tar.gz"|' manifest.json; {AS_DOCKER} top.tar.gz"#
    );
    let name = "lab.example/shared:1";
    let archive = with_image(&cluster.operator, name, &add)?;
    let import = || cluster.run(&format!("image import {archive} -n all"))?.success();
    import()?;
    let unpack = |what: &str| cluster.run(&format!("image unpack {what} -o json"));
    let report = |layers: u32, files: u32| json!({"nodes": [{"node": "cp-1", "present": true, "layers": layers, "repairedFiles": files}]});
    let containers = || kubectl.run("get pods -l app=web -o jsonpath={..containerID}")?.success();
    let before = containers()?;
    in_root(cluster, &format!("empty {LAYERS}/bin/busybox {LAYERS}/data"))?;
    ensure!(unpack(name)?.json()? == report(2, 2));
    until_audited(cluster, "unpack-images", "shared:1 of cp-1")?;
    run_pod(kubectl, "base", BUSYBOX, "cp-1", "Never")?;
    run_pod(kubectl, "shared", name, "cp-1", "Never")?;
    kubectl.until_served()?;
    ensure!(containers()? == before, "a container was restarted");
    ensure!(unpack("--all")?.json()? == report(3, 0));
    unpack("lab.example/unknown:1")?.failure(1)?;

    // The error names the way out if the download is damaged too.
    let blob =
        format!("$(for file in {BLOBS}/*; do ! gzip -t <$file 2>/dev/null || echo $file; done)");
    in_root(cluster, &format!("empty {LAYERS}/data {blob}"))?;
    ensure!(unpack(name)?.failure(1)?.contains("image import"));
    import()?;
    ensure!(unpack(name)?.json()? == report(2, 1));
    kubectl
        .run(&format!("run data --image={name} --restart=Never --command -- cat /data"))?
        .success()?;
    kubectl.until("logs data", "top")
}

fn a_broken_program_fails_health(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    for program in ["catatonit", "bridge", "runc"] {
        // All machines share the real directory.
        let hide = format!("install /dev/null empty && mount --bind empty {PROGRAMS}/{program}");
        on_machine(cluster, &hide)?;
        if program == "catatonit" {
            in_root(cluster, &format!("empty {LAYERS}/pause"))?;
        }
        until_no_pod_can_start(cluster, program)?;
        on_machine(cluster, &format!("umount {PROGRAMS}/{program}"))?;
        cluster.until_healthy()?;
    }
    run_pod(kubectl, "mended", BUSYBOX, "cp-1", "Never")
}

/// Every file is whole, so only the start of a sandbox shows it.
fn a_broken_runtime_fails_health(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let key = r#"plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options.BinaryName"#;
    let directory = "/etc/containerd/conf.d";
    on_machine(
        cluster,
        &format!("mkdir -p {directory}; echo '{key} = \"/run/later\"' >{directory}/a.toml"),
    )?;
    cluster.run("service restart containerd -n cp-1")?.success()?;
    cluster.until_healthy()?;
    kubectl.run(&format!("run late --image={BUSYBOX} --command -- sleep 1d"))?.success()?;
    until_no_pod_can_start(cluster, "containerd")?;
    on_machine(cluster, &format!("ln -s {PROGRAMS}/runc /run/later"))?;
    cluster.until_healthy()?;
    kubectl.until("get pod late -o jsonpath={.status.phase}", "Running")
}
