//! The modes of kube-proxy, in the cluster of one node. The machine of the tests must support nftables.

use anyhow::{Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::{LabCluster, eventually};

use super::kubectl::{Kubectl, configure, until_shown};
use super::machine::{minor, shell};

/// Waits until only this mode has rules for the workload, and its node port serves another machine.
fn until_served_by(cluster: &LabCluster, mode: &str, port: &str) -> Result<()> {
    let host = &cluster.node("cp-1").host;
    let modes = "nft list table ip kube-proxy | grep -q default/web && echo nftables;
                 iptables-save | grep -q default/web && echo iptables";
    eventually(mode, || {
        let found = shell(host, modes)?;
        ensure!(found.out.trim() == mode, "{found:?}");
        let mut curl = cluster.operator.command("curl");
        curl.args(["-fsS", "--noproxy", "*", "--max-time", "2"]);
        output_of(curl.arg(format!("http://{}:{port}/hostname", host.address())))?
            .success()
            .map(drop)
    })
}

pub(super) fn the_mode_follows_the_version_and_the_flag(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let is_new = minor()? >= 33;
    kubectl.run(r#"patch service web -p {"spec":{"type":"NodePort"}}"#)?.success()?;
    let port = kubectl.run("get service web -o jsonpath={..nodePort}")?.success()?;
    until_served_by(cluster, if is_new { "nftables" } else { "iptables" }, &port)?;
    configure(cluster, "cluster: {proxy: {extraArgs: {proxy-mode: iptables}}}")?;
    until_shown("kube-proxy", || cluster.run("config status"))?;
    cluster.run("service restart kube-proxy")?.success()?;
    until_served_by(cluster, "iptables", &port)?;
    kubectl.until_served()
}
