//! `shutdown --cluster` with storage inside the cluster: a file server in a pod, which kubelet mounts with FUSE on another
//! node. The driver only records its call. The test then cuts the power.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use muster_tests::lab::Lab;
use muster_tests::pods::LabPod;
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario};
use serde_json::json;

use super::kubectl::{Kubectl, until_ready};
use super::machine::shell;

const SERVER: &str = "worker-1";
const CLIENT: &str = "worker-2";

/// Records the machine, its mounts of the volume, and its processes that must have ended.
const DRIVER: &str = r#"echo "$(hostname) $1 $(grep -c fuse.rclone /proc/self/mountinfo) \
$(pgrep -cx 'kubelet|kube-controller|cat')" >>calls"#;

/// A plugin of kubelet. Without a cache, rclone keeps a small file in its memory until that is closed.
const VOLUME_PLUGIN: &str = r#"#!/bin/sh
remote=':webdav,url="http://ADDRESS":'
case $1 in init | mount | unmount) ;; *) echo '{"status": "Not supported"}'; exit 1 ;; esac
case $1 in
mount) timeout 5 rclone lsd "$remote" && setsid rclone mount "$remote" "$2" --daemon --allow-other ;;
unmount) umount "$2" ;;
esac >/dev/null 2>&1 || { echo '{"status": "Failure"}'; exit 1; }
echo '{"status": "Success", "capabilities": {"attach": false}}'
"#;

/// It ends at its signal.
const SERVE: &str = "exec chroot /host /usr/bin/rclone serve webdav /var/lib/export --addr :8080 --config /dev/null";

/// Keeps a new file open, never syncs it, and completes it long after the server would have ended.
const WRITE: &str = "mkdir -p /tmp && mkfifo /tmp/pipe
trap 'sleep 6; echo ended >&3; exec 3>&-; wait $writer; exit' TERM
/bin/cat /tmp/pipe >/data/$(cat /proc/sys/kernel/random/uuid) & writer=$!
exec 3>/tmp/pipe; echo begun >&3
sleep 1d 3>&- & wait";

const PODS: &str = "get pods -o jsonpath={..metadata.uid}{..deletionTimestamp}";

#[test]
fn a_cluster_with_a_storage_server_goes_off_and_on_and_unsynced_data_survives() {
    exclusive_scenario("cluster-shutdown", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2).kubernetes())?;
        cluster.write_hook("driver", DRIVER)?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        deploy(lab, &cluster, &kubectl)?;
        until_writing(&cluster)?;
        let pods = kubectl.run(PODS)?.success()?;
        ensure!(complete_files(&cluster)? == 0);

        cluster.run("shutdown --cluster --yes")?.success()?;
        until_off(&mut cluster, &["cp-1", SERVER, CLIENT])?;
        ensure!(complete_files(&cluster)? == 1, "the unsynced data is lost");
        switch_on(&mut cluster)?;
        ensure!(kubectl.run(PODS)?.success()? == pods, "a pod was replaced");
        kubectl.until("get nodes -o jsonpath={..unschedulable}", "")?;

        the_workers_keep_the_order_alone(&mut cluster)?;
        ensure!(complete_files(&cluster)? == 2, "the unsynced data is lost");
        switch_on(&mut cluster)?;
        a_hanging_volume_keeps_no_machine_on(&mut cluster)
    });
}

fn the_workers_keep_the_order_alone(cluster: &mut LabCluster) -> Result<()> {
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let caller = scope.spawn(|| cluster.run("shutdown --cluster --yes --within 80s"));
        for name in [SERVER, CLIENT] {
            let record = cluster.node(name).host.dir().join("state/cluster-shutdown");
            eventually("the order", || {
                ensure!(!fs::read(&record)?.is_empty());
                Ok(())
            })?;
        }
        cluster.node("cp-1").host.kill_all()?;
        caller.join().ok().context("a panic")?.map(drop)
    })?;
    cluster.kill("cp-1")?;
    until_off(cluster, &[SERVER, CLIENT])?;
    ensure!(begun.elapsed() < Duration::from_secs(90), "{:?}", begun.elapsed());
    Ok(())
}

