//! A cluster from machine documents of Talos, with authorities that openssl has made in the form of Talos.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};

const DOCUMENTS: &str = r#"
openssl genpkey -algorithm ed25519 -out machine.key
openssl ecparam -name prime256v1 -genkey -noout -out etcd.key
for name in machine etcd; do openssl req -x509 -key $name.key -subj /O=$name -days 3650 -out $name.crt; done
sed -i 's/PRIVATE/ED25519 PRIVATE/' machine.key
pair() { echo "{crt: $(base64 -w0 $1.crt), key: $(base64 -w0 $2.key)}"; }
host='interfaces: [{interface: eth0, dhcp: true}]}, install: {disk: /dev/sda, image: "REPO/installer:v1.9.0"}'
echo "machine: {type: worker, kubelet: {extraArgs: {rotate-server-certificates: true}}, nodeLabels: {zone: b},
  network: {hostname: worker-1, $host}" >worker.talos
echo "machine: {type: controlplane, token: abcdef.0123456789abcdef, ca: $(pair machine machine),
  network: {hostname: cp-1, $host}
cluster: {clusterName: homelab, controlPlane: {endpoint: 'https://192.168.1.100:6443'},
  etcd: {ca: $(pair etcd etcd)}}" >cp.talos
echo "machine: {type: controlplane, ca: $(pair machine etcd)}" >wrong.talos
"#;

#[test]
fn documents_of_talos_become_a_cluster_with_their_authorities() {
    scenario("import", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        let directory = cluster.operator.dir().to_owned();
        output_of(Command::new("sh").args(["-ec", DOCUMENTS]).current_dir(&directory))?
            .success()?;
        let (at, address) = (directory.display(), cluster.node("cp-1").host.address());
        let import =
            format!("config import --out {at}/new --no-mdns --static {address} {at}/worker.talos");
        let refused = cluster.run(&format!("{import} {at}/wrong.talos"))?.failure(78)?;
        ensure!(refused.contains("does not match") && !directory.join("new").exists(), "{refused}");

        let applied = cluster.run(&format!("validate -f {at}/cp.talos"))?.failure(78)?;
        ensure!(applied.contains("musterctl config import"), "{applied}");
        let report = cluster.run(&format!("{import} {at}/cp.talos"))?.success()?;
        for (field, result) in [
            ("machine.install.disk", "converted"),
            ("network.interfaces", "converted"),
            ("rotate-server-certificates", "always renews"),
            ("machine.ca", "in node.yaml"),
        ] {
            ensure!(
                report.lines().any(|line| line.contains(field) && line.contains(result)),
                "{report}"
            );
        }
        // Each PEM text in base64 begins so.
        let shown = report + &fs::read_to_string(directory.join("new/worker.yaml"))?;
        ensure!(!shown.contains("LS0tLS1") && !shown.contains("NOT converted"), "{shown}");

        start_with_a_wrong_clock(&mut cluster, &directory.join("new/node.yaml"))?;
        cluster.start_with("worker-1", &directory.join("new/worker.yaml"), &[])?;
        cluster.until_complete()?;
        let pki = cluster.run("pki show -o json")?.json()?;
        for (at, file) in ["machine.crt", "etcd.crt"].into_iter().enumerate() {
            ensure!(
                pki["authorities"][at]["certificate"] == fs::read_to_string(directory.join(file))?,
                "{pki}"
            );
        }
        cluster.etcd_put("imported", "yes")?;
        // These machines lack the disk that the documents name.
        let applied = cluster
            .run(&format!("apply-config --no-preview -f {at}/new/cluster.yaml"))?
            .success()?;
        ensure!(applied.contains("endpoint: has no effect"), "{applied}");
        let settings = cluster.run("config get -n worker-1")?.success()?;
        ensure!(
            settings.contains("zone: b")
                && settings.contains("endpoint: https://192.168.1.100:6443"),
            "{settings}"
        );
        ensure!(settings.contains("install.disk: /dev/sda"), "{settings}");
        cluster.run("pki rotate machine --settle 100ms --allow-outage --watch")?.success().map(drop)
    });
}

/// The bug: the authorities seemed to have expired, and the node ended with code 78.
fn start_with_a_wrong_clock(cluster: &mut LabCluster, file: &Path) -> Result<()> {
    cluster.node("cp-1").host.set_clock(20 * 365 * 86_400)?;
    cluster.start_with("cp-1", file, &[])?;
    let host = &cluster.node("cp-1").host;
    let log = eventually("the check of the authorities", || {
        let log = fs::read_to_string(host.dir().join("musterd.log"))?;
        ensure!(log.contains("must be valid now"), "{log}");
        Ok(log)
    })?;
    ensure!(log.contains("cannot start yet"), "it does not wait: {log}");
    host.set_clock(0)
}
