//! Actions on etcd without a majority: none is done that the audit log cannot record.

use anyhow::{Context as _, Result, ensure};
use muster_messages::operator::EtcdDefragRequest;
use muster_tests::lab::inside;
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

/// A certificate, a copy of all data and a defragmentation were given or done after 8 s, without a
/// trace in the cluster.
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
        for args in [
            &["etcd", "snapshot", snapshot.as_str()][..],
            &["etcd", "client-config", "--out", client.as_str()],
            &["etcd", "defrag", "-n", "cp-1"],
        ] {
            let error = cluster.ctl_at("cp-1", args)?.failure(3)?;
            ensure!(error.contains("nothing was done, because the audit log"), "{args:?}: {error}");
            ensure!(error.contains("no leader answered"), "{args:?}: {error}");
        }
        ensure!(std::fs::read_dir(&out)?.next().is_none(), "something was written");
        // This one fails before its audit entry, because that etcd is off. Its outcome is known too.
        let error = cluster.ctl_at("cp-1", &["etcd", "defrag", "-n", "cp-2"])?.failure(3)?;
        ensure!(error.contains("the etcd of cp-2 does not answer"), "{error}");
        ensure!(error.contains("nothing was done") && !error.contains("audit log"), "{error}");
        let status = defrag_error(&cluster, &operator)?;
        ensure!(status.metadata().contains_key(NOT_BEGUN_METADATA), "{status:?}");
        ensure!(!status.message().contains("audit log"), "{status:?}");

        for name in ["cp-2", "cp-3"] {
            cluster.start(name)?;
        }
        cluster.until_healthy()?;
        // A refused action's entry may be committed with the others' return. It never says "ok".
        let audit = cluster.ctl(&["audit", "-o", "json"])?.json()?;
        let entries = audit["entries"].as_array().cloned().unwrap_or_default();
        for entry in entries.iter().filter(|entry| entry["actor"] == "admin") {
            ensure!(entry["outcome"] == "begun", "{entry}");
        }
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
