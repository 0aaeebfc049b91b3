//! A node loses power right after each thing that it installs. Its whole machine is on one disk, which loses what was not
//! synced.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, bail, ensure};
use muster_tests::ctl::output_of;
use muster_tests::lab::{Lab, LabDisk};
use muster_tests::machines::prepared;
use muster_tests::releases::{import_script, trust_releases};
use muster_tests::{
    ClusterPlan, DaemonVersion, LabCluster, LabHost, eventually, exclusive_scenario,
};
use serde_json::json;

use super::images::{AS_DOCKER, push_changed, run_pod, serve_registry, with_image};
use super::kubectl::{Kubectl, configure, until_ready};
use super::machine::shell;

/// Lists the files that a node has installed, with their modes and checksums.
const INSTALLED: &str = r"
    layers=$(find state/kubernetes/containerd/*overlayfs/snapshots -path '*/fs/pause' -o -path '*/fs/bin/busybox' -o -path '*/fs/data')
    find $layers etc opt state ! -name '.*.new' ! -name '*.log' ! -name '*.db' ! -path 'state/etcd/g*/*' ! -path 'state/raft/*' \
      ! -path 'state/kubernetes/containerd/*' -type f -printf '%m ' -exec cksum {} \;
    for file in $layers state/kubernetes/containerd/*content/blobs/*/*; do cksum $file; done";

/// The node, and the workload that must run again after each cut.
struct NodeOnDisk {
    cluster: LabCluster,
    name: &'static str,
    disk: LabDisk,
    kubectl: Kubectl,
}

impl NodeOnDisk {
    fn start(lab: &Lab, plan: ClusterPlan, name: &'static str) -> Result<Self> {
        let mut cluster = LabCluster::plan(lab, &plan.kubernetes())?;
        let node = cluster.node_mut(name);
        let directory = node.host.dir().to_owned();
        let disk = node.host.disk(&directory, 6 << 10)?;
        node.is_under_init = true;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        Ok(Self { cluster, name, disk, kubectl })
    }

    /// Runs a script in the root of the disk, also while the machine is off.
    fn on_disk(&self, script: &str) -> Result<String> {
        let host = &self.cluster.node(self.name).host;
        let script = format!("cd {}\n{script}", host.dir().display());
        output_of(host.command("sh").args(["-ec", &script]))?.success()
    }

    fn installed(&self) -> Result<BTreeSet<String>> {
        Ok(self.on_disk(INSTALLED)?.lines().map(str::to_owned).collect())
    }

    /// Cuts the power. Returns the installed files that the disk has lost.
    fn cut(&mut self) -> Result<Vec<String>> {
        self.cluster.node(self.name).host.freeze()?;
        let before = self.installed()?;
        self.disk.write_unsynced()?;
        self.disk.cut_power()?;
        self.cluster.kill(self.name)?;
        self.disk.check_and_mount()?;
        self.disk.check_unsynced_is_lost()?;
        Ok(before.difference(&self.installed()?).cloned().collect())
    }

    fn boot(&mut self) -> Result<()> {
        // The lab looks for the file below the disk, and the machine reads it on the disk.
        fs::write(self.cluster.node(self.name).host.dir().join("boot_id"), "")?;
        self.on_disk("cat /proc/sys/kernel/random/uuid >boot_id")?;
        self.cluster.start(self.name)?;
        self.cluster.until_healthy()?;
        self.kubectl.until_served()
    }

    /// Fails if a power cut loses an installed file. `proof` is a part of the path of one that `what` has brought.
    fn survives(&mut self, what: &str, proof: &[&str]) -> Result<()> {
        let lost = self.cut()?;
        ensure!(lost.is_empty(), "a power cut after {what} has lost {lost:#?}");
        let kept = self.installed()?;
        for part in proof {
            ensure!(kept.iter().any(|file| file.contains(part)), "no {part} in {kept:#?}");
        }
        self.boot()
    }

    /// Lets kubelet pull an image whose layer no other image has, for a pod that keeps running: its end would sync the disk.
    fn pull(&self, registry: &LabHost, name: &str) -> Result<()> {
        let url = format!("http://{}:5000", registry.address());
        push_changed(registry, &url, name, &new_layer(name))?;
        let run = format!("run {name} --image=lab.example/{name}:1 --command -- sleep 1d");
        self.kubectl.run(&run)?.success()?;
        self.kubectl.until(&format!("get pod {name} -o jsonpath={{.status.phase}}"), "Running")
    }
}

/// Returns a script that adds the file `/data` with this text to the only layer of an image.
fn new_layer(text: &str) -> String {
    format!(
        "old=$(sha256sum <layer.tar | cut -c-64); echo {text} >data; tar -rf layer.tar data
         sed -i s/$old/$(sha256sum <layer.tar | cut -c-64)/ config.json"
    )
}

#[test]
fn what_a_node_has_installed_survives_a_power_cut() {
    exclusive_scenario("kubernetes-power-cuts", |lab| {
        let mut node = NodeOnDisk::start(lab, ClusterPlan::of(1), "cp-1")?;
        node.kubectl.deploy::<1>()?;
        let first = ["fs/pause", "bin/busybox", "10-muster.conflist", "etcd/tls/server.pem"];
        node.survives("the first start", &first)?;

        let registry = lab.host("registry")?;
        let _registry = serve_registry(&registry, "registry", json!({"http": {"addr": ":5000"}}))?;
        let mirror = json!({"endpoints": [format!("http://{}:5000", registry.address())]});
        let settings = json!({"machine": {
            "files": [{"path": "/etc/lab/new/file", "content": "text"}],
            "registries": {"mirrors": {"lab.example": mirror}},
        }});
        configure(&node.cluster, &settings.to_string())?;
        eventually("the files", || {
            node.on_disk("ls etc/lab/new/file etc/containerd/*/*/hosts.toml")
        })?;
        node.survives("new settings", &["etc/lab/new/file", "hosts.toml"])?;

        let (name, script) = ("lab.example/imported:1", new_layer("imported"));
        let archive = with_image(&node.cluster.operator, name, &format!("{script}\n{AS_DOCKER}"))?;
        node.cluster.run(&format!("image import {archive}"))?.success()?;
        node.survives("an import", &["fs/data", "/images"])?;
        run_pod(&node.kubectl, "imported", name, "cp-1", "Never")?;

        node.pull(&registry, "pulled")?;
        node.survives("a pull", &[])?;
        node.kubectl.until("exec pulled -- cat /data", "pulled")?;

        a_layer_without_a_sync_is_repaired(&mut node, &registry)?;
        a_release_brings_programs(&mut node)
    });
}

/// Only a worker keeps the certificates of Kubernetes on its disk.
#[test]
fn what_a_new_worker_has_installed_survives_a_power_cut() {
    exclusive_scenario("kubernetes-worker-power-cut", |lab| {
        let mut node = NodeOnDisk::start(lab, ClusterPlan::of(1).workers(1), "worker-1")?;
        node.kubectl.deploy::<2>()?;
        node.survives("the first start", &["fs/pause", "kubelet.json", "membership.json"])?;
        run_pod(&node.kubectl, "later", "muster.internal/busybox:1", "worker-1", "Never")
    });
}

fn a_release_brings_programs(node: &mut NodeOnDisk) -> Result<()> {
    trust_releases(&node.cluster)?;
    let release = node.cluster.operator.dir().join("0.4.0");
    fs::create_dir(&release)?;
    for plugin in ["bridge", "host-local", "loopback", "portmap"] {
        fs::copy(prepared().join(plugin), release.join(plugin))?;
    }
    import_script(&node.cluster, "0.4.0", "", DaemonVersion::Current)?;
    node.survives("the import of a release", &["/runtime"])?;
    node.cluster.run("upgrade --release 0.4.0 --settle 1s --allow-outage --watch")?.success()?;
    node.survives("an upgrade", &["slots/a/bridge", "slots/a/musterd"])
}

/// As with containerd 1.6, which syncs no layer.
fn a_layer_without_a_sync_is_repaired(node: &mut NodeOnDisk, registry: &LabHost) -> Result<()> {
    let drop_in = r#"plugins."io.containerd.grpc.v1.cri".image_pull_with_sync_fs = false
        plugins."io.containerd.service.v1.diff-service".sync_fs = false"#;
    let write =
        format!("mkdir -p /etc/containerd/conf.d; echo '{drop_in}' >/etc/containerd/conf.d/a.toml");
    shell(&node.cluster.node("cp-1").host, &write)?.success()?;
    node.cluster.run("service restart containerd -n cp-1")?.success()?;
    node.cluster.until_healthy()?;
    // The node may sync by itself between a pull and the cut.
    for name in ["first", "second", "third", "fourth"] {
        node.pull(registry, name)?;
        let lost = node.cut()?;
        node.boot()?;
        node.kubectl.until(&format!("exec {name} -- cat /data"), name)?;
        if lost.iter().any(|file| file.ends_with("fs/data")) {
            return Ok(());
        }
    }
    bail!("no power cut has lost a layer")
}