fn a_hanging_volume_keeps_no_machine_on(cluster: &mut LabCluster) -> Result<()> {
    shell(&cluster.node(CLIENT).host, "kill -STOP $(pgrep -x rclone)")?.success()?;
    let begun = Instant::now();
    let error = cluster.run("shutdown --cluster --yes --within 60s")?.failure(1)?;
    ensure!(begun.elapsed() < Duration::from_mins(1), "{:?}", begun.elapsed());
    ensure!(error.contains(&format!("{CLIENT}: the volume")), "{error}");
    until_off(cluster, &["cp-1", SERVER, CLIENT])
}

fn deploy(lab: &Lab, cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let mut server = LabPod::manifest(lab, ("default", "server"), SERVER, SERVE);
    server["spec"]["volumes"] = json!([{"name": "host", "hostPath": {"path": "/"}}]);
    server["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "host", "mountPath": "/host"}]);
    let mut client = LabPod::manifest(lab, ("default", "client"), CLIENT, WRITE);
    client["spec"]["terminationGracePeriodSeconds"] = 30.into();
    client["spec"]["volumes"] = json!([{"name": "data", "flexVolume": {"driver": "lab/webdav"}}]);
    client["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "data", "mountPath": "/data"}]);
    let service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "server"},
        "spec": {"selector": {"name": "server"}, "ports": [{"port": 80, "targetPort": 8080}]},
    });
    let apply = |object: &serde_json::Value| {
        let file = lab.dir().join("object.json");
        fs::write(&file, object.to_string())?;
        eventually("an object", || kubectl.run(&format!("apply -f {}", file.display()))?.success())
    };
    let label = "label --overwrite namespace default pod-security.kubernetes.io/enforce=privileged";
    kubectl.run(label)?.success()?;
    fs::create_dir_all(cluster.node(SERVER).host.dir().join("var/lib/export"))?;
    apply(&server)?;
    apply(&service)?;

    let address = kubectl.run("get service server -o jsonpath={.spec.clusterIP}")?.success()?;
    let plugins = cluster.node(CLIENT).host.dir().join("var/lib/kubelet/volumeplugins");
    // kubelet must not see half of it.
    let (new, program) = (plugins.join(".new"), plugins.join(".new/webdav"));
    fs::create_dir_all(&new)?;
    fs::write(&program, VOLUME_PLUGIN.replace("ADDRESS", address.trim()))?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    fs::rename(new, plugins.join("lab~webdav"))?;
    apply(&client).map(drop)
}

fn until_writing(cluster: &LabCluster) -> Result<()> {
    let host = &cluster.node(CLIENT).host;
    eventually("the client's open file", || shell(host, "pgrep -x cat")?.success().map(drop))
}

/// Waits for the drivers of these machines, which must find nothing left, and cuts their power.
fn until_off(cluster: &mut LabCluster, names: &[&str]) -> Result<()> {
    let file = cluster.operator.dir().join("calls");
    let calls = eventually("the drivers", || {
        let calls = fs::read_to_string(&file)?;
        ensure!(calls.lines().count() >= names.len(), "{calls}");
        Ok(calls)
    })?;
    for name in names {
        ensure!(calls.contains(&format!("{name} poweroff 0 0\n")), "{calls}");
        cluster.kill(name)?;
    }
    Ok(fs::remove_file(file)?)
}

/// The client comes first, and the control plane last.
fn switch_on(cluster: &mut LabCluster) -> Result<()> {
    for name in [CLIENT, SERVER, "cp-1"] {
        let boot_id = fs::read("/proc/sys/kernel/random/uuid")?;
        fs::write(cluster.node(name).host.dir().join("boot_id"), boot_id)?;
        cluster.start(name)?;
    }
    cluster.until_healthy()?;
    until_writing(cluster)
}

/// Counts the files on the server's disk that have all of the client's data.
fn complete_files(cluster: &LabCluster) -> Result<usize> {
    let mut count = 0;
    for file in fs::read_dir(cluster.node(SERVER).host.dir().join("var/lib/export"))? {
        count += usize::from(fs::read_to_string(file?.path())? == "begun\nended\n");
    }
    Ok(count)
}
