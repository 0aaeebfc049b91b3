//! The certificates of a removed worker, at the real API server.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::wait::until;
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario};

use super::kubectl::until_ready;
use super::machine::{minor, shell};

/// Prints a certificate with its key, for a subject without the node's id, as the previous release issued them.
const ISSUE: &str = "cd kube-controller-manager && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
                     -keyout - -days 1 -CA signing-ca.pem -CAkey ca-key.pem -addext extendedKeyUsage=clientAuth -subj";

/// Copies the certificates of the worker's kubelet and kube-proxy.
pub(super) fn of_worker(cluster: &LabCluster) -> Result<Vec<String>> {
    let read = |file| shell(&cluster.node("worker-1").host, &format!("cat {file}"))?.success();
    ["kubelet/kubelet-client.pem", "kube-proxy/proxy-client.pem"].into_iter().map(read).collect()
}

/// Returns the status with which the API server answers a request of each certificate.
pub(super) fn statuses(cluster: &LabCluster, certificates: &[String]) -> Result<String> {
    let (file, server) =
        (cluster.operator.dir().join("client.pem"), cluster.node("cp-1").host.ip());
    let ask = |certificate| {
        fs::write(&file, certificate)?;
        let mut curl = cluster.operator.command("curl");
        curl.args("-sk --noproxy * -o /dev/null -w %{http_code} --cert".split(' ')).arg(&file);
        output_of(curl.arg(format!("https://{server}:6443/api/v1/services")))?.success()
    };
    Ok(certificates.iter().map(ask).collect::<Result<Vec<_>>>()?.join(" "))
}

#[test]
fn a_removal_revokes_the_certificates_of_a_worker_and_not_those_of_its_successor() {
    exclusive_scenario("revocation", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        let mut old = of_worker(&cluster)?;
        for subject in ["/O=system:nodes/CN=system:node:worker-1", "/CN=system:kube-proxy"] {
            old.push(shell(&cluster.node("cp-1").host, &format!("{ISSUE} {subject}"))?.success()?);
        }
        let allowed = "200 200 200 200";
        ensure!(statuses(&cluster, &old)? == allowed, "{}", statuses(&cluster, &old)?);

        cluster.kill("worker-1")?;
        cluster.run("node remove worker-1 --yes")?.success()?;
        // An older API server has no file of authorizers.
        let expected = if minor()? >= 30 { "500 500 500 500" } else { allowed };
        until("the denial", Duration::from_mins(1), || match statuses(&cluster, &old) {
            Ok(found) if found == expected => Ok(()),
            other => Err(other),
        })?;

        fs::remove_dir_all(cluster.node("worker-1").host.dir().join("state"))?;
        cluster.start("worker-1")?;
        cluster.until_complete()?;
        kubectl.until_nodes("True True")?;
        ensure!(statuses(&cluster, &of_worker(&cluster)?)? == "200 200", "the successor is denied");
        ensure!(statuses(&cluster, &old)? == expected, "the name has made them valid again");
        Ok(())
    });
}

/// The bug: the removed machine kept the keys of the CAs, also in the settings of its units.
#[test]
fn a_removed_control_plane_node_erases_the_keys_of_kubernetes() {
    exclusive_scenario("erased-unit-keys", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(2).expect(1).kubernetes())?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        cluster.start("cp-2")?;
        let kubectl = until_ready(&cluster)?;
        let removed =
            eventually("the removal", || cluster.run("node remove cp-2 --yes -o json")?.json())?;
        ensure!(removed["keys"] == "erased", "{removed}");
        let mut search = Command::new("grep");
        search.args(["-rlI", "PRIVATE KEY"]).arg(cluster.node("cp-2").host.dir().join("state"));
        let found = output_of(&mut search)?.out;
        ensure!(found.is_empty(), "{found}");
        kubectl.until_nodes("True")
    });
}
