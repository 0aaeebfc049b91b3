//! The modes and restarts of kube-proxy, in the cluster of one node. The machine of the tests must support nftables.

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::{LabCluster, eventually};

use super::kubectl::{Kubectl, configure, until_shown};
use super::machine::{minor, pid, shell};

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

/// The bug: with nftables, kube-proxy 1.33 to 1.35 kept the emptied chain of an endpoint that had returned while it
/// was stopped. The Service refused connections for an hour.
pub(super) fn an_endpoint_that_returns_during_a_restart_is_served(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    if minor()? < 33 {
        return Ok(());
    }
    let host = &cluster.node("cp-1").host;
    // An API server withdraws its endpoint when it stops.
    cluster.run("service stop kube-apiserver --yes")?.success()?;
    until_shown("10.96.0.1 ", || shell(host, "nft list map ip kube-proxy no-endpoint-services"))?;
    cluster.run("service stop kube-proxy --yes")?.success()?;
    eventually("the end of kube-proxy", || {
        ensure!(pid(host, "kube-proxy").is_err(), "it runs");
        Ok(())
    })?;
    cluster.run("service start kube-apiserver")?.success()?;
    let endpoint = "get endpointslice kubernetes -o jsonpath={..addresses[0]}";
    kubectl.until(endpoint, &host.address().to_string())?;
    cluster.run("service start kube-proxy")?.success()?;
    eventually("the Service kubernetes", || {
        let chains = shell(host, "nft list table ip kube-proxy | grep -A3 'chain .*/'")?.out;
        let connect = "curl -ksS --noproxy '*' --max-time 2 https://10.96.0.1/livez";
        shell(host, connect)?.success().context(chains)
    })?;
    cluster.until_healthy()
}
