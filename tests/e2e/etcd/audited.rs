//! Actions on etcd without a majority: a backup is audited later, and nothing is changed.

use anyhow::{Context as _, Result, ensure};
use muster_messages::operator::EtcdDefragRequest;
use muster_tests::cluster::eventually;
use muster_tests::lab::{inside, run};
use muster_tests::operator::OperatorCredentials;
use muster_tests::{ClusterPlan, LabCluster, scenario};
use muster_types::wire::{NODE_METADATA, NOT_BEGUN_METADATA};
use tonic::{Request, Status};

/// Returns the error of cp-1 for a defragmentation of cp-2. `musterctl` does not send it while that etcd is off.
fn defrag_error(cluster: &LabCluster, operator: &OperatorCredentials) -> Result<Status> {
    let address = cluster.node("cp-1").host.address();
    inside(&cluster.operator, async || {
        let mut client = operator.connect(address).await?;
        let mut request = Request::new(EtcdDefragRequest {});
        request.metadata_mut().insert(NODE_METADATA, "cp-2".parse()?);
        client.etcd_defrag(request).await.err().context("cp-2 was defragmented")
    })
}

/// A snapshot and a short-lived certificate are given out, but only with an entry on the node's disk.
fn back_up_without_quorum(cluster: &LabCluster, out: &std::path::Path) -> Result<()> {
    let path = |name: &str| out.join(name).display().to_string();
    let (snapshot, client) = (path("early.db"), path("early"));
    let commands = [
        &["etcd", "snapshot", &snapshot][..],
        &["etcd", "client-config", "--ttl", "24h", "--out", &client],
    ];
    let obstacle = cluster.node("cp-1").host.dir().join("state/deferred-audit");
    std::fs::write(&obstacle, "")?;
    for args in commands {
        let error = cluster.ctl_at("cp-1", args)?.failure(3)?;
        ensure!(error.contains("nothing was done, because the audit log"), "{args:?}: {error}");
    }
    ensure!(std::fs::read_dir(out)?.next().is_none(), "something was written");
    std::fs::remove_file(obstacle)?;
    cluster.ctl_at("cp-1", commands[0])?.failure(3)?;
    cluster.ctl_at("cp-1", commands[1])?.success()?;
    run("etcdctl", &["snapshot", "status", &snapshot])?;
    let certificate = path("early/client.crt");
    let lasts =
        |seconds| run("openssl", &["x509", "-in", &certificate, "-checkend", seconds]).is_ok();
    ensure!(lasts("3000") && !lasts("4000"), "the certificate does not last an hour");
    Ok(())
}

#[test]
fn without_a_majority_nothing_is_done_to_etcd_that_cannot_be_audited() {
    scenario("unaudited", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let operator = OperatorCredentials::of(&cluster)?;
        for name in ["cp-2", "cp-3"] {
            cluster.kill(name)?;
        }
        let out = lab.dir().join("outputs");
        std::fs::create_dir_all(&out)?;
        let path = |name: &str| out.join(name).display().to_string();
        let (snapshot, client) = (path("snapshot"), path("client"));
        let error = cluster.ctl_at("cp-1", &["etcd", "defrag", "-n", "cp-1"])?.failure(3)?;
        ensure!(error.contains("nothing was done, because the audit log"), "{error}");
        ensure!(error.contains("no leader answered"), "{error}");
        back_up_without_quorum(&cluster, &out)?;
        // This one fails before its audit entry, because that etcd is off. Its outcome is known too.
        let error = cluster.ctl_at("cp-1", &["etcd", "defrag", "-n", "cp-2"])?.failure(3)?;
        ensure!(error.contains("the etcd of cp-2 does not answer"), "{error}");
        ensure!(error.contains("nothing was done") && !error.contains("audit log"), "{error}");
        let status = defrag_error(&cluster, &operator)?;
        ensure!(status.metadata().contains_key(NOT_BEGUN_METADATA), "{status:?}");
        ensure!(!status.message().contains("audit log"), "{status:?}");

        cluster.kill("cp-1")?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        // A refused action's entry may be committed with the others' return. It never says "ok".
        eventually("the deferred entries", || {
            let audit = cluster.ctl(&["audit", "-o", "json"])?.json()?;
            let entries = audit["entries"].as_array().into_iter().flatten();
            let of_etcd =
                entries.filter(|e| e["action"].as_str().is_some_and(|it| it.starts_with("etcd-")));
            let done: Vec<_> =
                of_etcd.filter(|e| e["actor"] == "admin" && e["outcome"] != "begun").collect();
            ensure!(
                done.iter().map(|e| &e["action"]).eq(["etcd-snapshot", "etcd-client-certificate"]),
                "{audit}"
            );
            for entry in done {
                // No quorum has confirmed the snapshot, so it does not count as a backup.
                ensure!(
                    (entry["outcome"] == "ok") != (entry["action"] == "etcd-snapshot"),
                    "{entry}"
                );
                ensure!(entry["subject"].to_string().contains("without quorum at 2"), "{entry}");
            }
            Ok(())
        })?;
        cluster.ctl(&["etcd", "client-config", "--out", &client])?.success()?;
        cluster.ctl(&["etcd", "defrag", "-n", "cp-1"])?.success()?;
        cluster.ctl(&["etcd", "snapshot", &snapshot])?.success()?;
        // The entries above exist only if cp-1 was the leader. These always do.
        let audit = cluster.ctl(&["audit", "-o", "json"])?.json()?;
        for action in ["etcd-snapshot", "etcd-client-certificate", "etcd-defragment"] {
            let mut entries = audit["entries"].as_array().into_iter().flatten();
            let is_begun = entries
                .any(|e| e["action"] == action && e["actor"] == "admin" && e["outcome"] == "begun");
            ensure!(is_begun, "{action} was not recorded as begun: {audit}");
        }
        Ok(())
    });
}
